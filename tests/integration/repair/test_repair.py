"""Damage to a file is found, named and repaired from the other agents."""

from __future__ import annotations

import asyncio
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import AsyncExitStack, asynccontextmanager
from pathlib import Path
from typing import Any

import pytest
import structlog

from agent.boards.definition import Definition
from agent.boards.rules.counting import BoardEntries
from agent.crdt.fingerprint import fingerprint
from agent.crdt.space import RING_SPACE
from agent.entry import Entry
from agent.errors import ExchangeRefused
from agent.repair.cell_scrubber import CellScrubber
from agent.repair.page_compare import PAGE_CELLS, Findings
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from tests.alarms import following_advice
from tests.integration.fixtures.file_damage import cells, edit, sums
from tests.integration.fixtures.gossip_rig import Agent, running
from tests.integration.fixtures.operator_rig import DAY_S, alarm_reader, correct, skip_time
from tests.integration.retention.test_erasures_audit import findings
from tests.virtual_time import idle
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

NAMES = ("eu", "us", "ap")
PATIENCE_S = 60.0  # three agents repair at once, on whatever machine this is


def file_of(folder: Path, name: str) -> Path:
    return folder / name / "tallyring.db"


@asynccontextmanager
async def ring(folder: Path, names: tuple[str, ...] = NAMES) -> AsyncIterator[dict[str, Agent]]:
    """Agents that gossip and repair, until the end of the block."""
    async with AsyncExitStack() as stack:
        agents: dict[str, Agent] = {}
        for name in names:
            seeds = [agent.url for agent in agents.values()]
            agents[name] = await stack.enter_async_context(
                running(folder, name, seeds, repairs=True)
            )
        yield agents


def counted(folder: Path, name: str) -> dict[Any, Any]:
    """The cells of a file without those of the ring itself, which every start changes."""
    found = cells(file_of(folder, name))
    return {key: value for key, value in found.items() if key[0] != RING_SPACE}


async def fill(folder: Path, agents: dict[str, Agent]) -> None:
    """Counters that every agent wrote, a board of best scores that one did; equal everywhere."""
    first, *_ = agents.values()
    await first.do(Define("laps", Definition(rule="best", order="low")))
    for name, agent in agents.items():
        entries = [Entry(f"m{number}", add=number + len(name)) for number in range(40)]
        entries.append(Entry(f"only-{name}", add=1000))
        await agent.do(Write((BoardEntries("counters", entries, range(len(entries))),)))
    entry = Entry("ann", score=61_234, at=1_700_000_000_000, data={"kart": 7})
    await first.do(Write((BoardEntries("laps", [entry], range(1)),)))
    await equal(folder, agents)
    await eventually(lambda: all_read(agents), PATIENCE_S)


def all_read(agents: dict[str, Agent]) -> bool:
    """Whether all have read all logs to their ends: nothing is on its way that mends by chance."""
    states = [agent.queue.state for agent in agents.values()]
    return all(
        state is other or (other.log in state.cursors and state.cursors[other.log].lsn == other.lsn)
        for state in states
        for other in states
    )


async def equal(folder: Path, agents: dict[str, Agent]) -> None:
    """Wait until all files hold the same cells, and sums that are right."""

    async def same() -> bool:
        for agent in agents.values():
            await agent.async_store.flush()
        held = [cells(file_of(folder, name)) for name in agents]
        kept = [sums(file_of(folder, name)) for name in agents]
        if any(each != held[0] for each in held) or any(each != kept[0] for each in kept):
            return False
        root = 0
        for key, value in held[0].items():
            root ^= fingerprint((*key, *value, 0, 0))
        return kept[0][0] == root

    await eventually(same, PATIENCE_S)


