"""The action that reports the ring's agents, their lag and alarms."""

from __future__ import annotations

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import fields
from itertools import chain

import msgspec

from agent.crdt.incarnation import began_ms
from agent.crdt.slot import Kind
from agent.crdt.space import RING_SPACE
from agent.entry import rfc3339
from agent.finals.certifier import FinalsStatus
from agent.gossip.incidents import REPORTED_S
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.ring_secret import name_of_secret
from agent.region.diagnosis import pending_of, problems_of
from agent.replica.departure import Phase
from agent.replica.exchange import NO_BOOT
from agent.replica.membership import RingAgent
from agent.replica.state import State
from agent.service.admin.alarms import alarms
from agent.service.admin.capacity import limit_warnings
from agent.service.admin.faulty import ImpossibleValue, impossible_values
from agent.service.answers import answer_from, time_text
from agent.service.dispatch import Context, Merged, Missing, Request, action
from agent.service.services import Services
from agent.shards import ring_name
from agent.store.snapshot import SqliteSnapshot
from agent.tls import tls_of

SEVERITY = {"starting": 1, "rebuilding": 2, "refused": 3, "down": 3}
WELL = ("following", "waiting")  # states of a region's ranks
Known = tuple[int | None, int | None, int | None]  # lag_ms, rows, age_ms


class CursorAnswer(msgspec.Struct):
    """This agent's read position in a peer's log: hexadecimal log ID and sequence number."""

    log: str
    lsn: int


class CatchUpAnswer(msgspec.Struct):
    """The progress of one agent through another's backlog.

    percent: the share of the backlog that has been read.
    seconds_left: an estimate that allows for new writes; null while the backlog is not shrinking.
    waits_for: the peer whose backlog is read first, usually with the same changes; or empty.
    """

    percent: int
    seconds_left: int | None
    waits_for: str


class BridgeAnswer(msgspec.Struct):
    """Replication with a peer that has another shard count, during a split.

    shards: the peer's shard count.
    lag_ms: the greater lag of the two directions; null until both have caught up, and while the
        peer cannot serve ranks or accept writes.
    """

    shards: int
    lag_ms: int | None


class ContactAnswer(msgspec.Struct):
    """This agent's connection to a peer. Times are RFC 3339.

    state: ok, suspect (unreachable for 5 s) or down (30 s).
    last_error_code: a peer error code from docs/reference/errors.md, or empty.
    rows_behind: local changes that the peer has not acknowledged.
    rows_left, rows_per_s: the peer's changes not yet read, and the read rate; null if unknown.
    fetching, serving: this agent's catch-up from the peer, and the reverse; null without one.
    clock_offset_ms: the peer's clock minus this agent's.
    secret: the identifier of the shared ring secret; empty before the first response.
    diverged: consecutive exchanges with identical writes but different data; normally 0.
    alarms: the service alarms that the peer last reported for its region.
    bridge: null unless the peer has another shard count.
    """

    state: str
    url: str
    last_exchange: str | None
    last_error: str
    last_error_code: str
    last_error_at: str | None
    rows_behind: int | None
    rows_left: int | None
    rows_per_s: float | None
    fetching: CatchUpAnswer | None
    serving: CatchUpAnswer | None
    clock_offset_ms: int | None
    exchanges: int
    failures: int
    bytes_sent: int
    bytes_received: int
    secret: str
    diverged: int
    alarms: list[str]
    bridge: BridgeAnswer | None = None


class RingAgentAnswer(msgspec.Struct):
    """One agent of the ring, as known to the responding agent.

    version: its software version; empty if unknown.
    features: the optional replicated features that it supports.
    uploads: which of `backups` and `archive` it is configured to upload; null if unknown.
    incarnations: its writer identities, in hexadecimal.
    boot: its latest known process start number.
    as_of, lag_ms: the time up to which its writes have been replicated here, and the lag.
    unconfirmed: active agents that have not acknowledged its latest status or URL.
    cursor, contact: null for the responding agent, and before the first exchange.
    """

    name: str
    region: str
    url: str
    version: str
    features: list[str]
    status: str
    incarnations: list[str]
    boot: int
    as_of: str | None
    lag_ms: int | None
    unconfirmed: list[str]
    cursor: CursorAnswer | None
    contact: ContactAnswer | None
    uploads: list[str] | None = None


