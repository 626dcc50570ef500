"""Operations that count clients' entries, and the coalescing of small writes."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from agent.boards.catalog import Board
from agent.boards.rules.counting import BoardEntries, Effect, Note, ReadSet, Writer, size_of
from agent.boards.rules.rejections import errors_of, refusal
from agent.crdt import hybrid_clock
from agent.crdt.cell import Key
from agent.entry import Entry
from agent.errors import Refused, copy_of
from agent.replica.apply import read_set
from agent.replica.grouping import count_entries, entry_reads
from agent.replica.operation import Answer, Operation, Written
from agent.replica.state import State, WorkingSet
from agent.replica.write_batch import WriteBatch


@dataclass(frozen=True, slots=True)
class Write(Operation):
    """The entries of one client request, with at most one `BoardEntries` per board.

    partial: report rejected entries and count the others. Otherwise all are counted or none.
    token: the name of the caller's token, for the archive.
    """

    by_board: tuple[BoardEntries, ...]
    partial: bool = False
    token: str | None = None

    from_client = is_entries = True
    alone = is_revision = False
    received = ()

    @property
    def cost(self) -> int:
        """The number of entries."""
        return size_of(self.by_board)

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The data that the boards' scoring rules need for these entries."""
        writer, sets = batch.writer(), []
        for board_entries in self.by_board:
            board = batch.state.catalog.find(board_entries.board)
            if board is not None and board.definition is not None:
                sets.append(entry_reads(board, board_entries.entries, writer))
        reads = sets.pop() if sets else ReadSet()
        for other in sets:
            reads.add(other)
        return reads

    def apply(self, batch: WriteBatch) -> Answer:
        """Count the entries, and write their effects to the batch."""
        return self.write_effects(batch, self.count(batch))

    def count(self, batch: WriteBatch) -> list[Effect]:
        """Compute each board's effect without changing the batch, or raise Refused."""
        hlc = batch.state.hlc
        effects = []
        writer = batch.writer()
        for board_entries in self.by_board:
            board = batch.state.catalog.writable(board_entries.board)
            effect = _count_or_skip(board, board_entries, batch, writer, hlc)
            if effect.refused and not self.partial:
                raise refusal(effect.refused)
            hlc = effect.hlc
            effects.append(effect)
            writer = replace(writer, records_left=writer.records_left - len(effect.records))
        return effects

    def write_effects(self, batch: WriteBatch, effects: Sequence[Effect]) -> Written:
        """Write the effects that `count` computed to the batch."""
        for effect in effects:
            write_effect(batch, effect)
        return Written(
            tuple(effect.scores for effect in effects),
            tuple(effect.notes for effect in effects),
            errors_of([refused for effect in effects for refused in effect.refused]),
        )


@dataclass(frozen=True, slots=True)
class CountedWrite(Operation):
    """A large write whose effects were computed on a snapshot, outside the writer thread.

    The effects are committed if nothing that they depend on has changed since (optimistic
    concurrency control). Otherwise the write is counted again.

    state, loaded: the snapshot's state, and the data that was read from it.
    """

    write: Write
    effects: Sequence[Effect]
    state: State
    loaded: WorkingSet

    from_client = is_entries = True
    alone = True

    @property
    def cost(self) -> int:
        """The number of entries."""
        return self.write.cost

    @property
    def _records(self) -> int:
        return sum(len(effect.records) for effect in self.effects)

    def holds(self, now: State, changed: Iterable[Key], records_max: int) -> bool:
        """Whether the effects are still valid in the state `now`, given the `changed` cells."""
        before = self.state
        if not (
            now.inc == before.inc
            and now.retired_because is before.retired_because
            and now.catalog is before.catalog
            and now.marks is before.marks
            and now.erased is before.erased
            and self._records <= max(0, now.records_left(records_max))
        ):
            return False
        has_hybrid_times = any(each.hlc != before.hlc and not each.records for each in self.effects)
        if has_hybrid_times and now.hlc != before.hlc:
            return False  # its values contain hybrid times, and `apply` updates only records
        return not self.loaded.depends_on(changed)

    def reads(self, batch: WriteBatch) -> ReadSet:
        """Load nothing, but reserve a sequence number for each idempotency record."""
        return ReadSet(keyed=self._records)

    def apply(self, batch: WriteBatch) -> Answer:
        """Write the effects, with new hybrid times in their records if the clock has advanced."""
        batch.loaded.update(self.loaded)
        hlc = batch.state.hlc
        clock_advanced = hlc != self.state.hlc
        effects = []
        for effect in self.effects:
            records = effect.records
            if clock_advanced:
                records = {}
                for key, (_, at_ms, body) in effect.records.items():
                    hlc = hybrid_clock.tick(hlc, batch.now_ms)
                    records[key] = (hlc, at_ms, body)
            else:
                hlc = max(hlc, effect.hlc)
            effects.append(replace(effect, records=records, hlc=hlc))
        return self.write.write_effects(batch, effects)