FLIPPED = "UPDATE cells SET major = major + 3 WHERE member = ?"
DAMAGES: dict[str, tuple[str, Any]] = {
    "a slot of its own, greater": (f"{FLIPPED} AND substr(slot, 1, 1) = x'2b'", b"only-eu"),
    "another one's slot, greater": (f"{FLIPPED} AND substr(slot, 1, 1) = x'2b'", b"only-us"),
    "another one's slot, smaller": (
        "UPDATE cells SET major = major - 900 WHERE member = ? AND substr(slot, 1, 1) = x'2b'",
        b"only-ap",
    ),
    "all slots of a member, one byte": (
        "UPDATE cells SET major = major | 256 WHERE member = ?",
        b"m7",
    ),
    "a best score": ("UPDATE cells SET major = major + 60000 WHERE member = ?", b"ann"),
    "its data": ("UPDATE cells SET body = x'81a46b61727409' WHERE member = ?", b"ann"),
    "a text for a number": ("UPDATE cells SET major = 'x' WHERE member = ?", b"only-us"),
    "a stamp": ("UPDATE cells SET seq = 'x' WHERE member = ?", b"m5"),
    "a name": ("UPDATE cells SET member = x'6d3131ff' WHERE member = ?", b"m11"),
    "a fingerprint": ("UPDATE cells SET print = print + 77777777777 WHERE member = ?", b"m3"),
    "a deleted cell": (
        "DELETE FROM cells WHERE member = ? AND substr(slot, 1, 1) = x'2b'",
        b"only-us",
    ),
    "a deleted cell of its own": ("DELETE FROM cells WHERE member = ?", b"only-eu"),
    "the sum of a run": ("UPDATE spaces SET print = print + 5 WHERE id = ?", 1),
    "the root": ("UPDATE state SET root = root + 5 WHERE ? = 1", 1),
    "a total": ("UPDATE totals SET score = score + 50 WHERE member = ?", b"m9"),
    "a deleted total": ("DELETE FROM totals WHERE member = ?", b"m9"),
}


def warned(logs: Sequence[Mapping[str, Any]], damaged: object) -> bool:
    """Whether damage was logged; that of a member with its name."""
    if isinstance(damaged, bytes):
        return any(entry.get("member") == damaged.decode() for entry in logs)
    # At its start an agent may look for one that does not listen yet.
    events = {entry["event"] for entry in logs if entry["log_level"] != "debug"}
    return bool(events - {"exchange_failed"})


@pytest.mark.parametrize("damage", DAMAGES)
async def test_damage_to_a_running_agent_is_mended(damage: str, tmp_path: Path) -> None:
    async with ring(tmp_path) as agents:
        await fill(tmp_path, agents)
        before = counted(tmp_path, "us")
        statement, value = DAMAGES[damage]
        with structlog.testing.capture_logs() as logs:
            assert edit(file_of(tmp_path, "eu"), statement, value) > 0
            agents["eu"].cell_scrubber.recount_soon()
            await equal(tmp_path, agents)
            # The root is kept in memory, too: the next commit writes it right, and nobody notices.
            # Nor where a peer's own pass has brought a deleted cell back before.
            unnoticed = damage in ("the root", "a deleted cell", "a deleted cell of its own")
            await eventually(lambda: warned(logs, value) or unnoticed, PATIENCE_S)
            total = 3 * 9 + sum(map(len, NAMES))
            await eventually(lambda: _is(agents["eu"], "m9", total), PATIENCE_S)
        assert counted(tmp_path, "us") == before == counted(tmp_path, "eu")

        async def corrupt_cells():
            """The first warning may be about only one of a member's cells."""
            eu = agents["eu"]
            return [*(await eu.cell_scrubber.recount()).damaged, *eu.peers.damaged]

        await eventually(corrupt_cells, PATIENCE_S, equals=[])
        state = agents["eu"].queue.state
        if "of its own" not in damage or "greater" in damage:
            assert not state.retired_because
        for agent in agents.values():
            assert await agent.total("m9") == 3 * 9 + sum(map(len, NAMES))
            assert await agent.total("only-eu") == 1000


async def test_two_recounts_at_once_put_a_sum_right_once(tmp_path: Path) -> None:
    """An operator's audit may come while the agent adds up by itself."""
    async with ring(tmp_path, ("eu",)) as agents:
        await fill(tmp_path, agents)
        cell_scrubber = agents["eu"].cell_scrubber
        for number in range(5):
            wrong = "UPDATE spaces SET print = print + 5, cells = cells + 1 WHERE id = ?"
            assert edit(file_of(tmp_path, "eu"), wrong, 1 + number % 2) == 1
            found = await asyncio.gather(*(cell_scrubber.recount_and_correct() for _ in range(4)))
            assert sum(bool(each) for each in found) == 1
            assert not await cell_scrubber.recount()