class IdentityAnswer(msgspec.Struct):
    """The identity under which this agent writes.

    since: when the incarnation was created.
    minted: why this process replaced an incarnation in the last day, or null.
    burnt: why the incarnation was retired, or empty. The next write creates a new one.
    complete: whether this agent is known to have every write that it ever acknowledged. Until then,
        its own `as_of` is null.
    unread: peers whose logs must still be read, or otherwise seeds that have not responded.
    secrets: the identifiers of its ring secrets, with the signing secret first.
    """

    incarnation: str
    log: str
    boot: int
    since: str
    minted: str | None
    retired_because: str = msgspec.field(name="burnt")
    complete: bool
    unread: list[str]
    secrets: list[str]


class LagAnswer(msgspec.Struct):
    """Replication lag between two regions. A value is null if it is unknown for any agent.

    region, of: the destination and source regions.
    lag_ms: how far `region` was behind `of` when it last reported.
    rows: changes from `of` that `region` has not acknowledged.
    age_ms: the age of the report; 0 for the responding agent's own state.
    """

    region: str
    of: str
    lag_ms: int | None
    rows: int | None
    age_ms: int | None


class WaitAnswer(msgspec.Struct):
    """A peer that a leaving agent is waiting for. `rows` is its backlog, or null if unknown."""

    name: str
    rows: int | None


class LeavingAnswer(msgspec.Struct):
    """The progress of a leaving agent: draining, removing or left."""

    phase: str
    waits_for: list[WaitAnswer]


class JoinerAnswer(msgspec.Struct):
    """A new agent downloading a snapshot: cells remaining, and cells per second."""

    name: str
    rows_left: int
    rows_per_s: float


class RanksAnswer(msgspec.Struct):
    """The state of the region's Redis.

    state: `following` (this agent updates it), `waiting` (another agent does), `starting`,
        `rebuilding` (each window is unavailable until it is loaded), `refused` (it belongs to
        another region or ring) or `down`.
    detail: the cause of a problem and a suggested fix, or empty.
    as_of, lag_ms: the time up to which ranks include this region's writes, and the lag; null if
        unknown.
    filled, to_fill: completed and total members of the windows being rebuilt; `to_fill` is null
        until known.
    boards: how many boards have ranks; null if it is unknown here which of them are served.
    unserved, unserved_past: the boards with an open window that is not served yet, and those that
        lack only past windows.
    open_left_s, left_s: the estimated time until the open windows are served, and until all are;
        null if unknown.
    """

    state: str
    detail: str
    as_of: str | None
    lag_ms: int | None
    filled: int
    to_fill: int | None
    boards: int | None = None
    unserved: list[str] = []
    unserved_past: list[str] = []
    open_left_s: int | None = None
    left_s: int | None = None


class BackupAnswer(msgspec.Struct):
    """The region's newest complete full backup. `taken_at` and `age_ms` are null if none is known.

    pending_ms: with `backup.continuous`, the age of the oldest write that is not uploaded, or 0.
    """

    taken_at: str | None
    age_ms: int | None
    pending_ms: int | None = None


class ReadersAnswer(msgspec.Struct):
    """The readers that this agent runs: their port, their number, and how many are healthy."""

    port: int
    processes: int
    healthy: int


class RingProblem(msgspec.Struct, frozen=True):
    """A condition that needs an operator, and the suggested fix. For alarms, `what` has both."""

    what: str
    do: str


