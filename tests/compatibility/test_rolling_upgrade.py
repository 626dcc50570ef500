"""A ring of the previous release is upgraded region by region while it runs."""

import threading
from collections import Counter
from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from importlib import metadata
from itertools import count, cycle
from pathlib import Path
from typing import Any

import pytest

from tests.compatibility import finals_history as history
from tests.compatibility.agent_process import Agent, wait_for
from tests.compatibility.finals_history import MONDAY, NAMES, TUESDAY, final, noon
from tests.compatibility.rings import released_ring, upgrade
from tests.releases import PREVIOUS_VERSION

POINTS = {"rule": "sum", "windows": [{"name": "all"}, {"name": "day"}]}
ENTRIES = "/v1/boards/points/entries"
BATCHES_PER_PHASE = 20


class Writer:
    """Sends batches to its home region, and repeats a failed one in the next region.

    totals: the plain sum of all batches, each counted once.
    batches_at_home: how many batches the home region has acknowledged.
    failovers: how many batches another region has acknowledged.
    """

    def __init__(self, name: str, regions: Sequence[Agent]) -> None:
        self._name, self._regions = name, regions
        self.totals = Counter[str]()
        self.batches_at_home = 0
        self.failovers = 0

    def run(self, stop: threading.Event) -> None:
        for batch in count():
            self._send(batch)
            if stop.wait(0.02):
                return

    def _send(self, batch: int) -> None:
        amounts = {member: (batch + at) % 9 - 2 for at, member in enumerate(NAMES)}
        common = {"key": f"{self._name}-{batch}", "at": noon(MONDAY)}
        entries = [{"member": member, "add": add, **common} for member, add in amounts.items()]
        regions = cycle(self._regions)
        attempts = []

        def attempt() -> list[Any]:
            attempts.append(next(regions))
            return attempts[-1].api.send("POST", ENTRIES, {"entries": entries}).get("refused", [])

        wait_for(attempt, [])
        self.totals.update(amounts)
        if attempts[-1] is self._regions[0]:
            self.batches_at_home += 1
        else:
            self.failovers += 1


def wait_for_writes(writers: Sequence[Writer]) -> None:
    for writer in writers:
        target = writer.batches_at_home + BATCHES_PER_PHASE
        wait_for(lambda w=writer, t=target: min(w.batches_at_home, t), target)


def versions(agent: Agent) -> dict[str, str]:
    return {each["name"]: each["version"] for each in agent.api.get("/v1/ring")["members"]}


@pytest.mark.every_case
@pytest.mark.timeout(300)
@pytest.mark.parametrize("shards", [1, 2])
def test_upgrade_under_writes_keeps_exact_totals(
    previous: Path, shards: int, tmp_path: Path
) -> None:
    with released_ring(tmp_path, previous, shards) as ring, ThreadPoolExecutor() as threads:
        eu, us = ring
        eu.api.send("PUT", "/v1/boards/points", POINTS)
        wait_for(partial(us.scores, "points"), {})
        writers = Writer("eu", (eu, us)), Writer("us", (us, eu))
        stop = threading.Event()
        runs = [threads.submit(writer.run, stop) for writer in writers]
        try:
            expected_versions = {"eu": PREVIOUS_VERSION, "us": PREVIOUS_VERSION}
            wait_for_writes(writers)
            for name, agent in (("eu", eu), ("us", us)):
                upgrade(agent, MONDAY)
                expected_versions[name] = metadata.version("tallyring")
                wait_for_writes(writers)
                for each in ring:
                    wait_for(partial(versions, each), expected_versions)
                    # This write can only arrive by replication between the running versions.
                    marker = f"{name}-upgraded-{each.config.stem}"
                    each.write("counters", {"member": marker, "add": 1})
                    for reader in ring:
                        wait_for(lambda r=reader, m=marker: m in r.scores("counters"))
        finally:
            stop.set()
            for run in runs:
                run.result()

        assert all(writer.failovers for writer in writers)
        expected = {name: sum(writer.totals[name] for writer in writers) for name in NAMES}
        for agent in ring:
            wait_for(partial(agent.scores, "points"), expected)
        for agent in ring:
            agent.set_clock(noon(TUESDAY))
        rows = certified_rows(ring, "points", MONDAY, 0)
        assert {row["member"]: row["score"] for row in rows} == expected


def certified_rows(ring, board, day, version):
    """The rows of a version, on which every agent must agree."""
    for agent in ring:
        history.wait_for_version(agent, board, day, version)
    first, second = (agent.api.get(final(board, day)) for agent in ring)
    assert first["certificate"]["hash"] == second["certificate"]["hash"]
    assert not any(each["conflict"] for each in (first, second))
    return first["entries"]


def test_released_agent_accepts_the_deletion_of_a_guests_profile(previous, tmp_path):
    def profile_names(agent):
        return {each["member"]: each["name"] for each in agent.api.get("/v1/profiles")["profiles"]}

    with released_ring(tmp_path, previous, shards=1) as ring:
        eu, us = ring
        upgrade(eu, MONDAY)
        eu.api.send("PUT", "/v1/profiles/guest", {"name": "Ann"})
        eu.api.send("POST", "/v1/members/guest/merge", {"into": "user"})
        wait_for(partial(profile_names, us), {"user": "Ann"})
        us.api.send("PUT", "/v1/profiles/guest", {"name": "A retry"})
        us.api.send("PUT", "/v1/profiles/user", {"name": "Anna"})
        for agent in ring:
            wait_for(partial(profile_names, agent), {"user": "Anna"})
            (alarm,) = agent.api.get("/v1/ring")["alarms"]
            assert "Redis clock" in alarm  # because the ring's clock is manual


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
