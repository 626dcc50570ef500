"""A rolling upgrade certifies what both versions agree on, and postpones the rest.

Follows "Steps by release" in docs/operations/upgrade-older.md.
"""

import subprocess
from contextlib import ExitStack, contextmanager
from functools import partial

import pytest

from cluster.commands.terminal import CommandError
from tests.compatibility import finals_history as history
from tests.compatibility import prizes_history as prizes
from tests.compatibility.agent_process import ROOT, Agent, export_release, wait_for
from tests.compatibility.finals_history import MONDAY, NAMES, TUESDAY, WEDNESDAY, final, noon
from tests.compatibility.prizes_history import ANN, BOB, CHEAT, PARDONED


@contextmanager
def released_ring(folder, release, shards):
    tree = export_release(release, folder)
    with ExitStack() as stack:
        eu = stack.enter_context(Agent(folder, "eu", noon(MONDAY), tree, shards=shards))
        us = stack.enter_context(
            Agent(folder, "us", noon(MONDAY), tree, [eu.api.url], shards=shards)
        )
        for agent in (eu, us):
            agent.start()
            agent.set_clock(noon(MONDAY))
        for agent in (eu, us):
            wait_for(lambda agent=agent: len(agent.api.get("/v1/ring")["members"]), 2)
        yield eu, us


def upgrade(agent, day):
    agent.stop()
    agent.tree = ROOT
    agent.start()
    agent.set_clock(noon(day))


def wait_until_postponed(agent):
    wait_for(lambda: "wait for an upgrade: us" in agent.api.get("/v1/ring")["finals"]["trouble"])


def certified_rows(ring, board, day, version):
    """The rows of a version, on which every agent must agree."""
    for agent in ring:
        history.wait_for_version(agent, board, day, version)
    first, second = (agent.api.get(final(board, day)) for agent in ring)
    assert first["certificate"]["hash"] == second["certificate"]["hash"]
    assert not any(each["conflict"] for each in (first, second))
    return first["entries"]


BEFORE_DELETION = ["b6e4c489", "1380ced5", "c8f97a8e"]


@pytest.mark.parametrize("release", [*BEFORE_DELETION, "0fbbfb56", "782378df"])
def test_a_ring_with_an_agent_of_0_5_or_later_certifies_and_revises(release, tmp_path):
    with released_ring(tmp_path, release, shards=2) as ring:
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
        for request in (
            ("PUT", "/v1/boards/new", limited),
            ("DELETE", "/v1/boards/cup/generations"),
        ):
            if release in BEFORE_DELETION:
                with pytest.raises(CommandError, match="feature_unsupported"):
                    eu.api.send(*request)
            else:
                eu.api.send(*request)


def test_agent_of_0_6_certifies_and_releases_the_revision_of_a_timer(tmp_path):
    with released_ring(tmp_path, "1380ced5", shards=1) as ring:
        eu, us = ring
        day, bands = {"name": "day", "certify_after": "1h"}, [{"name": "winner", "top": 1}]
        board = {"rule": "sum", "windows": [day], "bands": bands, "review": "12h"}
        eu.api.send("PUT", "/v1/boards/cup", board)
        history.play(eu, "cup", NAMES)
        wait_for(lambda: len(us.scores("cup")), len(NAMES))
        upgrade(eu, TUESDAY)
        us.set_clock(noon(TUESDAY))
        winner, *others = (row["member"] for row in certified_rows(ring, "cup", MONDAY, 0))
        with pytest.raises(CommandError) as raised:
            eu.api.send("PUT", "/v1/boards/cup", board | {"windows": [day | {"review": False}]})
        assert raised.value.document["code"] == "feature_unsupported"
        us.api.send("PUT", f"/v1/bans/{winner}", {"reason": "bot"})
        for agent in ring:
            agent.set_clock(noon(WEDNESDAY))
        assert [row["member"] for row in certified_rows(ring, "cup", MONDAY, 1)] == others
        for agent in ring:
            feed = partial(agent.api.get, "/v1/finals", board="cup")
            wait_for(lambda feed=feed: [each["version"] for each in feed()["finals"]], [1])


def test_agent_of_0_5_follows_counter_resets_and_blocks_new_options(tmp_path):
    with released_ring(tmp_path, "b6e4c489", shards=1) as (eu, us):
        eu.api.send("POST", "/v1/counters", {"home": 2, "reset": 10, "deleted": 4})
        upgrade(eu, MONDAY)
        rows = {"entries": [{"member": "home", "score": 110}]}
        eu.api.send("POST", "/v1/boards/counters/import/scores", rows)
        eu.api.send("PUT", "/v1/counters/reset", {"value": 0})
        eu.api.send("DELETE", "/v1/counters/deleted")
        wait_for(lambda: dict(us.scores("counters")), {"home": 112, "reset": 0})
        for change in (
            ("PUT", "/v1/boards/likes", {"rule": "distinct", "members": "items"}),
            ("PATCH", "/v1/boards/counters", {"key_retention": "1d"}),
        ):
            with pytest.raises(CommandError, match="feature_unsupported"):
                eu.api.send(*change)


