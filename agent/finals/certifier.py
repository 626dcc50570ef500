"""Certifies the final standings of closed windows together with the peers.

One loop, woken by commits and by a timer, carries out what agent/finals/steps.py decides for each
closed window: sum the digests of its standings, publish the digest, copy the standings, publish
that the copy is frozen, certify; or fetch the rows of a certificate that a peer made. All writes
are operations in the commit queue.

An agent publishes nothing while it may miss what it once knew, or while its clock is off. A final
that was certified is never changed: what comes later is listed beside it.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import Counter
from collections.abc import Awaitable, Callable, Collection, Mapping, Sequence
from dataclasses import dataclass
from functools import partial
from operator import is_not

import structlog

from agent.background_loop import BackgroundLoop
from agent.boards.erasures import KEY_BYTES
from agent.boards.finals import Final, Step, rewards_in
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.slot import Kind
from agent.errors import TallyringError
from agent.finals.changes import FinalChanges
from agent.finals.copies import Copies, Fetch
from agent.finals.deadline import absent_agents, overdue_series, with_deadline
from agent.finals.indexer import Indexer
from agent.finals.standings import NOTHING_LATE, LateList
from agent.finals.steps import (
    Action,
    CopyStandings,
    FetchRows,
    Finish,
    MakeKey,
    PendingWindow,
    Say,
    SumStandings,
    Wait,
    closed_windows,
    follow,
    gets_final,
    next_action,
    waits,
)
from agent.replica.final_marks import MakeHashKey, MarkOmission
from agent.replica.state import State
from agent.retention.cutoff import Cutoff
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit
from agent.store.finals import Held, final_in, held_of
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

WINDOWS_AT_ONCE = 16
STEPS_MAX = 16  # of one window in one round: a final has 7
# As the log names them, beside those of `Step`.
STEPS = {MakeKey: "make_key", SumStandings: "sum", CopyStandings: "copy", FetchRows: "fetch"}
FIND_REST_TIMES = 10  # the pause after a look at all windows, as a multiple of its time
LATE_EVERY_S = 1.0  # between two comparisons of finals with live standings


@dataclass(slots=True)
class CertifyingCounts:
    """Counts of what was done since the start.

    scans: of whole windows. frozen, thawed, certified, fetched: finals.
    """

    scans: int = 0
    frozen: int = 0
    thawed: int = 0
    certified: int = 0
    fetched: int = 0


@dataclass(frozen=True, slots=True)
class FinalsStatus:
    """An agent's progress in certifying final standings.

    pending: closed windows not yet certified on this agent.
    waiting: the number of windows waiting for each agent.
    fetching: certificates whose rows are still being fetched.
    disagreeing: windows whose digests have differed for 5 minutes.
    late: windows that changed after certification.
    conflicts: windows with differing certificates, or one that omits an agent with entries.
    trouble: the error that is blocking certification, or empty.
    """

    pending: int
    waiting: dict[str, int]
    fetching: int
    disagreeing: int
    late: int
    conflicts: int
    trouble: str


@dataclass(frozen=True, slots=True)
class Deadlines:
    """What certification by deadline needs from the rest of the agent.

    confirmed_ms: the boards' time; None while it is not confirmed.
    unreachable: the names of the peers that are unreachable now.
    windows_elsewhere: for some series, the windows that only other shards may have entries for.
    """

    confirmed_ms: Callable[[], int | None]
    unreachable: Callable[[], Collection[str]]
    windows_elsewhere: Callable[[Collection[bytes]], Awaitable[set[bytes]]]


class Certifier:
    """Certifies finals until it is cancelled.

    Args:
        queue: where everything is submitted, and the newest state is found.
        readers: of its own: scans of whole windows take their time.
        promises: whether this agent may publish anything now: its clock is right.
        fetch: gets chunks of finals from peers.
        interval_s: how often to look when nothing wakes it.
        awaited_seeds: returns the seeds that may be unknown agents. Only an override is certified
            while there are any.
        has_shards: whether the ring has other shards.
        deadlines: without it, no agent is ever excluded by a deadline.
    """

    def __init__(
        self,
        queue: CommitQueue,
        readers: Readers,
        promises: Callable[[], bool],
        fetch: Fetch,
        interval_s: float,
        *,
        awaited_seeds: Callable[[], Sequence[str]] = tuple,
        has_shards: bool = False,
        deadlines: Deadlines | None = None,
    ) -> None:
        self._queue = queue
        self._readers = readers
        self._promises = promises
        self._awaited_seeds = awaited_seeds
        self._interval_s = interval_s
        self._has_shards = has_shards
        self._deadlines = deadlines
        self._elsewhere: set[bytes] = set()  # overdue windows of other shards, already attended
        self._shards_loop = BackgroundLoop(
            "certifying_empty_shard", self._find_elsewhere, retry_s=interval_s
        )
        self.cutoff = Cutoff(lambda: queue.state, lambda: None)  # replaced by the collector's
        self._copies = Copies(queue, readers, fetch)
        self.indexer = Indexer(readers, self.fetch_again)
        self.changes = FinalChanges()
        self._loop = BackgroundLoop("certifying", self._turn, retry_s=interval_s)
        self._seen = _watched(queue.state)
        self._certificates_read = False
        # Windows are read and fetched one at a time, to leave room for writes and exchanges.
        self._working = asyncio.Lock()
        self._all = True  # all windows are looked at in the next round
        self._attend: set[bytes] = set()
        self._look_at = self._rested_at = 0.0
        self._pending: dict[bytes, PendingWindow] = {}
        self._done: set[bytes] = set()
        self._conflicts: set[bytes] = set()
        self._shard_conflicts: set[bytes] = set()
        self._late_due, self._late_at = True, 0.0
        self.counts = CertifyingCounts()
        # On a manual clock: the real time at which another shard's certificate was first read.
        self.first_read_ms: dict[bytes, int] = {}

    def committed(self, commit: Commit) -> None:
        """Called after each commit: updates sums, and wakes the loop where marks have changed."""
        follow(self._pending, commit)
        if commit.mended:
            self._all = self._late_due = True
            self._loop.wake()
        for outcome in commit.outcomes:
            for space in outcome.late:
                self._look_again(space)
                self._late_due = True
        for mark in self.changes.committed(commit):
            self._look_again(mark.member)
            self._shard_conflicts.discard(mark.member)
            self._late_due |= mark.slot[0] == Kind.OVERRIDE
        watched = _watched(commit.state)
        if any(map(is_not, watched, self._seen)):
            self._seen = watched
            self._all = self._late_due = True
            self._loop.wake()

    def _look_again(self, space: bytes) -> None:
        self._attend.add(space)
        self._done.discard(space)
        self._loop.wake()

    def by_state(self) -> Counter[str]:
        """How many closed windows are kept, by how far this agent is with them."""
        pending = Counter(window.state for window in self._pending.values())
        return pending + Counter(certified=len(self._done))

    def status(self) -> FinalsStatus:
        """How many windows wait, and for which agents."""
        now, windows = time.monotonic(), self._pending.values()
        trouble = self._loop.error
        if missing := sum(window.is_missing(now) for window in windows):
            trouble = trouble or (
                f"no reachable agent has the rows of {missing} certified windows; start an agent"
                " that has them, restore a backup or run 'tallyring certify --revise'"
            )
        return FinalsStatus(
            len(windows),
            Counter(name for window in windows for name in window.waits),
            sum(window.fetching for window in windows),
            sum(window.disagrees(now) for window in windows),
            sum(late.members > 0 for late in self._copies.late.values()),
            len(self._conflicts | self._shard_conflicts),
            trouble,
        )

    def report_shard_conflict(self, space: bytes) -> None:
        """Raise the alarm for certificates of different shards, until the window is revised."""
        if space not in self._shard_conflicts:
            self._shard_conflicts.add(space)
            logger.error("finals_conflict", **window_fields(space))

    def is_pending(self, space: bytes) -> bool:
        """Whether this agent is certifying a window."""
        return space in self._pending

    def late_of(self, space: bytes) -> LateList:
        """The changes that came after a window's final, as of the last comparison."""
        return self._copies.late.get(space, NOTHING_LATE)

    def fetch_again(self, unreadable: Held) -> None:
        """Have the rows of a copy fetched again, as some of them can't be read."""
        self._copies.unreadable.add(unreadable)
        self._loop.wake()

    async def run(self) -> None:
        """Certify until cancelled.

        Raises:
            StoreError: the file itself can't be read any more.
        """
        async with asyncio.TaskGroup() as loops:
            loops.create_task(self._readers.watch())
            loops.create_task(self._loop.run())
            loops.create_task(self.indexer.loop.run())
            if self._has_shards:
                loops.create_task(self._shards_loop.run())

    async def _turn(self) -> float:
        try:
            await self.turn()
        except TallyringError:  # the writer is busy, or the file can't be read now
            self._all = self._late_due = True
            raise
        next_at = self._next_find_at()
        return (min(next_at, self._late_at) if self._late_due else next_at) - time.monotonic()

    def _next_find_at(self) -> float:
        return self._rested_at if self._all else self._look_at

    async def turn(self) -> None:
        """Take all steps that are possible now.

        Raises:
            Refused, Indefinite: an operation was not stored; it is tried again in the next round.
            StoreError: the file can't be read.
        """
        state = self._queue.state
        if state.ring.was_removed(state.agent):
            self._look_at = time.monotonic() + self._interval_s
            return
        if time.monotonic() >= self._next_find_at():
            await self._find(state)
        attend, self._attend = sorted(self._attend), set()
        for start in range(0, len(attend), WINDOWS_AT_ONCE):
            try:
                await self._advance(attend[start : start + WINDOWS_AT_ONCE])
            except TallyringError:
                self._attend.update(attend[start:])
                raise
        if self._late_due and time.monotonic() >= self._late_at:
            self._late_due, self._late_at = False, time.monotonic() + LATE_EVERY_S
            await self._copies.list_late()
            await self._mark_omissions()
        for space in await self._copies.drop_unreadable():
            self._look_again(space)
        self.counts.scans = self._copies.scans

    async def _mark_omissions(self) -> None:
        """Record each active agent whose entries are missing from a certificate that omits it."""
        ring = self._queue.state.ring
        for space, late in list(self._copies.late.items()):
            writers = [agent.name for agent in ring.active() if late.writers & {*agent.incs}]
            if not writers:
                continue
            final = await self._readers.read(partial(final_in, space=space))
            certificate = final.in_force
            if certificate is None or certificate.hash != self._copies.compared_hash(space):
                continue
            for name in writers:
                is_marked = (certificate.version, name) in final.omissions
                if not is_marked and final.omits(certificate, name):
                    await self._queue.submit(MarkOmission(space, certificate.version, name))

    async def _find(self, state: State) -> None:
        """Find the windows to look at: all that are closed, and all with a certificate."""
        began = time.monotonic()
        self._all, self._look_at = False, began + self._interval_s
        closed = await self._readers.read(
            lambda snapshot: closed_windows(
                (group[0] for group in state.marks.grouped(snapshot.spaces())), state
            )
        )
        self._rested_at = time.monotonic() + FIND_REST_TIMES * (time.monotonic() - began)
        self._done &= closed
        if not self._certificates_read:
            certified = await self._readers.read(
                lambda snapshot: snapshot.marked([Kind.CERTIFICATE, Kind.DIGEST])
            )
            self._attend.update(certified)
            self._certificates_read = True
        # Windows whose cells were collected meanwhile are among the pending ones alone.
        self._attend |= (closed - self._done) | self._pending.keys()

    async def _find_elsewhere(self) -> float:
        """Find the overdue windows of other shards: without cells here, they get an empty list.

        This has its own loop, so that a shard that does not respond delays no other window.
        """
        now_ms, unreachable = self._outage()
        series = overdue_series(self._queue.state, now_ms, unreachable)
        if series and self._deadlines is not None and not self._awaited_seeds():
            spaces = await self._deadlines.windows_elsewhere(series)
            state, (now_ms, unreachable) = self._queue.state, self._outage()
            overdue = {each for each in spaces if absent_agents(each, state, now_ms, unreachable)}
            for space in overdue - self._elsewhere:
                self._look_again(space)
            self._elsewhere = overdue
        return self._interval_s

    def _outage(self) -> tuple[int | None, Collection[str]]:
        """The confirmed time and the unreachable agents."""
        if self._deadlines is None:
            return None, ()
        return self._deadlines.confirmed_ms(), self._deadlines.unreachable()

    # --- steps ------------------------------------------------------------------------------

    async def _advance(self, spaces: Sequence[bytes]) -> None:
        """Take the steps of some windows side by side, until each waits or is done.

        So they share reads and commits. All of them are looked at again after a failure.
        """
        for _ in range(STEPS_MAX):
            state = self._queue.state
            looks = await self._readers.read(partial(_look_at_all, spaces))
            steps = [
                self._step(space, final, held, state)
                for space, (final, held) in zip(spaces, looks, strict=True)
            ]
            results = await asyncio.gather(*steps, return_exceptions=True)
            for result in results:
                if isinstance(result, BaseException):
                    raise result
            spaces = [space for space, follows in zip(spaces, results, strict=True) if follows]
            if not spaces:
                return
        self._attend.update(spaces)

    async def _step(
        self, space: bytes, final: Final, held: Mapping[bytes, int], state: State
    ) -> bool:
        """Take the next step of one window; returns whether another may follow at once."""
        window = self._pending.setdefault(space, PendingWindow())
        self._check_conflict(space, final)
        seeds = self._awaited_seeds() if final.override is None else ()
        now_ms, unreachable = self._outage()
        final = with_deadline(final, space, state, now_ms, unreachable)
        state = self.cutoff.state_for(space, final.version, state)
        action = next_action(
            space,
            window,
            final,
            held,
            state,
            promises=self._promises() and not seeds,
            has_shards=self._has_shards,
            unreachable=unreachable,
        )
        window.fetching = isinstance(action, FetchRows)
        match action:
            case Finish(kept):
                await self._copies.discard(space, kept)
                self._pending.pop(space, None)
                self._done.add(space)
                self.cutoff.finished(space)
                return False
            case Wait():
                _note_wait(window, final, state, space)
                if final.in_force is None and not gets_final(space, state):
                    self._pending.pop(space, None)
                    self.cutoff.finished(space)
                return False
            case SumStandings() | CopyStandings() | Say():
                self.cutoff.attempted(space, final.version)
        return await self._take(action, space, window, state)

    def _check_conflict(self, space: bytes, final: Final) -> None:
        if not final.conflict:
            self._conflicts.discard(space)
        elif space not in self._conflicts:
            self._conflicts.add(space)
            logger.error("finals_conflict", **window_fields(space))

    async def _take(
        self, action: Action, space: bytes, window: PendingWindow, state: State
    ) -> bool:
        """Carry out an action; returns whether the next one may follow at once."""
        step = action.step if isinstance(action, Say) else STEPS[type(action)]
        logger.debug("final_step", **window_fields(space), step=step)
        if isinstance(action, Say):
            return await self._say(action, window)
        async with self._working:
            match action:
                case MakeKey():
                    await self._queue.submit(MakeHashKey(secrets.token_bytes(KEY_BYTES)))
                case SumStandings(placed):
                    digest_sum = window.begin_sum(state, placed)
                    summed = await self._copies.sum_of(placed, state)
                    digest_sum.read(summed.total, summed.lsn)
                case CopyStandings(digest=digest, final=final):
                    await self._copies.discard(space, final.hashes)  # copies of former digests
                    copied = await self._copies.make(action)
                    window.copied = {} if copied is None else {digest: copied}
                    return copied is not None
                case FetchRows(certificate):
                    fetched = await self._copies.get(space, certificate)
                    since = window.missing_since or time.monotonic()
                    window.missing_since = None if fetched else since
                    self.counts.fetched += fetched
                    self._late_due = self._late_due or fetched
                    return fetched
        return True

    async def _say(self, action: Say, window: PendingWindow) -> bool:
        stored = bool((await self._queue.submit(action.mark)).changed)
        window.said(action.step, stored=stored)
        if action.certificate is None:
            self.counts.frozen += stored and action.step == Step.FREEZE
            self.counts.thawed += action.step == Step.THAW
            return stored
        if stored:
            self.counts.certified += 1
            self._late_due = True  # what was late for an older version may be in this one
            version, hash_ = action.certificate.version, action.certificate.hash.hex()
            logger.info(
                "final_certified",
                **window_fields(action.mark.space),
                version=version,
                hash=hash_,
            )
            placed = self._queue.state.catalog.placed(action.mark.space)
            if placed is not None and rewards_in(placed.definition):
                certificate = action.certificate
                self.indexer.request(Held(placed.space, certificate.hash, certificate.members))
        return True


