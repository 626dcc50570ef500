"""Certifies finals in virtual time: the agent's own steps, one at a time.

What agent/finals does in a loop over readers and a queue is done here in moves. A move either
looks (at a snapshot of now) and prepares what is to be done, or does what was prepared: in between
anything may happen to the agent, as it may while a reader scans or an operation waits.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Collection, Iterable, Sequence
from contextlib import closing, nullcontext
from functools import partial
from typing import NamedTuple

from agent.boards.final_rows import FinalRow, ListHeader, Ranked
from agent.boards.finals import Certificate, Final, Step, kind_in
from agent.crdt.slot import Kind
from agent.finals.deadline import with_deadline
from agent.finals.drafting import merged_list
from agent.finals.expired_bans import expired_bans_in
from agent.finals.parts import basis_of
from agent.finals.standings import Ordered, Summed, summed
from agent.finals.steps import (
    Copied,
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
    gets_final,
    next_action,
)
from agent.replica.final_marks import MakeHashKey, MarkUnchanged, SayFinal
from agent.replica.moderation import ContinueBans
from agent.store.final_list import Held, chunk_count, rows_in, unpaced
from agent.store.finals import final_in
from cluster.simulator import lists
from cluster.simulator.agent import SimulatedAgent
from cluster.simulator.final_rows import group_problems, rows_on

ROWS_MAX = 10**6
KEY_BYTES = 16

Source = Callable[[bytes, bytes, int], bytes | None]
"""(space, hash, number) -> a chunk of a final from some other agent's disk; None: from none."""
Told = Callable[[str, bytes, bytes], None]
"""(what, a window's space, a hash): what the run's judge is told of: copied, frozen."""


class Sorted(NamedTuple):
    """The members of a window in one shard, best first."""

    basis: bytes
    summed: Summed
    members: list[Ranked]


def sorted_shard(shard: SimulatedAgent, space: bytes) -> Sorted:
    """Sort a window's members in one shard."""
    placed = shard.state.catalog.placed(space)
    if placed is None:
        return Sorted(basis_of(None), Summed(0, 0, 0), [])
    with closing(Ordered(shard.disk.snapshot(), placed, shard.state, unpaced)) as ordered:
        return Sorted(basis_of(placed), ordered.summed, ordered.page(ROWS_MAX))