def test_revision_waits_until_the_last_agent_of_0_3_is_upgraded(tmp_path):
    with released_ring(tmp_path, "3387e5b", shards=1) as ring:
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
        wait_until_postponed(eu)
        certified_rows(ring, "cup", MONDAY, 0)

        upgrade(us, TUESDAY)
        assert [row["member"] for row in certified_rows(ring, "cup", MONDAY, 1)] == others


def test_review_and_revisions_wait_until_the_last_agent_of_0_4_is_upgraded(tmp_path):
    board = {"rule": "sum", "windows": [{"name": "day"}]}
    board["bands"] = [{"name": "prize", "top_percent": 50}]
    with released_ring(tmp_path, "658ff327", shards=1) as ring:
        eu, us = ring
        eu.api.send("PUT", "/v1/boards/cup", board)
        eu.write("cup", *({"member": name, "add": 9 - at} for at, name in enumerate("abcd")))
        wait_for(lambda: len(us.scores("cup")), 4)
        upgrade(eu, TUESDAY)
        us.set_clock(noon(TUESDAY))
        certified_rows(ring, "cup", MONDAY, 0)
        with pytest.raises(CommandError, match="feature_unsupported"):
            eu.api.send("PUT", "/v1/boards/cup", board | {"review": "manual"})
        arrows = {"rule": "sum", "windows": [{"name": "all", "keep_yesterday": True}]}
        with pytest.raises(CommandError, match="feature_unsupported"):
            eu.api.send("PUT", "/v1/boards/arrows", arrows)
        for member in "cd":
            eu.api.send("PUT", f"/v1/bans/{member}", {"reason": "bot"})
        revise = final("cup", MONDAY).replace("/final", "/certify")
        eu.api.send("POST", revise, {"revise": True, "reason": "bot"})
        wait_until_postponed(eu)

        upgrade(us, TUESDAY)
        rows = certified_rows(ring, "cup", MONDAY, 1)
        assert [(row["member"], row["band"]) for row in rows] == [("a", "prize"), ("b", "prize")]
        eu.api.send("PUT", "/v1/boards/cup", board | {"review": "manual"})


@pytest.mark.parametrize("shards", [1, 2])
def test_league_with_a_vacant_seat_waits_until_the_last_agent_is_upgraded(tmp_path, shards):
    def play(agent, *members):
        """The members finish in the given order."""
        scores = ({"member": name, "add": 9 - place} for place, name in enumerate(members))
        agent.write("xp", *scores)
        for name in members:
            wait_for(lambda name=name: agent.fetch(prizes.seat(name))[0], 200)

    def moves(day):
        rows = certified_rows(ring, "xp", day, 0)
        return {row["member"]: row["groups"]["league"]["move"] for row in rows}

    with released_ring(tmp_path, "a3704085", shards) as ring:
        eu, us = ring
        wait_for(lambda: bool(eu.api.send("PUT", "/v1/boards/xp", prizes.BOARD)))
        wait_for(lambda: us.scores("xp"), {})
        play(us, PARDONED, ANN, BOB, CHEAT)
        upgrade(eu, TUESDAY)
        us.set_clock(noon(TUESDAY))
        assert moves(MONDAY) == {PARDONED: "up", ANN: None, BOB: None, CHEAT: None}

        play(us, CHEAT, ANN, BOB)
        us.api.send("PUT", f"/v1/bans/{CHEAT}", {"reason": "bot"})
        wait_for(lambda: set(eu.scores("xp")), {ANN, BOB})
        for agent in ring:
            agent.set_clock(noon(WEDNESDAY))
        wait_until_postponed(eu)
        assert [history.read(agent, final("xp", TUESDAY)) for agent in ring] == [
            "not_certified"
        ] * 2

        upgrade(us, WEDNESDAY)
        assert moves(TUESDAY) == {ANN: "up", BOB: None}
        for agent in ring:
            wait_for(lambda a=agent: a.api.get(f"{prizes.TIERS}/{ANN}")["tier"], "silver")
            wait_for(lambda a=agent: a.api.get("/v1/ring")["finals"]["trouble"], "")


def test_positions_work_in_both_versions_and_a_split_warns_of_the_older(tmp_path):
    with released_ring(tmp_path, "658ff327", shards=2) as (eu, us):
        upgrade(eu, MONDAY)
        for total, (writer, reader) in enumerate([(eu, us), (us, eu)], 1):
            position = writer.api.send("POST", "/v1/counters/x", {"by": 1})["position"]
            read = partial(reader.api.get, "/v1/counters/x", after=position)
            wait_for(lambda read=read: read()["value"], total)
        eu.stop()
        split = "-m", "cluster.cli", "ring", "split", "--to", 4, "--config", eu.config
        process = eu.python(*split, stderr=subprocess.PIPE, text=True)
        assert "warning: us will not replicate with this region" in process.communicate()[1]
        assert process.returncode == 0
