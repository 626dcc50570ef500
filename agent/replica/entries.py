"""Writes of entries: read, count and coalesce them."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass

from msgspec.structs import replace

from agent.boards.catalog import Board
from agent.boards.rules.base import (
    Effect,
    Group,
    Note,
    ReadSet,
    Writer,
    errors_of,
    refusal,
)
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
    """Entries of one client request: at most one group a board.

    partial: entries that are refused are named, and the others are counted; else all or none are.
    token: the name of the caller's token, for the archive.
    """

    groups: tuple[Group, ...]
    partial: bool = False
    token: str | None = None

    from_client = is_entries = True

    @property
    def cost(self) -> int:
        """The number of entries."""
        return sum(len(group.entries) for group in self.groups)

    def reads(self, batch: WriteBatch) -> ReadSet:
        """What the boards' rules read for their entries."""
        writer, sets = batch.writer(), []
        for group in self.groups:
            board = batch.state.catalog.find(group.board)
            if board is not None and board.definition is not None:
                sets.append(entry_reads(board, group.entries, writer))
        reads = sets.pop() if sets else ReadSet()
        for other in sets:
            reads.add(other)
        return reads

    def apply(self, batch: WriteBatch) -> Answer:
        """Count the entries, and take over what they change."""
        return self.take(batch, self.count(batch))

    def count(self, batch: WriteBatch) -> list[Effect]:
        """Count the entries by their boards' rules, or refuse them; the batch does not change."""
        hlc = batch.state.hlc
        effects = []
        writer = batch.writer()
        for group in self.groups:
            board = batch.state.catalog.board(group.board)
            effect = _count_or_skip(board, group, batch, writer, hlc)
            if effect.refused and not self.partial:
                raise refusal(effect.refused)
            hlc = effect.hlc
            effects.append(effect)
            writer = replace(writer, records_left=writer.records_left - len(effect.records))
        return effects

    def take(self, batch: WriteBatch, effects: Sequence[Effect]) -> Written:
        """Take over what was counted."""
        for effect in effects:
            take_effect(batch, effect)
        return Written(
            tuple(effect.scores for effect in effects),
            tuple(effect.notes for effect in effects),
            errors_of([refused for effect in effects for refused in effect.refused]),
        )


@dataclass(frozen=True, slots=True)
class CountedWrite(Operation):
    """A large write that was counted beside the writer thread, over a state from before.

    It is taken over as it is where nothing that it has read has changed since (optimistic
    concurrency control); otherwise it is counted again.

    state, loaded: what it was counted over.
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
        """Whether it would be counted in the same way after these cells have `changed`."""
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
        timed = any(each.hlc != before.hlc and not each.records for each in self.effects)
        if timed and now.hlc != before.hlc:
            return False  # its values have times of the clock; in records these can be moved
        return not self.loaded.depends_on(changed)

    def reads(self, batch: WriteBatch) -> ReadSet:
        """Nothing more; each record gets a number of its own."""
        return ReadSet(keyed=self._records)

    def apply(self, batch: WriteBatch) -> Answer:
        """Take over what was counted, at the time of the clock."""
        batch.loaded.update(self.loaded)
        hlc = batch.state.hlc
        has_moved = hlc != self.state.hlc
        effects = []
        for effect in self.effects:
            records = effect.records
            if has_moved:
                records = {}
                for key, (_, at_ms, body) in effect.records.items():
                    hlc = hybrid_clock.tick(hlc, batch.now_ms)
                    records[key] = (hlc, at_ms, body)
            else:
                hlc = max(hlc, effect.hlc)
            effects.append(replace(effect, records=records, hlc=hlc))
        return self.write.take(batch, effects)


def counted(
    write: Write,
    state: State,
    load: Callable[[ReadSet], WorkingSet],
    now_ms: int,
    records_max: int,
) -> CountedWrite:
    """Count a write over a state, whose cells, totals and groups `load` reads; or refuse it."""
    reads = read_set(state, [write], now_ms)
    batch = WriteBatch(
        state, load(reads), now_ms, 0, sorted(reads.incs), records_max, load, only_entries=True
    )
    return CountedWrite(write, write.count(batch), state, batch.loaded)


class CoalescedWrites(Write):
    """Requests of one entry each for one board, counted in one pass as one group.

    A hot key hit by many small requests needs that. Each is still accepted or refused for itself.
    """

    __slots__ = ()

    def apply_all(self, batch: WriteBatch) -> list[Answer]:
        """Apply the entries; one answer for each."""
        (group,) = self.groups
        try:
            board = batch.state.catalog.board(group.board)
        except Refused as error:
            return [copy_of(error) for _ in group.entries]
        effect = _count_or_skip(board, group, batch, batch.writer(), batch.state.hlc)
        take_effect(batch, effect)
        notes = effect.notes
        answers: list[Answer] = [
            Written(([scores],), ({0: notes[i]} if i in notes else {},))
            for i, scores in enumerate(effect.scores)
        ]
        for index, refused in effect.refused:
            answers[index] = refusal([(0, refused)])
        return answers


def _count_or_skip(
    board: Board, group: Group, batch: WriteBatch, writer: Writer, hlc: int
) -> Effect:
    """Count entries, and report those with `skip_closed` as skipped instead of rejected."""
    effect = count_entries(board, group, batch, writer, hlc)
    if effect.refused:
        places = {index: place for place, index in enumerate(group.indexes)}
        refused, effect.refused = effect.refused, []
        for index, error in refused:
            if error.code == "window_closed" and group.entries[places[index]].skip_closed:
                effect.notes[places[index]] = Note(skipped=True)
            else:
                effect.refused.append((index, error))
    return effect


def take_effect(batch: WriteBatch, effect: Effect) -> None:
    """Write what a group of entries changed: its records first (rule O)."""
    batch.write_key_records(effect.records)
    batch.write_counters(effect.counters)
    batch.write_all(effect.values)
    batch.implied |= effect.implied
    batch.totals.update(effect.totals)
    if effect.hlc != batch.state.hlc:
        batch.state = batch.state.updated(hlc=effect.hlc)


def coalesced(operations: Sequence[Operation]) -> list[Operation]:
    """The operations with each run of single entries for one board as one `CoalescedWrites`."""
    steps: list[Operation] = []
    entries: list[Entry] = []  # the run so far, all of `board`
    board = ""

    def end_run() -> None:
        if entries:
            steps.append(CoalescedWrites((Group(board, [*entries], range(len(entries))),)))
            entries.clear()

    for operation in operations:
        if (
            isinstance(operation, Write)
            and not operation.partial
            and len(operation.groups) == 1
            and len(operation.groups[0].entries) == 1
            and operation.groups[0].indexes[0] == 0  # else it is one of a larger request
        ):
            group = operation.groups[0]
            if group.board != board:
                end_run()
                board = group.board
            entries.append(group.entries[0])
        else:
            end_run()
            steps.append(operation)
    end_run()
    return steps
