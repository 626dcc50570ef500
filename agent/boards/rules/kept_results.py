"""Kept results: stores each result under its key, so that one can be retracted.

The key is the slot, so a result counts once by itself, and the earliest acceptance of a key stands.
Keys are remembered as long as their windows are kept.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence

from agent.boards.rules.base import ExplainedCell, ScoringRule, Slots, Standing
from agent.boards.rules.counting import CountedBoard, Counting, Note, ReadSet, Writer, result_groups
from agent.crdt import body, hybrid_clock, result
from agent.crdt.cell import MemberKey, Row, Value
from agent.crdt.result import result_slot, retraction_slot
from agent.crdt.slot import Kind, name_of
from agent.crdt.total import NEVER_MS, ResultTotal, Total, more_cells, with_result
from agent.entry import Entry, check_in_path, given_time, key_bytes, name_bytes
from agent.errors import Conflict, Malformed
from agent.limits import DATA_BYTES_MAX


class KeptResults(ScoringRule):
    """What the rules of boards that keep their results have in common.

    letter: how the results of a board add up: see agent/crdt/result.py.
    best_of: as `result.Said.best_of`.
    """

    kinds = frozenset({Kind.RESULT, Kind.RETRACTION})
    many_cells = True
    unranked = "all of its results were retracted"
    letter: str
    best_of = 0

    def number(self, counting: Counting, entry: Entry) -> int:
        """The number that an entry's result holds.

        Raises:
            Malformed, OutOfRange: the entry does not go with its board.
        """
        raise NotImplementedError

    def check_total(self, number: int, total: Total | None, window: str) -> None:
        """Refuse a result that would take its member's total out of the board's range."""

    def supersedes(self, standing: Standing, score: int, at_ms: int) -> bool:  # noqa: ARG002
        """Whether a member's standing makes a result `superseded`; never where results add up."""
        return False

    def reads(self, board: CountedBoard, entries: Sequence[Entry], writer: Writer) -> ReadSet:
        """With `best_of`, also all results of each member."""
        reads = super().reads(board, entries, writer)
        for owner in reads.totals if self.best_of else ():
            reads.groups.update(result_groups(owner))
        return reads

    def slots(self, entry: Entry, writer: Writer) -> Sequence[bytes]:  # noqa: ARG002 -- one for all
        """The result of the entry's key, and its retraction."""
        key = (entry.key or "").encode(errors="replace")
        return result_slot(key), retraction_slot(key)

    def count_entry(self, counting: Counting, place: int, entry: Entry) -> dict[str, int]:
        """Keep the entry's result."""
        effect, member = counting.effect, name_bytes(entry.member)
        counting.check_member(member)
        score = self.number(counting, entry)
        if entry.key is None:
            raise Malformed("missing; this board stores results by key", field="key")
        key = key_bytes(entry.key)
        check_in_path(key, "key")
        if given_time(entry) is None:
            raise Malformed("missing; an entry with a `key` requires the event time", field="at")
        at_ms = counting.time_of(entry)
        data = body.pack(entry.data, "data", DATA_BYTES_MAX - 15 - len(self.letter))
        opened, closed, *_ = counting.routing.at(at_ms)
        routes = (*opened, *closed)
        known = [counting.value((s.space, member, result_slot(key))) for s in routes]
        stands = max((value for value in known if value is not None), default=None)
        if stands is None:
            counting.routes(place, at_ms)  # refuses what no window takes
            if self.settings.add_limits is not None:
                self.settings.add_limits.check(self.amount(score))
            for route in opened:
                owner = (route.space, member)
                gain = counting.results(owner).gain(score, self.best_of) if self.best_of else score
                self.check_total(gain, counting.total(owner), route.window)
            effect.hlc = hybrid_clock.tick(effect.hlc, counting.writer.now_ms)
            stands = result.of(effect.hlc, score, self.letter, at_ms, data)
        elif (stands[1], *result.unpack(stands)[1:]) == (score, at_ms, data):
            missing = (it for it, own in zip(closed, known[len(opened) :], strict=True) if not own)
            is_expired = counting.routing.marks.collects  # then it may have had the result
            late = tuple(it.window for it in missing if it.shown and not is_expired(it.space))
            effect.notes[place] = Note(late, hybrid_clock.ms_of(-stands[0]))
        else:
            raise Conflict(
                "key_conflict",
                f"idempotency key {entry.key!r} was already used with different parameters",
                field="key",
                hint="send the same result in every retry, or use a new key",
            )
        # Also in a window that did not have it yet: its definition came after the result. But not
        # where that came after its retraction, which does not know of the window.
        taken = [
            counting.value((s.space, member, retraction_slot(key))) is not None for s in routes
        ]
        for route, is_taken in zip(opened, taken, strict=False):
            if is_taken or not any(taken):
                keep = _keep_best if self.best_of else _keep
                keep(counting, (route.space, member), key, stands, retracted=is_taken)
        # Where no result stands there is no score, not even 0.
        scores = {}
        for route in routes:
            if route.shown and (standing := self.standing(counting.total((route.space, member)))):
                scores[route.window] = standing.score
                if route in opened and self.supersedes(standing, score, at_ms):
                    effect.note_superseded(place, route.window)
        return scores

    def standing(self, total: Total | None) -> Standing | None:
        """The standing of a member of whom at least one result stands."""
        if total is None or total.reached_ms == NEVER_MS:
            return None
        return super().standing(total)

    def pooled(self, buckets: Iterable[Slots]) -> list[tuple[bytes, Value]]:
        """The results of each bucket that are not taken back in it."""
        return [cell for bucket in buckets for cell in _standing(bucket)]

    def parts(self, rows: Iterable[Row]) -> list[ExplainedCell]:
        """Each result and each retraction; a result that was taken back adds nothing."""
        cells = [row for row in rows if row.slot[0] in self.kinds]
        retracted = {row.slot[1:] for row in cells if row.slot[0] == Kind.RETRACTION}
        best = None
        if self.best_of:
            best = ResultTotal((row.slot, row.value) for row in cells).best_slots()
        parts = []
        for row in cells:
            name = name_of(row.slot)
            if row.slot[0] == Kind.RETRACTION:
                parts.append(ExplainedCell("taking back", row.inc, None, row.minor, name))
                continue
            at_ms = result.unpack(row.value).at_ms
            if row.slot[1:] in retracted:
                parts.append(ExplainedCell("result, taken back", row.inc, None, at_ms, name))
            elif best is not None and row.slot not in best:
                parts.append(ExplainedCell("result, dropped", row.inc, None, at_ms, name))
            else:
                parts.append(ExplainedCell("result", row.inc, self.amount(row.minor), at_ms, name))
        return parts


def _standing(bucket: Slots) -> Slots:
    retracted = {slot[1:] for slot, _ in bucket if slot[0] == Kind.RETRACTION}
    return [cell for cell in bucket if cell[0][0] == Kind.RESULT and cell[0][1:] not in retracted]


def _keep_best(
    counting: Counting, owner: MemberKey, key: bytes, value: Value, *, retracted: bool
) -> None:
    """As `_keep`, on a `best_of` board."""
    cell = (*owner, result_slot(key))
    if counting.value(cell) is None:
        results = counting.results(owner)
        results.add(cell[2], value, retracted=retracted)
        total = results.total()
        assert total is not None
        counting.effect.values[cell], counting.effect.totals[owner] = value, total


def _keep(
    counting: Counting, owner: MemberKey, key: bytes, value: Value, *, retracted: bool
) -> None:
    """Write a result into a window that does not have it."""
    cell = (*owner, result_slot(key))
    if counting.value(cell) is None:
        total, effect = counting.total(owner), counting.effect
        effect.values[cell] = value
        effect.totals[owner] = (
            more_cells(total, 1) if retracted else with_result(total, value, new=True)
        )
