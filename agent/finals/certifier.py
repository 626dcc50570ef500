"""Certifies the final standings of closed windows together with the peers.

One loop, woken by commits and by a timer, carries out what agent/finals/steps.py decides for each
closed window: sum the digests of its standings, publish the digest, copy the standings, publish
that the copy is frozen, certify; or fetch the rows of a certificate that a peer made. All writes
are operations in the commit queue. On a sharded ring only shard 0 does this, for all shards.

An agent publishes nothing while it may miss what it once knew, or while its clock is off. A final
that was certified is never changed: what comes later is listed beside it.
"""

from __future__ import annotations

import asyncio
import secrets
import time
from collections import Counter
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from operator import is_not

import structlog

from agent.background_loop import BackgroundLoop
from agent.boards.erasures import KEY_BYTES
from agent.boards.finals import Certificate, Final, Step, kind_in
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.slot import Kind
from agent.errors import TallyringError, Unavailable, words_of
from agent.finals import obstacles
from agent.finals.certified import CertifiedWindows, omission_marks
from agent.finals.changes import final_marks_in
from agent.finals.conversion.converter import Converter
from agent.finals.deadline import with_deadline
from agent.finals.expired_bans import ExpiredBans
from agent.finals.expiry import collected_of, shared_expiry
from agent.finals.late import LateChanges
from agent.finals.making import ListMaker
from agent.finals.own_part import OwnPart
from agent.finals.peer_calls import FinalCalls
from agent.finals.shard_calls import SHARD_SURVEY, LateCount, PartQuery, Report, Survey, other_parts
from agent.finals.steps import (
    Action,
    CopyStandings,
    FetchRows,
    Finish,
    KeepOut,
    MakeKey,
    PendingWindow,
    Say,
    SumStandings,
    Wait,
    closed_windows,
    follow,
    gets_final,
    is_undecided,
    may_say,
    next_action,
    waits,
)
from agent.finals.supply import Need, Supply
from agent.gossip.peers import Peers
from agent.region.shard_client import Shards
from agent.replica.final_marks import AddMarks, MakeHashKey
from agent.replica.state import State
from agent.retention.cutoff import Cutoff
from agent.retention.due import SharedExpiry
from agent.store.committer import Commit
from agent.store.final_list import Held
from agent.store.finals import final_in
from agent.store.pace import ScanTimer, rest_after
from agent.store.readers import Readers
from agent.store.repeated_read import RepeatedRead
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

WINDOWS_AT_ONCE = 16
STEPS_MAX = 16  # of one window in one round: a final has 7
# As the log names them, beside those of `Step`.
STEPS = {MakeKey: "make_key", SumStandings: "sum", KeepOut: "keep_out", CopyStandings: "copy"}
COPY_REST_MAX_S = 60.0  # after a failed copy; otherwise as long as it took


@dataclass(slots=True)
class CertifyingCounts:
    """Counts of finals since the start. `scans`, of whole windows, is filled in by the metrics."""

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


