"""Certifies finals in virtual time: the agent's own steps, one at a time.

What agent/finals does in a loop over readers and a queue is done here in moves. A move either
looks (at a snapshot of now) and prepares what is to be done, or does what was prepared: in between
anything may happen to the agent, as it may while a reader scans or an operation waits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection
from functools import partial

from agent.boards.final_rows import FinalRow
from agent.boards.finals import Certificate, Step
from agent.crdt.slot import Kind
from agent.finals.copies import Fetched, copied_parts
from agent.finals.deadline import with_deadline
from agent.finals.standings import Ordered, summed
from agent.finals.steps import (
    Copied,
    CopyStandings,
    FetchRows,
    Finish,
    MakeKey,
    PendingWindow,
    Say,
    SumStandings,
    Wait,
    closed_windows,
    next_action,
)
from agent.replica.final_marks import DeleteFinalChunks, MakeHashKey, SayFinal, StoreFinalChunks
from agent.store.finals import final_in
from cluster.simulator.agent import SimulatedAgent
from cluster.simulator.final_rows import group_problems

CHUNK_ROWS = 2  # so that a copy of a few rows is kept, sent and lost in parts
KEY_BYTES = 16

Source = Callable[[bytes, bytes, int], bytes | None]
"""(space, hash, number) -> a chunk of a final from some other agent's disk; None: from none."""
Told = Callable[[str, bytes, bytes], None]
"""(what, a window's space, a hash): what the run's judge is told of: copied, frozen."""


def _no_pace() -> None:
    """Virtual time does not pass while a snapshot is read."""


class Mover:
    """Makes the next move of one agent towards finals.

    Args:
        source: where chunks of finals are fetched.
        tell: told what was copied and frozen.
        unreachable: the agents that this one cannot reach.
        on_copy: called with the space, hash and rows of each copy of a board with bands.
    """

    def __init__(
        self,
        agent: SimulatedAgent,
        now_ms: int,
        source: Source,
        tell: Told,
        seen: Counter[str],
        unreachable: Collection[str],
        on_copy: Callable[[bytes, bytes, list[FinalRow]], None],
    ) -> None:
        self._agent = agent
        self._its = agent.certifying
        self._its.now_ms = now_ms
        self._source = source
        self._tell = tell
        self._seen = seen
        self._unreachable = unreachable
        self._on_copy = on_copy
        self.problems: list[str] = []

    def move(self) -> bool:
        """Do what was prepared, or prepare the next step; returns whether there was one."""
        progress, agent = self._its, self._agent
        if progress.prepared:
            progress.prepared.popleft()()
            return True
        snapshot, state = agent.disk.snapshot(), agent.state
        spaces = sorted(
            closed_windows(snapshot.spaces(), state).union(snapshot.marked([Kind.CERTIFICATE]))
        )
        for number in range(len(spaces)):
            at = (progress.turn + number) % len(spaces)
            self._look(spaces[at])
            if progress.prepared:
                progress.turn = at + (number > 0)
                return True
        return False

    def _look(self, space: bytes) -> None:
        """Look at one window and prepare its next step."""
        progress, state, disk = self._its, self._agent.state, self._agent.disk
        final = final_in(disk.snapshot(), space)
        final = with_deadline(final, space, state, progress.now_ms, self._unreachable)
        window, held = (
            progress.pending.setdefault(space, PendingWindow()),
            disk.complete_copies(space),
        )
        match next_action(space, window, final, held, state, unreachable=self._unreachable):
            case Wait():
                return
            case Finish(kept):
                progress.pending.pop(space)
                if disk.finals.get(space, {}).keys() - kept:
                    self._prepare(DeleteFinalChunks(space, tuple(sorted(kept))))
            case MakeKey():
                self._prepare(MakeHashKey(self._agent.new_log().to_bytes(KEY_BYTES)))
            case SumStandings(placed):
                standings = summed(disk.snapshot(), placed, state, _no_pace)
                reads = window.begin_sum(state, placed).read
                progress.prepared.append(lambda: reads(standings.total, standings.lsn))
                progress.followed.add(space)
            case CopyStandings() as copy:
                self._copy(copy, window)
            case FetchRows(certificate):
                self._fetch(space, certificate)
            case Say() as action:
                progress.prepared.append(lambda: self._say(action, window))

    def _prepare(self, operation: StoreFinalChunks | DeleteFinalChunks | MakeHashKey) -> None:
        def prepared() -> None:
            self._run(operation)

        self._its.prepared.append(prepared)

    def _run(
        self, operation: SayFinal | StoreFinalChunks | DeleteFinalChunks | MakeHashKey
    ) -> bool:
        answer = self._agent.run([operation], self._its.now_ms)[0]
        return answer is True

    def _copy(self, copy: CopyStandings, window: PendingWindow) -> None:
        """Prepare the copy of standings, if they have its digest."""
        space, snapshot = copy.window.space, self._agent.disk.snapshot()
        ordered = Ordered(snapshot, copy.window, copy.state, _no_pace)
        if not copy.fits(ordered.summed.total):
            ordered.close()
            return
        hash_ = ordered.hash(copy.key, _no_pace)
        parts = [*copied_parts(copy, ordered, hash_, chunk_rows=CHUNK_ROWS, at_once=1)]
        if copy.window.definition.groups:
            self.problems += group_problems(self._agent, space, ordered.rows(copy.key), self._seen)
        if copy.window.definition.bands:
            self._on_copy(space, hash_, [*ordered.rows(copy.key)])
        ordered.close()
        self._tell("copied", space, hash_)
        for part in parts:
            self._prepare(part)

        def copied() -> None:
            window.copied = {copy.digest: Copied(hash_, ordered.summed.lsn)}

        self._its.prepared.append(copied)

    def _fetch(self, space: bytes, certificate: Certificate) -> None:
        """Prepare to fetch the rows of a certificate, a chunk at a time."""
        progress = self._its
        fetched = Fetched(space, certificate, self._agent.state.erased, CHUNK_ROWS)

        def take(number: int) -> None:
            chunk = self._source(space, certificate.hash, number)
            if chunk is None:
                progress.prepared.clear()
                return
            try:
                self._run(fetched.take(number, chunk))
            except ValueError:
                progress.prepared.clear()
                self._seen["a final that does not fit its certificate"] += 1
                return
            self._seen["final fetched"] += number == fetched.last

        if self._source(space, certificate.hash, 0) is not None:
            progress.prepared += [partial(take, number) for number in range(fetched.last + 1)]

    def _say(self, action: Say, window: PendingWindow) -> None:
        stored = self._run(action.mark)
        window.said(action.step, stored=stored)
        match action.step:
            case Step.FREEZE if stored:
                self._seen["frozen"] += 1
                self._tell("frozen", action.mark.space, action.mark.said)
            case Step.FREEZE:
                self._seen["changed while it was copied"] += 1
            case Step.THAW:
                self._seen["thawed"] += stored
            case Step.CERTIFY:
                self._seen["certified"] += stored
            case Step.ADOPT:
                self._seen["certificate adopted"] += stored
