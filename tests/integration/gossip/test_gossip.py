"""Agents converge over real sockets, and refuse forged, replayed and malformed messages."""

from __future__ import annotations

import asyncio
import dataclasses
import io
import json
from collections.abc import AsyncIterator
from contextlib import AsyncExitStack
from pathlib import Path
from unittest.mock import AsyncMock

import aiohttp
import msgspec
import pytest
from structlog.testing import capture_logs

from agent.api.http.problem import Problem
from agent.boards.definition import Definition, check
from agent.boards.possible import aside_in
from agent.boards.rules.counting import BoardEntries
from agent.crdt.cell import Row
from agent.crdt.member_status import Status
from agent.crdt.slot import Kind as SlotKind
from agent.crdt.slot import slot_of_replica
from agent.crdt.space import BOARDS_SPACE
from agent.entry import Entry
from agent.errors import ExchangeRefused, Unavailable
from agent.gossip import frame, peer_connection, proof, wire
from agent.gossip.exchange_client import ExchangeClient
from agent.gossip.frame import Call, Kind
from agent.gossip.leaving import Leaving
from agent.gossip.peer_call import CONTENT_TYPE, PATH
from agent.limits import COUNTER_SLOT_MAX, INT64_MAX
from agent.replica.board_changes import Define
from agent.replica.departure import Phase
from agent.replica.entries import Write
from agent.replica.exchange import Boot, Chunk, Reading, Request, Sender
from agent.replica.membership import agent_key
from agent.replica.received import Merge
from agent.replica.ring_changes import Announce, CaughtUp, ChangeAgent, Fence
from tests.integration.fixtures.gossip_rig import SECRET, Agent, running, same_cells
from tests.virtual_time import idle
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

STRANGER = Sender("stranger", 99, 98, Boot(1, 97))


@pytest.fixture
async def ring(tmp_path: Path) -> AsyncIterator[list[Agent]]:
    """Three agents that found each other through one seed."""
    async with AsyncExitStack() as agents:
        first = await agents.enter_async_context(running(tmp_path, "a"))
        others = [
            await agents.enter_async_context(running(tmp_path, name, [first.url])) for name in "bc"
        ]
        found = [first, *others]
        await idle()
        assert all(len(a.queue.state.ring.active()) == 3 for a in found)
        assert all(a.queue.state.caught_up for a in found)
        yield found


async def all_see(agents: list[Agent], member: str, total: int) -> None:
    """Wait until every agent has a total."""
    for agent in agents:

        async def sees(agent: Agent = agent) -> bool:
            return await agent.total(member) == total

        await eventually(sees)


@pytest.mark.parametrize("both_call", [True, False])
async def test_a_backlog_is_sent_about_once(tmp_path, monkeypatch, both_call):
    """It is pushed only to a peer that does not pull it."""
    monkeypatch.setattr(peer_connection, "PULLING_S", 600)
    members, pack_rows, packed = 1_400, wire.pack_rows, []
    entries = [Entry(f"m{number}", add=1) for number in range(members)]

    def counting(rows):
        packed.extend(row for row in rows if row.member.startswith(b"m"))
        return pack_rows(rows)

    monkeypatch.setattr(wire, "pack_rows", counting)
    async with (
        running(tmp_path, "a", calls=both_call) as a,
        running(tmp_path, "b", [a.url]) as b,
    ):
        await eventually(lambda: a.queue.state.ring.peers_of("a") and b.queue.state.caught_up)
        await b.do(Write((BoardEntries("counters", entries, range(members)),)))
        await eventually(lambda: a.queue.state.vv == b.queue.state.vv)
        assert await same_cells(a, b)
    assert members <= len(packed) < 1.5 * members


async def test_many_rows_cross_in_small_chunks(ring: list[Agent]) -> None:
    await ring[0].do(Define("b", check(Definition(rule="best", order="low"))))
    entries = [Entry(f"m{i}", score=i, data={"i": i}) for i in range(500)]
    await ring[0].do(Write((BoardEntries("b", entries, range(500)),)))
    await idle()
    assert all(agent.queue.state.vv == ring[0].queue.state.vv for agent in ring)
    spaces = {agent.queue.state.catalog.board("b").space for agent in ring}
    assert len(spaces) == 1
    (space,) = spaces
    found = [
        await agent.async_store.read(lambda s: s.members_after(space, b"", 10_000))
        for agent in ring
    ]
    assert len(found[0]) == 500
    assert found[0] == found[1] == found[2]
    for agent in ring:  # the times follow the vector
        assert set(agent.queue.state.times) >= {"a", "b", "c"} - {agent.name}
        as_of = agent.queue.state.as_of(2**62)
        assert set(as_of) == {"a", "b", "c"}
        assert None not in as_of.values()


