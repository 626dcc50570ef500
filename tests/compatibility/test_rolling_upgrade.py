"""A ring of the previous release is upgraded region by region while it runs."""

from tests.compatibility import finals_history as history
from tests.compatibility.agent_process import wait_for
from tests.compatibility.finals_history import MONDAY, NAMES, TUESDAY, final, noon
from tests.compatibility.rings import released_ring, upgrade


def certified_rows(ring, board, day, version):
    """The rows of a version, on which every agent must agree."""
    for agent in ring:
        history.wait_for_version(agent, board, day, version)
    first, second = (agent.api.get(final(board, day)) for agent in ring)
    assert first["certificate"]["hash"] == second["certificate"]["hash"]
    assert not any(each["conflict"] for each in (first, second))
    return first["entries"]


def test_mixed_ring_certifies_and_revises(previous, tmp_path):
    with released_ring(tmp_path, previous, shards=2) as ring:
        eu, us = ring
        eu.api.send("PUT", "/v1/boards/cup", history.BOARDS_SINCE_3387E5B["rewards"])
        history.play(eu, "cup", NAMES)
        wait_for(lambda: len(us.scores("cup")), len(NAMES))
        upgrade(eu, TUESDAY)
        us.set_clock(noon(TUESDAY))
        winner, *others = (row["member"] for row in certified_rows(ring, "cup", MONDAY, 0))
        eu.api.send("PUT", f"/v1/bans/{winner}", {"reason": "bot"})
        revise = final("cup", MONDAY).replace("/final", "/certify")
        eu.api.send("POST", revise, {"revise": True, "reason": "bot"})
        assert [row["member"] for row in certified_rows(ring, "cup", MONDAY, 1)] == others

        limited = {"rule": "sum", "windows": [{"name": "day", "keep_finals": "90d"}]}
        eu.api.send("DELETE", "/v1/boards/cup")
        eu.api.send("PUT", "/v1/boards/new", limited)
        eu.api.send("DELETE", "/v1/boards/cup/generations")