async def test_damage_to_a_stopped_agent_is_mended(tmp_path: Path) -> None:
    async with ring(tmp_path) as agents:
        await fill(tmp_path, agents)
    before = counted(tmp_path, "us")
    for member in (b"only-eu", b"only-us"):
        assert edit(file_of(tmp_path, "eu"), f"{FLIPPED} AND substr(slot, 1, 1) = x'2b'", member)
    assert edit(file_of(tmp_path, "eu"), "DELETE FROM cells WHERE member = ?", b"only-ap")
    async with ring(tmp_path) as agents:
        await eventually(lambda: all(counted(tmp_path, name) == before for name in agents))
        assert await agents["eu"].total("only-eu") == 1000


async def test_a_greater_value_never_spreads(tmp_path: Path) -> None:
    """Also where the cell is the newest of the log, and its peers ask for it first."""
    async with ring(tmp_path, ("eu", "us")) as agents:
        await fill(tmp_path, agents)
        eu, us = agents["eu"], agents["us"]
        reached = [1000]

        async def watch() -> None:
            while True:
                reached.append(await us.total("only-eu") or 0)
                await asyncio.sleep(0.005)  # continuous reads would stop the clock

        async with asyncio.TaskGroup() as tasks:
            watching = tasks.create_task(watch())
            for _ in range(5):
                edit(
                    file_of(tmp_path, "eu"),
                    "UPDATE cells SET major = major + 1000000 WHERE member = x'6f6e6c792d6575'",
                )
                await eu.add("other", 1)
                await equal(tmp_path, agents)
            watching.cancel()
        assert max(reached) == 1000


async def test_an_unreplicated_tail_that_is_lost_is_said_loudly(tmp_path: Path) -> None:
    async with running(tmp_path, "us") as us, running(tmp_path, "eu", [us.url]) as eu:
        await eu.add("m", 60)
        await eventually(lambda: _is(us, "m", 60))
    async with running(tmp_path, "eu", calls=False) as eu:
        await eu.add("m", 5)
    edit(file_of(tmp_path, "eu"), "UPDATE cells SET major = 1234567, minor = 1 WHERE member = 'm'")
    edit(
        file_of(tmp_path, "eu"),
        "UPDATE cells SET major = 1234567, minor = 1 WHERE member = x'6d'",
    )
    async with running(tmp_path, "us") as us, running(tmp_path, "eu", [us.url]) as eu:
        await eventually(lambda: any(link.log for link in eu.peers.links.values()))
        inc = eu.queue.state.inc
        (key,) = [key for key in cells(file_of(tmp_path, "eu")) if key[1] == b"m"]
        with structlog.testing.capture_logs() as logs:
            # It waits for us, whose address is another one now, until it knows that.
            await eventually(lambda: _mends(eu, key))
        assert eu.cell_scrubber.counts.lost == 1
        assert eu.queue.state.inc != inc
        await eu.add("m", 1)
        await eventually(lambda: _is(us, "m", 61))
        await eventually(lambda: _is(eu, "m", 61))
        advice = "correct the scores named in the damaged_cell_lost log events"
        async with following_advice("tail_lost", advice, alarm_reader(eu)):
            (event,) = [entry for entry in logs if entry["event"] == "damaged_cell_lost"]
            await correct(eu, event["board"], event["member"], 66)
            await skip_time(DAY_S)
        assert [await agent.total("m") for agent in (eu, us)] == [66, 66]


async def _mends(agent: Agent, key: tuple[bytes, bytes, bytes]) -> bool:
    verdict = (await agent.cell_scrubber.cell_repair.repair([key]))[key]
    assert verdict.lost == (verdict.row is not None)
    return verdict.lost


async def _is(agent: Agent, member: str, total: int) -> bool:
    return await agent.total(member) == total