async def test_cancellation_wins_over_a_request_that_fails_during_a_merge(monkeypatch):
    """Otherwise the gossip loop retries forever, and the agent never stops."""

    async def fail(*_):
        exchanging.cancel()
        raise ExchangeRefused("unreachable", "connection refused")

    async def merge(*_):
        await asyncio.Event().wait()

    monkeypatch.setattr(ExchangeClient, "_ask", fail)
    monkeypatch.setattr(ExchangeClient, "_merge", merge)
    link = peer_connection.PeerConnection("http://127.0.0.1:1", "b", began=0.0)
    link.ahead = [Merge("b", Chunk(log=5, start=0, to=0, rows=(), head=False), None)]
    exchanging = asyncio.create_task(
        ExchangeClient(None, None, None, None)._ask_while_merging(link, 1)
    )
    with pytest.raises(asyncio.CancelledError):
        await exchanging


async def test_a_peer_that_answers_is_reached_while_this_agent_stores_nothing(
    ring: list[Agent],
) -> None:
    here = ring[0]
    here.queue.refusing["disk"] = lambda: Unavailable("busy", "the disk is full")

    def reached() -> bool:
        return all(
            peer.last_error == "the disk is full"
            and (peer.last_success_ms or 0) >= (peer.last_error_ms or 0)
            for peer in here.peers.status()
        )

    await eventually(reached)


async def test_a_restarted_agent_goes_on_where_it_was(tmp_path: Path) -> None:
    async with running(tmp_path, "a") as a:
        async with running(tmp_path, "b", [a.url]) as b:
            await b.add("x", 5)
            await all_see([a, b], "x", 5)
        await a.add("x", 1)
        async with running(tmp_path, "b", [a.url]) as b:
            await b.add("x", 10)
            await all_see([a, b], "x", 16)
            assert {m.name for m in a.queue.state.ring.active()} == {"a", "b"}


async def test_a_wrong_secret_and_another_ring_are_refused(tmp_path: Path) -> None:
    async with (
        running(tmp_path, "a", calls=False) as a,
        running(tmp_path, "liar", [a.url], secret=b"not the ring's own secret") as liar,
        running(tmp_path, "guest", [a.url], ring="other") as guest,
    ):
        await idle()
        assert "authentication" in liar.peers.status()[0].last_error
        assert "'test'" in guest.peers.status()[0].last_error
        assert set(a.queue.state.ring.agents) == {"a"}
        assert a.peers.refused["other_ring"] > 0
        assert a.peers.refused["unauthorized"] > 0
        await a.add("x", 1)
        assert await a.total("x") == 1


async def test_a_recorded_message_is_refused(ring: list[Agent]) -> None:
    a, b, _ = ring
    await b.add("x", 3)
    await idle()
    recorded = list(a.inbox)
    before = a.queue.state
    for message in recorded:
        status, _, body = await a.answering.answer(message)
        assert status == 401, body
    assert sum(a.peers.refused.get(reason, 0) for reason in ("replay", "unauthorized")) >= len(
        recorded
    )
    assert a.queue.state.lsn == before.lsn
    # Nor does another agent take it: its challenge is another one.
    status, _, body = await b.answering.answer(recorded[-1])
    assert status == 401
    assert json.loads(body)["code"] == "unauthorized"


def sealed(agent: Agent, request: Request, number: int = 1, ring: str = "test") -> bytes:
    """A well-proven message to an agent."""
    context = proof.request_context(agent.queue.state.boot.nonce)
    call = Call(Kind.EXCHANGE, ring, number, request.sender, wire.pack_request(request))
    return proof.seal(SECRET, context, frame.pack_call(call))


def refusal(body: bytes) -> ExchangeRefused:
    """A proven refusal."""
    parts = frame.unframe(body)
    assert parts.refused
    return frame.unpack_refusal(parts)


async def test_identities_that_can_not_be_are_refused(tmp_path: Path) -> None:
    async with running(tmp_path, "a", calls=False) as a:
        me = a.peers.me()
        plain = Request(STRANGER, b"12345678", {}, b"", None)
        cases = [
            (dataclasses.replace(plain, sender=me), 409, "self"),
            (dataclasses.replace(plain, sender=dataclasses.replace(me, inc=5, boot=Boot(1, 2))),
             409, "fork"),
        ]  # fmt: skip
        for number, (request, wanted, code) in enumerate(cases, 1):
            status, _, body = await a.answering.answer(sealed(a, request, number))
            assert (status, refusal(body).reason) == (wanted, code)
        status, _, _ = await a.answering.answer(sealed(a, plain, 1))
        assert status == 200
        await a.do(Fence(STRANGER.inc, STRANGER.boot))
        for boot, code in ((Boot(1, 1), "fork"), (Boot(0, 200), "stale_boot")):
            copy = dataclasses.replace(plain, sender=dataclasses.replace(STRANGER, boot=boot))
            status, _, body = await a.answering.answer(sealed(a, copy, 9))
            assert (status, refusal(body).reason, refusal(body).about[0]) == (409, code, "stranger")