class RingAnswer(msgspec.Struct):
    """The ring as known to the responding agent, named in `agent`.

    shard, shards: the responding shard, and the URL of each shard in this region.
    alarms: descriptions of the active alarms; empty when healthy.
    impossible: quarantined invalid values that no operator has dismissed.
    ranks: the state of the region's Redis.
    refuses: why client writes are rejected, by cause; empty when they are accepted.
    finals: certification progress.
    leaving: null unless this agent is leaving.
    problems: everything that needs an operator, including alarms; empty when healthy.
    pending: conditions that normally end without an operator.
    unreachable_shards: shards of this region that did not respond. Every lag is then null, and the
        other fields describe only the remaining shards.
    disk_full_in_s: the estimated time until writes are rejected for lack of disk space; null unless
        the disk fills steadily.
    backup: null unless backups are scheduled.
    warnings: future problems, such as a TLS certificate of this agent that expires within 30 days.
    readers: null unless `agent.readers` is set.
    """

    ring: str
    agent: str
    shard: int
    shards: list[str]
    identity: IdentityAnswer
    alarms: list[str]
    impossible: list[ImpossibleValue]
    ranks: RanksAnswer
    refuses: dict[str, str]
    finals: FinalsStatus
    leaving: LeavingAnswer | None
    joining: list[JoinerAnswer]
    members: list[RingAgentAnswer]
    matrix: list[LagAnswer]
    problems: list[RingProblem] = []
    pending: list[str] = []
    unreachable_shards: list[int] = []
    disk_full_in_s: int | None = None
    backup: BackupAnswer | None = None
    warnings: list[RingProblem] = []
    readers: ReadersAnswer | None = None

    def diagnosed(self) -> RingAnswer:
        """Return a copy with `problems` and `pending` derived from the other fields."""
        document = msgspec.to_builtins(self)
        problems = [RingProblem(*problem) for problem in problems_of(document)]
        return msgspec.structs.replace(self, problems=problems, pending=pending_of(document))


def merge_rings(
    context: Context, _request: Request, shards: Sequence[RingAnswer | Missing]
) -> RingAnswer:
    """Combine the shards' views by taking the worst of each number."""
    parts = [None if isinstance(part, Missing) else part for part in shards]  # None: unknown
    known = [part for part in parts if part is not None]
    merged = next((part for part in known if part.shard == context.services.shards.own), known[0])
    sentences = [(part.shard, alarm) for part in known for alarm in part.alarms]
    count = Counter(alarm for _, alarm in sentences)
    alarms = [a if count[a] == len(known) else f"shard {at}: {a}" for at, a in sentences]
    unreachable = [at for at, part in enumerate(parts) if part is None]
    alarms += [f"shard {at} is unreachable" for at in unreachable]
    # An agent may be there for some shards alone.
    names = dict.fromkeys(each.name for part in [merged, *known] for each in part.members)
    pairs = dict.fromkeys((lag.region, lag.of) for part in [merged, *known] for lag in part.matrix)
    return msgspec.structs.replace(
        merged,
        alarms=list(dict.fromkeys(alarms)),
        warnings=list(dict.fromkeys(warning for part in known for warning in part.warnings)),
        impossible=[value for part in known for value in part.impossible],
        refuses={cause: why for part in known for cause, why in part.refuses.items()},
        identity=msgspec.structs.replace(
            merged.identity,
            complete=all(part.identity.complete for part in known),
            unread=sorted({*chain(*(part.identity.unread for part in known))}),
        ),
        ranks=_ranks_of_shards([part.ranks if part else None for part in parts]),
        finals=_most([part.finals for part in known]),
        leaving=_leaving_all([part.leaving for part in known]),
        disk_full_in_s=min(
            (part.disk_full_in_s for part in known if part.disk_full_in_s is not None), default=None
        ),
        backup=_backup_of_shards([part.backup for part in known if part.backup is not None]),
        joining=list(chain(*(part.joining for part in known))),
        members=[_of_shards(name, merged.agent, parts) for name in names],
        matrix=[_worst_lag(*pair, parts) for pair in pairs],
        unreachable_shards=unreachable,
    ).diagnosed()


