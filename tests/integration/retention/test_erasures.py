"""An erased member leaves every file of every agent, for good."""

from __future__ import annotations

from functools import partial
from pathlib import Path

import pytest

from agent.boards.definition import Definition, check
from agent.boards.erasures import PURGED, confirmation_cell
from agent.boards.groupings import Grouping
from agent.boards.rules.counting import BoardEntries
from agent.crdt.sketch import SKETCH_MEMBER
from agent.crdt.slot import Kind, slot_of_replica
from agent.crdt.space import BANS_SPACE
from agent.entry import Entry
from agent.replica.board_changes import Define
from agent.replica.checkpoints import Checkpoint
from agent.replica.entries import Write
from agent.replica.moderation import Erase, SetBan
from agent.replica.operation import Operation
from agent.store.snapshot import SqliteSnapshot
from tests.integration.fixtures.file_damage import bytes_of
from tests.integration.fixtures.gossip_rig import Agent
from tests.integration.fixtures.ring_rig import (
    NAMES,
    Ring,
    entry,
    put_back,
    ring_of,
    same_state,
    writes_alone,
)
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

ERASED = "the-name-of-somebody-9f31"


async def named(agent: Agent) -> list[str]:
    """The cells in which the erased name still stands."""
    name = ERASED.encode()

    def look(snapshot: SqliteSnapshot) -> list[str]:
        found = []
        for space in snapshot.spaces():
            for row, _ in snapshot.cells_after(space, b"", b"", 10_000):
                if name in row.member + b"|" + row.slot + b"|" + row.body:
                    found.append(f"{space!r} {row.member!r} {row.slot!r} {row.body!r}")
        return found

    return await agent.async_store.read(look)


async def nowhere(agent: Agent) -> bool:
    """Whether no cell says the erased name."""
    return not await named(agent)


def unwritten(agent: Agent) -> bool:
    """Whether the bytes of the erased name stand nowhere in an agent's folder."""
    return ERASED.encode() not in bytes_of(agent.config.agent.data_dir.iterdir())


async def purged_by(agent, names, member=ERASED):
    """Whether an agent knows that a member's name is in no file of these agents."""
    tombstone = agent.queue.state.erased.find(member.encode())
    keys = [confirmation_cell(tombstone.id, name) for name in names]
    values = await agent.async_store.read(lambda snapshot: snapshot.values_of(keys))
    return [value[0] for value in values.values()] == [PURGED] * len(names)


async def candidates(agent: Agent) -> set[bytes]:
    """The names of the trend's candidates that an agent itself has written; empty: free."""
    space = agent.queue.state.catalog.board("hot").space
    prefix = slot_of_replica(Kind.TOP, agent.queue.state.inc)
    found = await agent.async_store.read(
        lambda snapshot: snapshot.slots_from(space, SKETCH_MEMBER, prefix, b"", 100)
    )
    return {value[2] for _, value in found}


def like(member: str, *actors: str) -> Operation:
    """Likes of a member."""
    entries = [Entry(member, actor=actor) for actor in actors]
    return Write((BoardEntries("likes", entries, range(len(entries))),))


async def _let_it_be_known(ring: Ring) -> None:
    """Everything that can bear a name."""
    a = ring.agents["a"]
    await a.do(Define("likes", check(Definition(rule="distinct"))))
    await a.do(Define("hot", check(Definition(rule="trend"))))
    await a.do(Define("grouped", check(Definition(rule="distinct", groups=(Grouping("clan"),)))))
    await same_state(ring)
    # The window's first member has recent keys, but no flag.
    unliked = Entry("a", actor="x", present=False, key="k", groups={"clan": "red"})
    await a.do(Write((BoardEntries("grouped", [unliked, Entry("b", actor=ERASED)], range(2)),)))
    for name in NAMES:
        agent = ring.agents[name]
        await agent.do(entry(ERASED, f"key-{name}"))
        await agent.do(entry(ERASED))
        await agent.do(entry("somebody else", f"other-{name}"))
        for board_entry in (ERASED, "else"):
            await agent.do(entry(board_entry, board="hot", add=5))
    await a.do(like("photo", ERASED, "x", "y"))
    await a.do(like(ERASED, "x", "y"))
    await a.do(SetBan(ERASED.encode(), "", None, "why", "me"))
    await same_state(ring)