async def test_hostile_messages_change_nothing(tmp_path: Path) -> None:
    async with running(tmp_path, "a", calls=False) as a, aiohttp.ClientSession() as session:
        before = a.queue.state
        good = sealed(a, Request(STRANGER, b"12345678", {}, b"", None))
        context = proof.request_context(a.queue.state.boot.nonce)
        hostile = [
            b"",
            b"T",
            good[:-1],
            good[:25],
            b"XX" + good[2:],
            good[:2] + b"\x07" + good[3:],
            bytes(5 * 2**20),
            proof.seal(SECRET, context, b"\xdd\xff\xff\xff\xff"),
            proof.seal(SECRET, context, b"\x91" * 5000),
            proof.seal(SECRET, context, b"\xc1"),
        ]
        for message in hostile:
            async with session.post(a.url + PATH, data=io.BytesIO(message)) as response:
                assert response.status in (400, 401, 413), message[:30]
                body = await response.read()
                if response.content_type == CONTENT_TYPE:  # it had proven the secret
                    assert refusal(body).detail
                    continue
                problem = json.loads(body)
                shown = msgspec.convert(problem, Problem)  # as any other
                assert shown.definite is True
                assert shown.detail
                assert shown.hint
        assert a.queue.state is before
        status, _, _ = await a.answering.answer(good)
        assert status == 200


async def test_a_push_for_another_process_is_ignored(tmp_path: Path) -> None:
    async with running(tmp_path, "a", calls=False) as a:
        chunk = Chunk(STRANGER.log, 0, 1, True, (), {})
        request = Request(STRANGER, b"12345678", {99: 4}, b"", None, chunk, Boot(0, 1))
        status, _, _ = await a.answering.answer(sealed(a, request, 1))
        assert status == 200
        assert STRANGER.log not in a.queue.state.cursors
        assert 99 not in a.queue.state.vv
        mine = dataclasses.replace(request, to_boot=a.queue.state.boot)
        await a.answering.answer(sealed(a, mine, 2))
        assert a.queue.state.cursors[STRANGER.log] == Reading("stranger", 1)
        assert a.queue.state.vv[99] == 4


async def test_what_no_correct_agent_writes_holds_up_nothing(ring: list[Agent]) -> None:
    """A hand-made peer pushes the worst that it can; three agents go on as if it had not."""
    a, b, c = ring
    await b.add("m", 5)
    await all_see(ring, "m", 5)
    incs = [agent.queue.state.inc for agent in ring]
    space, inc = b.queue.state.catalog.board("counters").space, incs[1]
    worst = [
        (space, b"m", slot_of_replica(SlotKind.UP, inc), INT64_MAX, 0, b""),
        (BOARDS_SPACE, b"counters", b"G", INT64_MAX, 0, b""),
        (*agent_key("c"), INT64_MAX, 2, b""),
    ]
    full = [
        (space, b"full", slot_of_replica(SlotKind.UP, 1_000 + n), COUNTER_SLOT_MAX, 0, b"")
        for n in range(200)
    ]
    for number, (agent, cells) in enumerate(((a, worst + full[:100]), (b, full[100:])), 1):
        rows = tuple(Row(*cell, STRANGER.inc, at) for at, cell in enumerate(cells, 1))
        claims = {STRANGER.inc: INT64_MAX, inc: INT64_MAX}
        chunk = Chunk(STRANGER.log, 0, len(rows), True, rows, {"b": INT64_MAX})
        push = Request(STRANGER, b"12345678", claims, b"", None, chunk, agent.queue.state.boot)
        assert (await agent.answering.answer(sealed(agent, push, number)))[0] == 200
    await b.add("m", 2)
    await c.add("m", 1)
    await all_see(ring, "m", 8)
    await all_see(ring, "full", 200 * COUNTER_SLOT_MAX)
    for agent in ring:
        state = agent.queue.state
        assert len(state.ring.active()) == 3
        assert state.catalog.board("counters").generation == 0
        rows_ = await agent.async_store.read(lambda snapshot: list(snapshot.log_after(0, 10_000)))
        asides = [its for _, row in rows_ if row is not None and (its := aside_in(row))]
        assert [its.peer for its in asides] == ["stranger"] * len(worst)
    assert [agent.queue.state.inc for agent in ring] == incs


async def test_an_unknown_digest_is_asked_for(tmp_path: Path) -> None:
    async with running(tmp_path, "a", calls=False) as a:
        request = Request(STRANGER, b"12345678", None, b"", None)
        _, _, body = await a.answering.answer(sealed(a, request, 1))
        reply = wire.unpack_reply(frame.unframe(body))
        assert reply.need_vv
        assert reply.chunk is None