def _look_at_all(
    spaces: Sequence[bytes], snapshot: SqliteSnapshot
) -> list[tuple[Final, dict[bytes, int]]]:
    """What is said about each window's final, and by hash the rows of its complete copies."""
    return [
        (final_in(snapshot, space), {held.hash: held.members for held in held_of(snapshot, space)})
        for space in spaces
    ]


def _note_wait(window: PendingWindow, final: Final, state: State, space: bytes) -> None:
    """Note for which agents a window waits, and since when digests differ."""
    window.state = final.state(state.agent) or "closed"
    kind = Kind.FROZEN if final.said(Kind.FROZEN, state.agent) else Kind.DIGEST
    digests = {name: final.said(kind, name) for name in final.required(state.ring.names())}
    window.waits = waits(space, final, state).agents
    if kind == Kind.FROZEN or not all(digests.values()) or len(set(digests.values())) == 1:
        window.differ_since = None
        return
    now_s = time.monotonic()
    before, window.differ_since = window.differ_since, window.differ_since or now_s
    if before is not None and window.disagrees(now_s):
        logger.error("final_digests_differ", **window_fields(space), agents=sorted(digests))


def _watched(state: State) -> tuple[object, ...]:
    """The parts of a state after whose change all windows are looked at."""
    return state.marks, state.bans, state.erased, state.ring, state.catalog
