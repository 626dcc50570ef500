"""The action that reports the ring's agents, their lag and alarms."""

from __future__ import annotations

from collections.abc import Iterator, Mapping
from itertools import chain

from agent.crdt.incarnation import began_ms
from agent.crdt.slot import Kind
from agent.crdt.space import RING_SPACE
from agent.entry import rfc3339
from agent.gossip.incidents import REPORTED_S
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.ring_secret import name_of_secret
from agent.replica.exchange import NO_BOOT
from agent.replica.membership import RingAgent
from agent.replica.state import State
from agent.service.admin.alarms import alarms
from agent.service.admin.capacity import limit_warnings
from agent.service.admin.faulty import impossible_values
from agent.service.admin.ring_merge import merge_rings, worst_lag
from agent.service.admin.ring_response import (
    BackupAnswer,
    CursorAnswer,
    IdentityAnswer,
    JoinerAnswer,
    LagAnswer,
    LeavingAnswer,
    RanksAnswer,
    ReadersAnswer,
    RingAgentAnswer,
    RingAnswer,
    RingProblem,
    WaitAnswer,
    contact_of,
)
from agent.service.answers import answer_from, time_text
from agent.service.dispatch import Context, Merged, Missing, Request, action
from agent.service.services import Services
from agent.shards import ring_name
from agent.store.snapshot import SqliteSnapshot
from agent.tls import tls_of


class ShowRing(Request):
    """The shard whose view to report; by default, all views are merged."""

    shard: int | None = None


@action("read", placement=Merged(merge_rings, {"busy": Missing.UNKNOWN}))
async def show_ring(context: Context, _: ShowRing) -> RingAnswer:
    """Get ring membership, replication lag and alarms."""
    services = context.services
    stamps = await services.async_store.read(stamps_of_agents)
    state, now_ms, shards = services.queue.state, services.now_ms(), services.shards
    contacts = {peer.name: peer for peer in services.peers.status()}
    members = [
        _member(agent, services, contacts.get(agent.name), now_ms, stamps.get(agent.name))
        for agent in state.ring.agents.values()
    ]
    refusals = services.queue.refusing | services.queue.refusing_clients
    warnings = chain(tls_of(services.config.tls).warnings(state.agent), limit_warnings(state))
    return RingAnswer(
        ring=ring_name(services.config.ring.name),
        shard=shards.own,
        shards=shards.urls or [services.config.advertise],
        agent=state.agent,
        identity=_identity(services),
        alarms=[sentence for _, sentence in alarms(services)],
        warnings=[RingProblem(*each) for each in warnings],
        impossible=impossible_values(state, state.aside.values()),
        ranks=_ranks(services, now_ms),
        refuses={cause: refusal().detail for cause, refusal in refusals.items()},
        finals=services.certifier.status(),
        leaving=_leaving(services),
        disk_full_in_s=services.disk.full_in_s,
        backup=_backup(services, now_ms),
        readers=_readers(services),
        joining=[
            JoinerAnswer(each.name, each.rows_left, round(each.rows_per_s, 1))
            for each in services.peers.joiners()
        ],
        members=members,
        matrix=list(_matrix(services, contacts, now_ms)),
    ).diagnosed()


def _readers(services: Services) -> ReadersAnswer | None:
    if (readers := services.readers) is None:
        return None
    return ReadersAnswer(
        readers.port, readers.processes, readers.processes - len(readers.failing())
    )


def _backup(services: Services, now_ms: int) -> BackupAnswer | None:
    if services.backups.every_s is None:
        return None
    pending_s = services.backups.pending_s()
    pending_ms = None if pending_s is None else round(1_000 * pending_s)
    if (taken_ms := services.backups.taken_ms) is None:
        return BackupAnswer(None, None, pending_ms)
    return BackupAnswer(rfc3339(taken_ms), max(0, now_ms - taken_ms), pending_ms)


def stamps_of_agents(snapshot: SqliteSnapshot) -> dict[str, tuple[int, int]]:
    """By agent, the (incarnation, commit) that last changed its entry in the ring."""
    return {
        row.member.decode(errors="backslashreplace"): (row.inc, row.seq)
        for row in snapshot.rows_in(RING_SPACE)
        if row.slot[0] == Kind.AGENT
    }