async def test_one_byte_of_an_agent_alone_is_worked_out(tmp_path: Path) -> None:
    async with running(tmp_path, "eu", repairs=True) as eu:
        await eu.add("m", 7)
        await eu.async_store.flush()
        held = cells(file_of(tmp_path, "eu"))
        edit(file_of(tmp_path, "eu"), "UPDATE cells SET major = major | 65536 WHERE member = x'6d'")
        await eventually(lambda: cells(file_of(tmp_path, "eu")) == held)
        assert await eu.total("m") == 7


@pytest.mark.parametrize(
    "change", ["major = 99999999", "member = x'6e'", "slot = x''", "member = zeroblob(2000)"]
)
@pytest.mark.virtual_time(delay_seed=15)  # reports a cell again after its repair
async def test_a_damaged_cell_that_no_agent_has_costs_that_cell_alone(
    change: str, tmp_path: Path
) -> None:
    """The log can be read past it, so a region that joins gets all others."""
    async with running(tmp_path, "eu", repairs=True) as eu:
        for member, number in (("first", 1), ("m", 7), ("last", 5)):
            await eu.add(member, number)
        await eu.async_store.flush()
        assert edit(file_of(tmp_path, "eu"), f"UPDATE cells SET {change} WHERE member = x'6d'") == 1
        async with running(tmp_path, "us", [eu.url], repairs=True) as us:
            agents = {"eu": eu, "us": us}
            await eventually(lambda: _is(us, "last", 5), PATIENCE_S)
            # The incident is noted a moment after the cell is deleted.
            await eventually(lambda: "tail_lost" in dict(eu.peers.incidents.recent()))
            # A read that began before the repair may report the cell once more.
            await eventually(lambda: not eu.peers.damaged)
            await eu.add("m", 2)
            await eventually(lambda: _is(us, "m", 2))
            await equal(tmp_path, agents)
            assert {key[1] for key in counted(tmp_path, "us")} == {b"first", b"m", b"last"}


async def test_an_agent_writes_its_place_in_the_ring_anew_where_that_decayed(
    tmp_path: Path,
) -> None:
    async with running(tmp_path, "eu", repairs=True) as eu:
        await eu.async_store.flush()
        wrong = "UPDATE cells SET major = 99999, minor = 7 WHERE member = x'6575' AND slot = x'52'"
        assert edit(file_of(tmp_path, "eu"), wrong) == 1
        eu.cell_scrubber.recount_soon()
        await eventually(lambda: eu.cell_scrubber.counts.lost == 1)
        await eventually(lambda: "eu" in eu.queue.state.ring.agents)
        async with running(tmp_path, "us", [eu.url], repairs=True) as us:
            await equal(tmp_path, {"eu": eu, "us": us})


async def test_a_slot_is_worked_out_from_its_total(tmp_path: Path) -> None:
    async with running(tmp_path, "eu", repairs=True) as eu:
        await eu.add("m", 7)
        await eu.add("m", -3)
        await eu.async_store.flush()
        held = cells(file_of(tmp_path, "eu"))
        edit(
            file_of(tmp_path, "eu"),
            "UPDATE cells SET major = 99999999 WHERE member = x'6d' AND substr(slot, 1, 1) = x'2b'",
        )
        await eventually(lambda: cells(file_of(tmp_path, "eu")) == held)


@pytest.mark.real_time  # its continuous work would stop the clock, and with it gossip
async def test_what_is_on_its_way_is_no_difference(tmp_path: Path) -> None:
    """Two agents compare all the time while both are written to: nothing is ever found."""
    async with ring(tmp_path, ("eu", "us")) as agents:
        await fill(tmp_path, agents)
        eu, us = agents["eu"], agents["us"]
        found: list[Findings] = []

        pages = {"eu": 0, "us": 0}

        async def compare(agent: Agent, peer: str, until_told: asyncio.Event) -> None:
            while not until_told.is_set():
                walk = agent.cell_scrubber.walk(agent.peers.link_of(peer))
                while not walk.done:
                    page = await walk.step()
                    pages[peer] += 1
                    if page:
                        found.append(page)

        told = asyncio.Event()
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(compare(eu, "us", told))
            tasks.create_task(compare(us, "eu", told))
            number = 0
            while number < 150 or min(pages.values()) <= 10:
                await eu.add(f"m{number % 50}", 1)
                await us.add(f"m{number % 50}", 1)
                number += 1
            told.set()
        assert found == []
        assert eu.cell_scrubber.counts.repaired == us.cell_scrubber.counts.repaired == 0