def _ranks_of_shards(parts: Sequence[RanksAnswer | None]) -> RanksAnswer:
    """The worst shard's state, with the oldest ranks and the progress of all rebuilds."""
    known = [part for part in parts if part is not None]
    worst = max(known, key=lambda each: (SEVERITY.get(each.state, 0), each.lag_ms or 0))
    lag_ms = _worst([part.lag_ms if part else None for part in parts])
    rebuilding = [each.to_fill for each in known if each.to_fill or each.state not in WELL]
    unserved = {board for each in known for board in each.unserved}
    return msgspec.structs.replace(
        worst,
        as_of=None if lag_ms is None else min(filter(None, (each.as_of for each in known))),
        lag_ms=lag_ms,
        filled=sum(each.filled for each in known),
        to_fill=_total(rebuilding) if rebuilding else worst.to_fill,
        boards=_worst([part.boards if part else None for part in parts]),
        unserved=sorted(unserved),
        unserved_past=sorted({board for each in known for board in each.unserved_past} - unserved),
        open_left_s=_worst([part.open_left_s if part else None for part in parts]),
        left_s=_worst([part.left_s if part else None for part in parts]),
    )


def _most(parts: Sequence[FinalsStatus]) -> FinalsStatus:
    """The most of each number. Only shard 0 certifies, but any shard can have trouble."""
    waiting = Counter[str]()
    for part in parts:
        waiting |= Counter(part.waiting)
    others = {each.name for each in fields(FinalsStatus)} - {"waiting", "trouble", "working"}
    numbers = {name: max(getattr(part, name) for part in parts) for name in others}
    trouble = next((part.trouble for part in parts if part.trouble), "")
    working = tuple(chain(*(part.working for part in parts)))
    return FinalsStatus(**numbers, waiting=dict(waiting), trouble=trouble, working=working)


def _leaving_all(parts: Sequence[LeavingAnswer | None]) -> LeavingAnswer | None:
    """An agent has left once each of its shards has."""
    known = [part for part in parts if part is not None]
    if not known:
        return None
    phases = [*Phase]
    first = min(known, key=lambda part: phases.index(Phase(part.phase)))
    rows: dict[str, list[int | None]] = {}
    for wait in chain(*(part.waits_for for part in known)):
        rows.setdefault(wait.name, []).append(wait.rows)
    return LeavingAnswer(
        first.phase, [WaitAnswer(name, _total(rows[name])) for name in sorted(rows)]
    )


def _of_shards(name: str, asked: str, shards: Sequence[RingAnswer | None]) -> RingAgentAnswer:
    """An agent as the shard sees it that is furthest behind it, or does not reach it.

    Its lag is unknown while a shard is unreachable, or knows no agent of its region.
    """
    parts = [part for part in shards if part is not None]
    seen = [each for part in parts for each in part.members if each.name == name]
    seen = [each for each in seen if each.status != "removed"] or seen
    states = ("ok", "suspect", "down")

    def how_bad(each: RingAgentAnswer) -> tuple[int, bool, int]:
        state = 0 if each.contact is None else states.index(each.contact.state)
        return state, each.lag_ms is None, each.lag_ms or 0

    worst = max(seen, key=how_bad)
    waits = sorted({*chain(*(each.unconfirmed for each in seen))})
    contact = worst.contact
    if contact is not None:  # 0 must mean that every shard has sent everything
        behind = [each.contact.rows_behind for each in seen if each.contact is not None]
        is_known = None not in behind and len(parts) == len(shards)
        rows_behind = sum(filter(None, behind)) if is_known else None
        contact = msgspec.structs.replace(contact, rows_behind=rows_behind)
    own = next((part for part in parts if part.agent == name), None)
    if contact is None and name != asked and own is not None:
        contact = _answered(worst, own.identity.secrets[0])
    bridges = [each.contact.bridge for each in seen if each.contact]
    if contact is not None and (bridge := next(filter(None, bridges), None)):
        lag_ms = _worst([each.lag_ms if each else None for each in bridges])
        contact = msgspec.structs.replace(contact, bridge=BridgeAnswer(bridge.shards, lag_ms))
    regions = ({each.region for each in part.members} if part else () for part in shards)
    if any(each.lag_ms is None for each in seen) or any(worst.region not in met for met in regions):
        worst = msgspec.structs.replace(worst, as_of=None, lag_ms=None)
    return msgspec.structs.replace(worst, unconfirmed=waits, contact=contact)