async def test_a_file_in_which_an_older_version_let_impossible_values_is_put_right(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running(tmp_path, "a", calls=False) as a:
        await a.add("m", 5)
        space, inc = a.queue.state.catalog.board("counters").space, a.queue.state.inc
        rows = (
            Row(space, b"m", slot_of_replica(SlotKind.UP, 7), INT64_MAX, 0, b"", 7, 1),
            Row(BOARDS_SPACE, b"counters", b"G", INT64_MAX, 0, b"", 7, 1),
            Row(*agent_key("a"), INT64_MAX, 0, b"", 7, 1),
        )
        with monkeypatch.context() as older:
            older.setattr("agent.replica.join.is_possible", lambda _row: True)
            await a.do(Merge("z", Chunk(7, 0, 1, False, rows), None))
        dead = a.queue.state.catalog.find("counters")
        assert dead is not None
        assert dead.definition is None, "no space has room for that generation"
    async with running(tmp_path, "a", calls=False) as a:
        assert a.queue.state.catalog.board("counters").generation == 0
        await a.cell_scrubber.set_own_aside()  # as an agent does before it begins
        await a.do(Announce("a", a.url))
        assert a.queue.state.ring.agents["a"].url == a.url
        assert await a.total("m") == INT64_MAX + 5
        await a.cell_scrubber.recount_and_correct()
        await a.add("m", 1)
        assert await a.total("m") == 6
        assert not await a.cell_scrubber.recount_and_correct()
        assert len(a.queue.state.aside) == len(rows)
        assert a.queue.state.inc == inc


async def test_the_log_shows_exchanges_and_flushes(tmp_path: Path) -> None:
    async with AsyncExitStack() as agents:
        a = await agents.enter_async_context(running(tmp_path, "a"))
        with capture_logs() as events:
            b = await agents.enter_async_context(running(tmp_path, "b", [a.url]))
            await a.add("likes", 1)
            await all_see([b], "likes", 1)

            def shown(event: str, **fields: object) -> bool:
                return any({"event": event, **fields}.items() <= each.items() for each in events)

            await eventually(lambda: shown("flushed"))
            assert shown("exchange_made", peer="a")
            assert shown("exchange_answered", peer="b")
    # No sums: the two sides differ where an answer was lost on its way.
    for rows in ("rows_sent", "rows_received"):
        assert any(each.get(rows, 0) > 0 for each in events), rows


async def test_the_log_of_another_agent_at_a_peers_address_is_read_anew(tmp_path: Path) -> None:
    async with (
        running(tmp_path, "a") as a,
        running(tmp_path, "b", [a.url]),
        running(tmp_path, "c", calls=False) as c,
    ):
        await eventually(lambda: "b" in a.peers.logs_read())
        link = a.peers.link_of("b")
        assert link is not None
        link.url = c.url  # as after a change of addresses
        await eventually(lambda: link.name == "c")
        assert "c" not in a.peers.logs_read()
        await eventually(lambda: "c" in a.peers.logs_read())
        assert c.queue.state.log in a.queue.state.cursors


async def test_an_agent_leaves_though_one_died_before_it_heard_of_that(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(peer_connection, "DOWN_S", 1.0)
    async with running(tmp_path, "a") as a, running(tmp_path, "b", [a.url]) as b:
        leaving = Leaving(b.peers, AsyncMock(return_value={}), AsyncMock())
        async with running(tmp_path, "c", [a.url]):
            everybody = (a.queue, b.queue)
            await eventually(lambda: all(len(q.state.ring.active()) == 3 for q in everybody))
            await eventually(lambda: b.queue.state.caught_up)
            await leaving.leave()
            leaving._follow_status(b.queue.state)
            await eventually(lambda: not leaving.lacking())
        async with asyncio.TaskGroup() as tasks:
            left = tasks.create_task(leaving.run())
            await eventually(lambda: a.queue.state.ring.was_removed("b"))
            await a.do(ChangeAgent("c", Status.REMOVED))  # b has left, and does not hear of it
            await eventually(lambda: leaving.phase == Phase.LEFT)
            left.cancel()


async def test_an_agent_that_knows_of_nobody_yet_is_not_complete(tmp_path: Path) -> None:
    """Its ring would be itself, and it would agree with itself on all finals."""
    async with running(tmp_path, "a", calls=False) as a:
        assert a.queue.state.caught_up or await a.do(CaughtUp())
        row = Row(b"\1space", b"m", slot_of_replica(SlotKind.UP, 9), 1, 1, b"", 9, 1)
        await a.do(Merge("b", Chunk(77, 0, 1, False, (row,)), None))
        state = a.queue.state
        assert not state.caught_up
        assert state.awaited((), ()) == ["b"]