async def test_a_pass_finds_what_the_peer_lacks(tmp_path: Path) -> None:
    """Both directions of one comparison, and both kinds of damage at the peer."""
    async with running(tmp_path, "eu") as eu, running(tmp_path, "us", [eu.url]) as us:
        await fill(tmp_path, {"eu": eu, "us": us})
        await idle()  # a cell counts as missing only once both have acknowledged it
        path = file_of(tmp_path, "us")
        edit(path, "DELETE FROM cells WHERE member = x'6d31' AND substr(slot, 1, 1) = x'2b'")
        edit(path, "UPDATE cells SET minor = minor + 1 WHERE member = x'6d32'")
        edit(file_of(tmp_path, "eu"), "DELETE FROM cells WHERE member = x'6d33'")
        (page,) = await findings(eu, "us")
        assert {pair.here.member for pair in page.lacking_there if pair.here} == {b"m1"}
        assert {pair.key[1] for pair in page.damaged_there} == {b"m2"}
        assert {pair.there.member for pair in page.lacking if pair.there} == {b"m3"}
        assert not page.damaged
        assert not page.forked


async def test_a_pass_ends_while_new_spaces_fill_faster_than_it_reads(tmp_path):
    """As key buckets do at full load. The next pass reads them whole."""
    async with running(tmp_path, "eu") as eu:
        entries = [Entry(f"m{number}", add=1) for number in range(2 * PAGE_CELLS + 1)]

        async def add_space(board):
            await eu.do(Define(board, Definition(rule="sum")))
            await eu.do(Write((BoardEntries(board, entries, range(len(entries))),)))

        await add_space("b00")
        walk, steps = eu.cell_scrubber.walk(None), 0
        while not walk.done:
            await walk.step()
            steps += 1
            assert steps < 40
            if steps % 2:  # three pages for every two that are read
                await add_space(f"b{steps:02}")
        assert walk.cells > len(entries)
        walk = eu.cell_scrubber.walk(None)
        while not walk.done:
            await walk.step()
        assert walk.cells == eu.queue.cells


async def test_hostile_calls_are_refused_and_change_nothing(tmp_path: Path) -> None:
    async with running(tmp_path, "eu") as eu, running(tmp_path, "us", [eu.url]) as us:
        await fill(tmp_path, {"eu": eu, "us": us})
        before = cells(file_of(tmp_path, "us"))
        link = eu.peers.link_of("us")
        assert link is not None
        row = [0, b"m", b"+" + bytes(8), 2**63, 1, b"", 0, 1]
        for body in (
            [],
            [7],
            ["0"],
            [0, b"s", [b"", b""], None, -1, 0, 1, 0],
            [0, b"s", [b"", b""], None, 10**9, 0, 1, 0],
            [0, b"s" * 600, [b"", b""], None, 0, 0, 1, 0],
            [0, b"s", [b""], None, 0, 0, 1, 0],
            [1, [[b"s", b"m", b"M", 1]]],
            [1, [[b"s", b"m", b"M", "1", 1]] * 2],
            [1, [[b"s", b"m", b"M", 1, 1]] * 6_000],
            [2, [b"s"], [1], [row]],
            [2, [], [1], [[0, b"m", b"M", 1, 1, b"", 0, 1]]],
            [2, [b"s"], [1], 5],
        ):
            with pytest.raises(ExchangeRefused, match=r"malformed|too_large"):
                await eu.ranges._call(link, body, 1)
        assert await eu.ranges.offer(link, []) == 0
        assert cells(file_of(tmp_path, "us")) == before


async def test_slow_pass_counts_a_small_space_as_many_cells(tmp_path, monkeypatch) -> None:
    rests_s, rest = [], CellScrubber._rest

    async def recording(self, seconds):
        rests_s.append(seconds)
        await rest(self, seconds)

    monkeypatch.setattr(CellScrubber, "_rest", recording)
    async with ring(tmp_path, ("eu",)):
        await eventually(lambda: len(rests_s) > 3)
    assert min(rests_s) >= 200 / 5_000  # the rig's `cells_per_s`