def _answered(agent: RingAgentAnswer, secret: str) -> ContactAnswer:
    """The contact with an agent of this region that has just told of itself, for its shards.

    Args:
        secret: with which it signs.
    """
    met = contact_of(PeerConnection(agent.url))
    return msgspec.structs.replace(met, state="ok", last_exchange=agent.as_of, secret=secret)


def _worst_lag(region: str, of: str, parts: Sequence[RingAnswer | None]) -> LagAnswer:
    pair = region, of
    seen = [
        each for part in parts if part for each in part.matrix if (each.region, each.of) == pair
    ]
    # A shard with one agent in a region has no lag within that region.
    if None in parts or (region != of and len(seen) < len(parts)):
        return LagAnswer(*pair, None, None, None)
    numbers = ([getattr(each, name) for each in seen] for name in ("lag_ms", "rows", "age_ms"))
    return LagAnswer(*pair, *map(_worst, numbers))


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


def _backup_of_shards(parts: list[BackupAnswer]) -> BackupAnswer | None:
    """The newest backup that any shard knows, and the oldest write that one has yet to upload."""
    newest = max(parts, key=lambda part: part.taken_at or "", default=None)
    pending_ms = max((it.pending_ms for it in parts if it.pending_ms is not None), default=None)
    return newest and BackupAnswer(newest.taken_at, newest.age_ms, pending_ms)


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


def contact_of(contact: PeerConnection) -> ContactAnswer:
    """A peer's status as answers show it."""
    fetching, serving = contact.progress()
    return answer_from(
        ContactAnswer,
        contact,
        bridge=contact.bridge and BridgeAnswer(contact.bridge.shards, contact.bridge_lag_ms),
        fetching=fetching and CatchUpAnswer(*fetching),
        serving=serving and CatchUpAnswer(*serving),
        last_exchange=time_text(contact.last_success_ms),
        last_error_at=time_text(contact.last_error_ms),
        rows_per_s=round(contact.rows_per_s, 1),
    )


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


# --- the matrix ----------------------------------------------------------------------------


def _matrix(
    services: Services, contacts: Mapping[str, PeerConnection], now_ms: int
) -> Iterator[LagAnswer]:
    """For each pair of regions, how far the worst agent of the first is behind the second."""
    state = services.queue.state
    regions: dict[str, list[str]] = {}
    for agent in state.ring.active():
        regions.setdefault(agent.region, []).append(agent.name)
    for region, async_store in regions.items():
        for of, writers in regions.items():
            if region == of and len(async_store) == 1:
                continue
            known = [
                _known(state, contacts, reader, writer, now_ms)
                for reader in async_store
                for writer in writers
                if reader != writer
            ]
            yield LagAnswer(region, of, *(_worst([each[i] for each in known]) for i in range(3)))


def _known(
    state: State, contacts: Mapping[str, PeerConnection], reader: str, writer: str, now_ms: int
) -> Known:
    """How far one agent is behind another, as both have reported."""
    wrote, read = contacts.get(writer), contacts.get(reader)
    rows = None if wrote is None else wrote.behind.get(reader)
    times, told_ms = state.times, now_ms
    if reader != state.agent:
        if read is None or read.told_ms is None:
            return (None, None, None)
        times, told_ms = read.times, read.told_ms
        rows = read.rows_behind if writer == state.agent else rows
    at_ms = times.get(writer)
    lag_ms = None if at_ms is None else max(0, told_ms - at_ms)
    return (lag_ms, rows, max(0, now_ms - told_ms))


def _worst(numbers: list[int | None]) -> int | None:
    known = [number for number in numbers if number is not None]
    return max(known) if len(known) == len(numbers) else None


def _total(numbers: list[int | None]) -> int | None:
    return None if None in numbers else sum(filter(None, numbers))