def unconfirmed(services: Services, name: str, stamp: tuple[int, int] | None) -> list[str]:
    """The active agents that have not confirmed the last change of an agent's entry."""
    if stamp is None:
        return []
    others = [agent.name for agent in services.peers.others() if agent.name != name]
    return [other for other in others if not services.peers.holds(other, *stamp)]


def _member(
    member: RingAgent,
    services: Services,
    contact: PeerConnection | None,
    now_ms: int,
    stamp: tuple[int, int] | None,
) -> RingAgentAnswer:
    state = services.queue.state
    own_ms = now_ms if state.caught_up else None
    as_of = own_ms if member.name == state.agent else state.times.get(member.name)
    cursor = None if contact is None else contact.cursor
    boots = [state.fences.get(inc, NO_BOOT).number for inc in member.incs]
    return answer_from(
        RingAgentAnswer,
        member,
        features=sorted(member.features),
        status=member.status.name.lower(),
        incarnations=[f"{inc:x}" for inc in member.incs],
        boot=state.boot.number if member.name == state.agent else max(boots, default=0),
        as_of=time_text(as_of),
        lag_ms=None if as_of is None else max(0, now_ms - as_of),
        unconfirmed=unconfirmed(services, member.name, stamp),
        cursor=None if cursor is None else CursorAnswer(f"{cursor.log:x}", cursor.lsn),
        contact=None if contact is None else contact_of(contact),
    )


def _identity(services: Services) -> IdentityAnswer:
    state = services.queue.state
    replaced, retired = services.counts.retired, state.retired_because
    reads = not (state.caught_up and services.peers.others())
    lately = services.now_ms() - began_ms(state.inc) < 1000 * REPORTED_S
    return IdentityAnswer(
        incarnation=f"{state.inc:x}",
        log=f"{state.log:x}",
        boot=state.boot.number,
        since=rfc3339(began_ms(state.inc)),
        minted=replaced.detail if replaced and lately else None,
        retired_because=retired.detail if retired else "",
        complete=state.caught_up,
        unread=services.peers.unread() if reads else [],
        secrets=[name_of_secret(secret) for secret in services.peers.secrets.current()],
    )


def _ranks(services: Services, now_ms: int) -> RanksAnswer:
    status, outlook = services.projector.status(), services.projector.outlook()
    as_of_ms = status.as_of.get(services.config.agent.region)
    return RanksAnswer(
        state=str(status.phase),
        detail=status.error,
        as_of=time_text(as_of_ms),
        lag_ms=None if as_of_ms is None else max(0, now_ms - as_of_ms),
        filled=status.refill_done,
        to_fill=status.refill_total,
        **({} if outlook is None else outlook._asdict()),
    )


def _leaving(services: Services) -> LeavingAnswer | None:
    leaving = services.leaving
    if leaving.phase is None:
        return None
    waits = [WaitAnswer(name, rows) for name, rows in sorted(leaving.lacking().items())]
    return LeavingAnswer(str(leaving.phase), waits)


def _matrix(
    services: Services, contacts: Mapping[str, PeerConnection], now_ms: int
) -> Iterator[LagAnswer]:
    """For each pair of regions, how far the worst agent of the first is behind the second."""
    state = services.queue.state
    regions: dict[str, list[str]] = {}
    for agent in state.ring.active():
        regions.setdefault(agent.region, []).append(agent.name)
    for region, readers in regions.items():
        for of, writers in regions.items():
            pairs = [
                (reader, writer) for reader in readers for writer in writers if reader != writer
            ]
            if pairs:
                lags = (_reported_lag(state, contacts, *pair, now_ms) for pair in pairs)
                yield worst_lag([LagAnswer(region, of, *lag) for lag in lags])


def _reported_lag(
    state: State, contacts: Mapping[str, PeerConnection], reader: str, writer: str, now_ms: int
) -> tuple[int | None, int | None, int | None]:
    """How far one agent is behind another, as both have reported: lag_ms, rows and age_ms."""
    wrote, read = contacts.get(writer), contacts.get(reader)
    rows = None if wrote is None else wrote.behind.get(reader)
    times, reported_ms = state.times, now_ms
    if reader != state.agent:
        if read is None or read.told_ms is None:
            return None, None, None
        times, reported_ms = read.times, read.told_ms
        rows = read.rows_behind if writer == state.agent else rows
    at_ms = times.get(writer)
    lag_ms = None if at_ms is None else max(0, reported_ms - at_ms)
    return lag_ms, rows, max(0, now_ms - reported_ms)