class Mover:
    """Makes the next move of one agent towards finals.

    Args:
        source: where chunks of finals are fetched.
        tell: told what was copied and frozen.
        unreachable: the agents that this one cannot reach.
        on_copy: called with the step, hash and rows of each new list.
        others: the other shards of its region; None for one that does not respond.
    """

    def __init__(
        self,
        agent: SimulatedAgent,
        now_ms: int,
        source: Source,
        tell: Told,
        seen: Counter[str],
        unreachable: Collection[str],
        on_copy: Callable[[CopyStandings, bytes, list[FinalRow]], None],
        others: Sequence[SimulatedAgent | None] = (),
    ) -> None:
        self._agent = agent
        self._its = agent.certifying
        self._its.now_ms = now_ms
        self._source = source
        self._tell = tell
        self._seen = seen
        self._unreachable = unreachable
        self._on_copy = on_copy
        self._others = others
        self.problems: list[str] = []

    def move(self) -> bool:
        """Do what was prepared, or prepare the next step; returns whether there was one."""
        progress, agent = self._its, self._agent
        if progress.prepared:
            progress.prepared.popleft()()
            return True
        snapshot, state = agent.disk.snapshot(), agent.state
        kinds = kind_in(state.shard, Kind.CERTIFICATE), Kind.DIGEST
        elsewhere = (space for report in progress.reports for space in report.windows)
        closed = closed_windows({*snapshot.spaces(), *elsewhere}, state)
        spaces = sorted(closed.union(snapshot.marked(kinds), progress.pending))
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
        unqueried = PendingWindow(others=None if self._others else ())
        window, held = progress.pending.setdefault(space, unqueried), disk.lists_of(space)
        others = window.others or ()
        final = with_deadline(final, space, state, progress.now_ms, self._unreachable, others)
        lost = [each for each in final.hashes - held.keys() if self._source(space, each, 0) is None]
        match next_action(
            space, window, final, held, state, unreachable=self._unreachable, lost=lost
        ):
            case Wait():
                if final.in_force is None and not gets_final(space, state):
                    progress.pending.pop(space)
                self._fetch_earlier(space, final)
            case Finish(kept):
                progress.pending.pop(space)
                if held.keys() - kept:
                    progress.prepared.append(partial(disk.keep_lists, space, kept))
                else:
                    self._fetch_earlier(space, final)
            case MakeKey():
                making = MakeHashKey(self._agent.new_log().to_bytes(KEY_BYTES))
                progress.prepared.append(partial(self._run, making))
            case SumStandings(placed):
                standings = summed(disk.snapshot(), placed, state, unpaced)
                reads = window.begin_sum(state, placed).read
                progress.prepared.append(lambda: reads(standings.total, standings.lsn))
                progress.followed.add(space)
            case KeepOut() as keep_out:
                self._keep_out(keep_out, window)
            case CopyStandings() as copy:
                self._copy(copy, window)
            case FetchRows(certificate):
                self._fetch(space, certificate)
            case Say() as action:
                progress.prepared.append(lambda: self._say(action, window))

    def _run(self, operation: SayFinal | MakeHashKey) -> bool:
        answer = self._agent.run([operation], self._its.now_ms)[0]
        return answer is True

    def _keep_out(self, action: KeepOut, window: PendingWindow) -> None:
        """Prepare to disqualify the members without a row whose ban has expired."""
        (placed, final, basis), disk = action, self._agent.disk
        expired = dict(expired_bans_in(disk.snapshot(), placed, final, unpaced))
        if expired:
            self._fetch_earlier(placed.space, final)
            if self._its.prepared:
                return
        for hash_ in final.hashes:
            for row in rows_on(self._agent, placed.space, hash_) or ():
                expired.pop(row.member or b"", None)

        def write() -> None:
            operation = ContinueBans(placed.scope, tuple(expired.items()), placed.expires_ms)
            answer = self._agent.run([operation], self._its.now_ms)[0] if expired else False
            if isinstance(answer, bool):
                window.bans_checked = basis
                self._seen["expired ban continued"] += answer

        self._its.prepared.append(write)

    def _copy(self, copy: CopyStandings, window: PendingWindow) -> None:
        """Prepare to store the list, if the standings have its digest."""
        agent, space, scope = self._agent, copy.window.space, copy.window.scope
        agent.disk.keep_lists(space, copy.final.hashes)
        window.copied = {}
        shards = [shard for shard in (agent, *self._others) if shard is not None]
        sorts = [sorted_shard(shard, space) for shard in shards]
        if None in self._others or any(each.basis != basis_of(copy.window) for each in sorts):
            return
        if not copy.fits(sum(each.summed.total for each in sorts)):
            return
        base = copy.base and agent.disk.list_of(space, copy.base.hash)
        with lists.opened(base) if base else nullcontext() as reader:
            header, merged = merged_list(copy, [each.members for each in sorts], reader, unpaced)
            rows = [*merged]
        held, _ = lists.written(space, header, rows, copy.state.erased)
        self.problems += group_problems(agent, copy, rows, self._seen)
        self._on_copy(copy, held.hash, rows)
        self._tell("copied", space, held.hash)

        def release() -> None:
            for shard, sort in zip(shards, sorts, strict=True):
                bans = shard.state.bans
                is_same = bans.hidden_sum(scope) == copy.state.bans.hidden_sum(scope)
                if is_same and shard.closed != "failed":
                    shard.run([MarkUnchanged(*held, sort.summed.lsn, bans)], self._its.now_ms)
            window.copied = {copy.digest: Copied(held.hash, sorts[0].summed.lsn)}

        self._its.prepared += [partial(self._store, held, header, rows), release]

    def _store(self, held: Held, header: ListHeader, rows: Iterable[FinalRow]) -> None:
        stored, database = lists.written(held.space, header, rows, self._agent.state.erased)
        assert stored == held, "the rows of a list do not match its hash"
        self._agent.disk.add_list(held, database)

    def _fetch_earlier(self, space: bytes, final: Final) -> None:
        """Prepare to fetch a certified list that is not the current one."""
        for certificate in final.lists:
            if not self._its.prepared and certificate.hash not in self._agent.disk.lists_of(space):
                self._fetch(space, certificate)

    def _fetch(self, space: bytes, certificate: Certificate) -> None:
        """Prepare to fetch the rows of a certificate, a chunk at a time."""
        progress, held = self._its, Held(space, certificate.hash, certificate.members)
        count, chunks = chunk_count(held.members, lists.CHUNK_ROWS), list[bytes]()

        def take() -> None:
            chunk = self._source(space, held.hash, len(chunks))
            if chunk is None:
                progress.prepared.clear()
                return
            chunks.append(chunk)
            if len(chunks) == count:
                self._store(held, *rows_in(chunks))
                self._seen["final fetched"] += 1

        if self._source(space, held.hash, 0) is not None:
            progress.prepared += [take] * count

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