async def test_an_erased_member_goes_everywhere_and_stays_gone(tmp_path: Path) -> None:
    async with ring_of(tmp_path) as ring:
        await _let_it_be_known(ring)
        await writes_alone(ring, "c", entry(ERASED, "key-alone"), like("picture", ERASED))
        a, b = ring.agents["a"], ring.agents["b"]
        assert len(await named(a)) > 10
        await a.do(Erase(ERASED.encode(), b"k" * 16))
        await ring.all(lambda agent: agent.collector.status().unconfirmed == {"c": 1})
        tombstones = a.queue.state.erased.all()
        assert [each.name for each in tombstones] == [ERASED.encode()]
        for agent in (a, b):
            left = await named(agent)
            assert len(left) == 1, left  # the tombstone, for c
            assert await agent.total("photo", "likes") == 3
            assert not agent.queue.state.bans.hides(ERASED.encode(), "")

        assert await candidates(a) == {b"", b"else"}  # the place goes on, and its versions
        dropped = [agent.collector.counts.dropped for agent in (a, b)]
        await ring.start("c")
        await ring.all(lambda agent: agent.queue.state.erased.all()[0].name is None)
        await ring.all(nowhere)
        await same_state(ring)
        for agent in ring.agents.values():
            assert await agent.total("photo", "likes") == 3
            await eventually(partial(unwritten, agent))

        await ring.stop("c")
        put_back(ring, "c")
        c = await ring.start("c", put_back=True)
        await eventually(lambda: c.queue.state.caught_up)
        await ring.all(nowhere)
        await same_state(ring)
        for agent in (a, b, c):
            assert await agent.total("photo", "likes") == 3
            assert await agent.total("picture", "likes") == 1
        await eventually(lambda: unwritten(c))
        assert [agent.collector.counts.dropped for agent in (a, b)] == dropped
        assert await a.async_store.read(lambda snapshot: snapshot.rows_in(BANS_SPACE)) == []


async def test_a_new_member_of_a_ring_purges_and_confirms(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a", "b")) as ring:
        await ring.agents["a"].do(entry(ERASED, "key"))
        await ring.agents["a"].do(Erase(ERASED.encode(), b"k" * 16))
        await ring.all(lambda agent: agent.queue.state.erased.all()[0].name is None)
        c = await ring.start("c")
        await eventually(
            lambda: c.collector.status().unconfirmed == {} and c.queue.state.erased.all()
        )
        await ring.all(partial(purged_by, names="abc"))
        await ring.all(nowhere)


async def test_an_erasure_is_confirmed_once_the_rank_store_has_it_too(tmp_path: Path) -> None:
    async with ring_of(tmp_path, ("a",)) as ring:
        await ring.stop("a")
        in_redis = 0
        a = await ring.start("a", shown=lambda lsn: lsn <= in_redis)
        await a.do(entry(ERASED))
        await a.do(Erase(ERASED.encode(), b"k" * 16))
        await eventually(lambda: a.collector.status().purging == 0)
        assert len(await named(a)) == 1
        await a.collector.turn()
        assert a.collector.status().unconfirmed == {"a": 1}
        in_redis = a.queue.state.lsn
        await eventually(lambda: a.queue.state.erased.all()[0].name is None)


@pytest.mark.real_time  # a pass must take time
async def test_erasures_are_confirmed_though_others_come_before_a_pass_is_over(
    tmp_path: Path,
) -> None:
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        await a.do(Define("likes", check(Definition(rule="distinct"))))
        for start in range(0, 10_000, 1_000):  # a pass reads them all
            entries = [Entry("clip", actor=f"p{start + n}") for n in range(1_000)]
            await a.do(Write((BoardEntries("likes", entries, range(len(entries))),)))
        erased = 0

        async def confirmed() -> bool:
            nonlocal erased
            erased += 1
            await a.do(Erase(b"p%d" % erased, bytes(16)))
            return a.collector.counts.confirmed > 10

        await eventually(confirmed, 60.0, steady=True)


async def test_a_restart_repeats_neither_the_purge_nor_the_vacuum(tmp_path, monkeypatch):
    async with ring_of(tmp_path, ("a",)) as ring:
        a = ring.agents["a"]
        await a.do(entry(ERASED))
        await a.do(Erase(ERASED.encode(), b"k" * 16))
        await eventually(partial(purged_by, a, "a"))
        await eventually(
            lambda: Checkpoint.ATTESTED.of(a.queue.state) == Checkpoint.CONFIRMED.of(a.queue.state)
        )
        await ring.stop("a")
        repeated = []
        monkeypatch.setattr("agent.retention.purge.Purge.step", lambda *_: repeated.append(1))
        monkeypatch.setattr("agent.store.sqlite.SqliteStore.vacuum", lambda _: repeated.append(2))
        a = await ring.start("a")
        await eventually(lambda: a.collector.status().purging == 0)
        assert repeated == []
        assert a.queue.state.erased.closed(ERASED.encode())