class Certifier:
    """Certifies finals until it is cancelled.

    Args:
        readers: for brief reads.
        confirmed_ms: the boards' time; None while it is not confirmed.

    Attributes:
        granted: in another shard, what shard 0 has let expire.
    """

    def __init__(  # noqa: PLR0913
        self,
        peers: Peers,
        shards: Shards,
        calls: FinalCalls,
        readers: Readers,
        confirmed_ms: Callable[[], int | None],
        *,
        cutoff: Cutoff,
        own: OwnPart,
        late: LateChanges,
        supply: Supply,
        converter: Converter,
        maker: ListMaker,
        expired_bans: ExpiredBans,
    ) -> None:
        self._peers, self._shards, self._calls, self._readers = peers, shards, calls, readers
        self._cutoff, self._confirmed_ms = cutoff, confirmed_ms
        self._own, self._late, self._supply, self._converter = own, late, supply, converter
        self._maker, self._expired_bans, self._lists = maker, expired_bans, readers.store.lists
        self._queue = queue = peers.queue
        self._interval_s = interval_s = peers.config.keeping.interval_s
        self._certified = CertifiedWindows()
        self._reports: list[Report] = []  # of one survey; empty until all shards have responded
        self._loop = BackgroundLoop("certifying", self._turn, retry_s=interval_s)
        self._survey_loop = BackgroundLoop("surveying_shards", self._survey, retry_s=interval_s)
        self._seen = _watched(queue.state)
        self._certificates_read = False
        self._working = asyncio.Lock()  # one window is read at a time, to leave room for writes
        self._finds = ScanTimer(interval_s)  # of all windows
        self._closed_read = RepeatedRead[set[bytes]](readers)
        self._attend: set[bytes] = set()
        self._pending: dict[bytes, PendingWindow] = {}
        self._done: set[bytes] = set()  # certified here, as of each window's last step
        self.counts = CertifyingCounts()
        self.granted: dict[bytes, str] = {}

    def committed(self, commit: Commit) -> None:
        """Called after each commit: updates sums, and wakes the loop where marks have changed."""
        follow(self._pending, commit)
        if self._shards.own:
            return
        for outcome in commit.outcomes:
            for space in outcome.late:
                self._look_again(space)
        for mark in final_marks_in(commit):
            self._look_again(mark.member)
        watched = _watched(commit.state)
        if commit.mended or any(map(is_not, watched, self._seen)):
            self._seen, self._finds.is_requested = watched, True
            self._loop.wake()

    def _look_again(self, space: bytes) -> None:
        self._attend.add(space)
        self._loop.wake()

    def fetched(self, held: Held) -> None:
        """Continue with a window whose list has been obtained."""
        self.counts.fetched += 1
        self._look_again(held.space)

    def _uncertified(self) -> list[PendingWindow]:
        """A certified window is also in `_pending` while it is being checked again."""
        return [window for space, window in self._pending.items() if space not in self._done]

    def by_state(self) -> Counter[str]:
        """How many closed windows are kept, by how far this agent is with them."""
        pending = Counter(window.state for window in self._uncertified())
        return pending + Counter(certified=len(self._done))

    def status(self) -> FinalsStatus:
        """How many windows wait, and for which agents."""
        now, windows = time.monotonic(), self._uncertified()
        return FinalsStatus(
            len(windows),
            Counter(name for window in windows for name in window.waits),
            sum(window.fetching for window in windows),
            sum(window.disagrees(now) for window in windows),
            len(dict(self._late_counts())),
            len(self._certified.conflicts),
            self._trouble(),
        )

    def _trouble(self) -> str:
        loops = self._loop, self._supply.loop, self._own.loop, self._converter.loop
        if error := next((loop.error for loop in loops if loop.error), ""):
            return error
        unread = set[str]() if self._queue.state.caught_up else {*self._peers.unread()}
        of_windows = (window.obstacle for window in self._pending.values() if window.obstacle)
        return obstacles.of_restore(unread & {*self._calls.unreachable()}) or next(of_windows, "")

    def waits_for(self, space: bytes, final: Final) -> list[str]:
        """The agents that a window waits for, in any shard."""
        window = self._pending.get(space)
        return [*waits(space, final, self._queue.state, window.others if window else ()).agents]

    def windows_elsewhere(self) -> set[bytes]:
        """The windows that have cells in another shard."""
        return {space for report in self._reports for space in report.windows}

    def late_members(self, held: Held) -> int:
        """How many members of all shards differ from a list, as of their last comparisons."""
        counts = (count for space, count in self._late_counts() if space == held.space)
        return sum(count.members for count in counts if count.hash == held.hash)

    def _late_counts(self) -> list[tuple[bytes, LateCount]]:
        """The windows that differ from their lists, once for each shard in which they do."""
        shards = self._late.counts(), *(report.late for report in self._reports)
        return [item for counts in shards for item in counts.items()]

    def current_lists(self) -> list[Held]:
        """The current lists of the windows that have not expired."""
        return self._certified.current_lists(self._queue.state)

    def expiry(self) -> SharedExpiry | None:
        """Which windows may expire as far as the other shards are concerned; None without any."""
        if self._shards.own:
            return SharedExpiry(self.granted)
        if self._shards.count == 1:
            return None
        if not self._converter.is_finished:
            return SharedExpiry({})
        return shared_expiry(self._queue.state, self._reports, self._pending)

    async def run(self) -> None:
        """Certify until cancelled.

        Raises:
            StoreError: the file itself can't be read any more.
        """
        loops = [self._own.loop, self._late.loop, self._converter.loop]
        if not self._shards.own:
            self._lists.remove_unfinished()
            loops += [self._loop, self._survey_loop, self._supply.loop]
        try:
            async with asyncio.TaskGroup() as tasks:
                tasks.create_task(self._readers.watch())
                for loop in loops:
                    tasks.create_task(loop.run())
        finally:
            self._own.close()

    async def _survey(self) -> float:
        """This has its own loop, so that a long copy delays neither expiry nor late changes."""
        began_s = time.monotonic()
        self._late.expect(self.current_lists())
        if self._shards.count > 1:
            with suppress(Unavailable):  # its last report remains true, and status shows the shard
                await self.survey_shards()
        await self._add_marks(self._confirmed_ms())
        return max(self._interval_s, rest_after(time.monotonic() - began_s))

    async def survey_shards(self) -> None:
        """Update the other shards' reports. Raises `busy` if one does not respond."""
        known, state = self.windows_elsewhere(), self._queue.state
        survey = Survey(collected_of(state), [*self._pending], self.current_lists())
        self._reports = await SHARD_SURVEY.ask_others(self._shards, survey)
        if self.windows_elsewhere() != known:
            self._finds.is_requested = True
            self._loop.wake()

    async def _add_marks(self, now_ms: int | None) -> None:
        """Record the omitted agents that turn out to have entries, and excluded ones' returns."""
        late = [(space, count) for space, count in self._late_counts() if count.writers]
        marks = await self._readers.read(partial(omission_marks, late=late)) if late else []
        if now_ms is not None:
            marks += self._certified.return_marks(self._reports, now_ms)
        if marks:
            await self._queue.submit(AddMarks(tuple(marks)))

    async def _finals(self, spaces: Sequence[bytes]) -> list[Final]:
        return await self._readers.read(partial(_finals_in, spaces)) if spaces else []

    # --- finding windows ------------------------------------------------------------------------

    async def _turn(self) -> float:
        try:
            await self.turn()
        except TallyringError:  # the writer is busy, or the file can't be read now
            self._finds.is_requested = True
            raise
        return self._finds.due_in_s()

    async def turn(self) -> None:
        """Take all steps that are possible now.

        Raises:
            Refused, Indefinite: an operation was not stored; it is tried again in the next round.
            StoreError: the file can't be read.
        """
        state = self._queue.state
        if state.ring.was_removed(state.agent):
            with self._finds.scanning():
                return
        await self._converter.keep_frozen_copies(self._supply)
        if not self._finds.due_in_s():
            await self._find(state)
        attend, self._attend = sorted(self._attend), set()
        for start in range(0, len(attend), WINDOWS_AT_ONCE):
            try:
                await self._advance(attend[start : start + WINDOWS_AT_ONCE])
            except TallyringError:
                self._attend.update(attend[start:])
                raise
        if attend:
            self._late.expect(self.current_lists())

    async def _find(self, state: State) -> None:
        """Find the windows to look at: all that are closed, and all with a certificate."""
        with self._finds.scanning():
            closed = await self._closed_read.run(
                _closed_in, state.updated(times={}), self.windows_elsewhere()
            )
        self._done &= closed
        if not self._certificates_read:
            kinds = [kind_in(state.shard, each) for each in (Kind.CERTIFICATE, Kind.DIGEST)]
            self._attend.update(await self._readers.read(lambda snapshot: snapshot.marked(kinds)))
            self._certificates_read = True
        # Windows whose cells were collected meanwhile are among the pending ones alone.
        self._attend |= (closed - self._done) | self._pending.keys()

    # --- steps ------------------------------------------------------------------------------

    async def _advance(self, spaces: Sequence[bytes]) -> None:
        """Take the steps of some windows side by side, until each waits or is done.

        So they share reads and commits. All of them are looked at again after a failure.
        """
        for _ in range(STEPS_MAX):
            if self._shards.count > 1:
                await self._query_shards(spaces)
            state = self._queue.state
            steps = [
                self._step(space, final, state)
                for space, final in zip(spaces, await self._finals(spaces), strict=True)
            ]
            results = await asyncio.gather(*steps, return_exceptions=True)
            for result in results:
                if isinstance(result, BaseException):
                    raise result
            spaces = [space for space, follows in zip(spaces, results, strict=True) if follows]
            if not spaces:
                return
        self._attend.update(spaces)

    async def _query_shards(self, spaces: Sequence[bytes]) -> None:
        """Update what the other shards say about the undecided windows."""
        state, queries = self._queue.state, []
        for space, final in zip(spaces, await self._finals(spaces), strict=True):
            window = self._pending.setdefault(space, PendingWindow(others=None))
            if is_undecided(space, final, state):
                needs_total = may_say(space, self._with_deadline(final, space, window), state)
                cutoff_s = self._cutoff.time_for(space, final.version)
                queries.append(PartQuery(space, final.version, needs_total, cutoff_s))
            else:
                window.others = None
        windows = [self._pending[query.space] for query in queries]
        try:
            for window, parts in zip(
                windows, await other_parts(self._shards, queries), strict=True
            ):
                if window.others is None:
                    window.error = ""
                window.others = parts
        except Unavailable as error:
            for window in windows:
                window.others, window.error = None, words_of(error)

    def _with_deadline(self, final: Final, space: bytes, window: PendingWindow) -> Final:
        state, now_ms = self._queue.state, self._confirmed_ms()
        unreachable = self._calls.unreachable()
        return with_deadline(final, space, state, now_ms, unreachable, window.others or ())

    async def _step(self, space: bytes, final: Final, state: State) -> bool:
        """Take the next step of one window; returns whether another may follow at once."""
        window, held = self._pending.setdefault(space, PendingWindow()), self._lists.of(space)
        self._certified.note(space, final, held, state)
        for certificate in final.lists:
            if certificate.hash not in held:
                self._supply.request(_held(space, certificate), Need.EARLIER)
        final = self._with_deadline(final, space, window)
        seeds = self._peers.awaited_seeds() if final.override is None else ()
        is_paused = self._converter.pauses(space)
        state = self._cutoff.state_for(space, final.version, state)
        action = next_action(
            space,
            window,
            final,
            held,
            state,
            promises=self._confirmed_ms() is not None and not seeds and not is_paused,
            unreachable=self._calls.unreachable(),
            lost=[each.hash for each in final.lists if self._supply.has_failed(_held(space, each))],
        )
        if not isinstance(action, Finish):
            self._done.discard(space)
        window.fetching = isinstance(action, FetchRows)
        window.obstacle = window.error if isinstance(action, CopyStandings | KeepOut) else ""
        match action:
            case Finish(kept):
                await self._keep_only(space, kept)
                self._pending.pop(space, None)
                self._done.add(space)
                self._cutoff.finished(space)
                return False
            case FetchRows(certificate):
                wanted, is_vote = _held(space, certificate), final.in_force is None
                self._supply.request(wanted, Need.URGENT if is_vote else Need.CURRENT)
                window.obstacle = obstacles.LIST_MISSING if self._supply.is_overdue(wanted) else ""
                return False
            case Wait():
                _note_wait(window, final, state, space)
                window.obstacle = obstacles.of_wait(space, window, final, state)
                if final.in_force is None and not gets_final(space, state):
                    self._pending.pop(space, None)
                    self._cutoff.finished(space)
                return False
            case CopyStandings() | KeepOut() if time.monotonic() < window.copy_after_s:
                return False
            case SumStandings() | KeepOut() | CopyStandings() | Say():
                self._cutoff.attempted(space, final.version)
        return await self._take(action, space, window, state)

    async def _keep_only(self, space: bytes, hashes: Collection[bytes]) -> None:
        """Delete the lists of a window that were not certified."""
        self._supply.keep_only(space, hashes)
        if self._lists.of(space).keys() - {*hashes}:
            await asyncio.to_thread(self._lists.keep_only, space, hashes)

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
                case SumStandings():
                    await self._own.sum(space, window, state)
                case KeepOut() | CopyStandings():
                    return await self._attempt(action, window)
        return True

    async def _attempt(self, action: KeepOut | CopyStandings, window: PendingWindow) -> bool:
        """Take a step whose failure, such as a lack of disk space, must not delay other windows."""
        began_s = time.monotonic()
        try:
            if isinstance(action, KeepOut):
                await self._expired_bans.keep_out(action.window, action.final)
                window.bans_checked, is_done = action.basis, True
            else:
                is_done = await self._copy(action, window)
        except TallyringError as error:
            if words_of(error) != window.error:
                fields = window_fields(action.window.space)
                logger.warning("final_not_copied", **fields, error=words_of(error))
            now_s, window.error = time.monotonic(), words_of(error)
            window.copy_after_s = now_s + max(
                self._interval_s, min(COPY_REST_MAX_S, now_s - began_s)
            )
            return False
        window.error = ""
        return is_done

    async def _copy(self, copy: CopyStandings, window: PendingWindow) -> bool:
        window.copied = {}
        await self._keep_only(copy.window.space, copy.final.hashes)  # those of former digests
        if (copied := await self._maker.make(copy)) is not None:
            window.copied = {copy.digest: copied}
        return copied is not None

    async def _say(self, action: Say, window: PendingWindow) -> bool:
        stored = bool((await self._queue.submit(action.mark)).changed)
        window.said(action.step, stored=stored)
        if action.certificate is None:
            self.counts.frozen += stored and action.step == Step.FREEZE
            self.counts.thawed += action.step == Step.THAW
            return stored
        if stored:
            self.counts.certified += 1
            version, hash_ = action.certificate.version, action.certificate.hash.hex()
            fields = window_fields(action.mark.space)
            logger.info("final_certified", **fields, version=version, hash=hash_)
        return True


def _held(space: bytes, certificate: Certificate) -> Held:
    return Held(space, certificate.hash, certificate.members)


def _closed_in(snapshot: SqliteSnapshot, state: State, elsewhere: set[bytes]) -> set[bytes]:
    here = (group[0] for group in state.marks.grouped(snapshot.spaces()))
    return closed_windows(elsewhere.union(here), state)


def _finals_in(spaces: Sequence[bytes], snapshot: SqliteSnapshot) -> list[Final]:
    return [final_in(snapshot, space) for space in spaces]


def _note_wait(window: PendingWindow, final: Final, state: State, space: bytes) -> None:
    """Note for which agents a window waits, and since when digests differ."""
    window.state = final.state(state.agent) or "closed"
    kind = Kind.FROZEN if final.said(Kind.FROZEN, state.agent) else Kind.DIGEST
    digests = {name: final.said(kind, name) for name in final.required(state.ring.names())}
    window.waits = waits(space, final, state, window.others).agents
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