def counted(
    write: Write,
    state: State,
    load: Callable[[ReadSet], WorkingSet],
    now_ms: int,
    records_max: int,
) -> CountedWrite:
    """Compute a write's effects on the snapshot that `load` reads, or raise Refused."""
    reads = read_set(state, [write], now_ms)
    batch = WriteBatch(
        state, load(reads), now_ms, 0, sorted(reads.incs), records_max, load, only_entries=True
    )
    return CountedWrite(write, write.count(batch), state, batch.loaded)


class CoalescedWrites(Write):
    """Single-entry requests for one board, counted in one pass.

    This keeps many small writes to a hot key cheap. Each is still accepted or rejected separately.
    """

    __slots__ = ()

    def apply_all(self, batch: WriteBatch) -> list[Answer]:
        """Apply the entries, and return one result for each."""
        (board_entries,) = self.by_board
        try:
            board = batch.state.catalog.writable(board_entries.board)
        except Refused as error:
            return [copy_of(error) for _ in board_entries.entries]
        effect = _count_or_skip(board, board_entries, batch, batch.writer(), batch.state.hlc)
        write_effect(batch, effect)
        notes = effect.notes
        answers: list[Answer] = [
            Written(([scores],), ({0: notes[i]} if i in notes else {},))
            for i, scores in enumerate(effect.scores)
        ]
        for index, refused in effect.refused:
            answers[index] = refusal([(0, refused)])
        return answers


def _count_or_skip(
    board: Board, board_entries: BoardEntries, batch: WriteBatch, writer: Writer, hlc: int
) -> Effect:
    """Count entries, and report those with `skip_closed` as skipped instead of rejected."""
    effect = count_entries(board, board_entries, batch, writer, hlc)
    if effect.refused:
        positions = {index: position for position, index in enumerate(board_entries.indexes)}
        refused, effect.refused = effect.refused, []
        for index, error in refused:
            if (
                error.code == "window_closed"
                and board_entries.entries[positions[index]].skip_closed
            ):
                effect.notes[positions[index]] = Note(skipped=True)
            else:
                effect.refused.append((index, error))
    return effect


def write_effect(batch: WriteBatch, effect: Effect) -> None:
    """Write one board's effect to the batch.

    Idempotency records must precede their counters in the log, or a peer could receive an increment
    without being able to detect it as a duplicate.
    """
    batch.write_key_records(effect.records)
    batch.write_counters(effect.counters)
    batch.write_all(effect.values)
    batch.implied |= effect.implied
    batch.totals.update(effect.totals)
    if effect.hlc != batch.state.hlc:
        batch.state = batch.state.updated(hlc=effect.hlc)


def coalesced(operations: Sequence[Operation]) -> list[Operation]:
    """Combine consecutive single-entry writes to the same board into `CoalescedWrites`."""
    steps: list[Operation] = []
    entries: list[Entry] = []  # the current run of entries for `board`
    board = ""

    def end_run() -> None:
        if entries:
            steps.append(CoalescedWrites((BoardEntries(board, [*entries], range(len(entries))),)))
            entries.clear()

    for operation in operations:
        if (
            isinstance(operation, Write)
            and not operation.partial
            and len(operation.by_board) == 1
            and len(operation.by_board[0].entries) == 1
            and operation.by_board[0].indexes[0] == 0  # otherwise it is part of a larger request
        ):
            board_entries = operation.by_board[0]
            if board_entries.board != board:
                end_run()
                board = board_entries.board
            entries.append(board_entries.entries[0])
        else:
            end_run()
            steps.append(operation)
    end_run()
    return steps
