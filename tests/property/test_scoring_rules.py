"""A group of entries has the same effect as applying them one by one, or is rejected whole."""

from __future__ import annotations

from dataclasses import dataclass, field, replace
from typing import Any

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.boards.catalog import Board, Catalog
from agent.boards.definition import Definition, ScoreRange, to_body
from agent.boards.rules.base import count_each
from agent.boards.rules.counting import BoardEntries, Effect, ReadSet, Writer
from agent.boards.rules.rejections import refusal
from agent.boards.windows.retention_marks import RetentionMarks
from agent.boards.windows.spec import WindowSpec
from agent.crdt import hybrid_clock
from agent.crdt.cell import Key, MemberKey, Row, SlotGroup, Value
from agent.crdt.own_counter import (
    CHANGED,
    CounterChanges,
    own_counter,
    slot_part,
    total_part,
)
from agent.crdt.slot import Kind, slot_of_one, slot_of_replica
from agent.crdt.space import BOARDS_SPACE
from agent.crdt.total import Total, contribution, total_of
from agent.entry import Entry
from agent.errors import Refused
from agent.limits import BATCH_ERRORS_SHOWN_MAX, COUNTER_SLOT_MAX, SCORE_MAX

INC, NOW_MS = 5, 1_800_000_000_000
DEFINITIONS = {
    "sum": Definition(rule="sum", score=ScoreRange(-12, 12)),
    "grow_only": Definition(rule="sum", grow_only=True, score=ScoreRange(0, 12)),
    "best high": Definition(rule="best", score=ScoreRange(-12, 12)),
    "best low": Definition(rule="best", order="low", score=ScoreRange(-12, 12)),
    "latest": Definition(rule="latest", score=ScoreRange(-12, 12)),
}

WINDOWS = (WindowSpec("all"), WindowSpec("day", zone="Asia/Tokyo"), WindowSpec("last:2h"))
BATCH_DEFINITIONS = DEFINITIONS | {
    "sum in windows": Definition(rule="sum", score=ScoreRange(-12, 12), windows=WINDOWS),
    "best in windows": Definition(rule="best", score=ScoreRange(-12, 12), windows=WINDOWS),
    "distinct": Definition(rule="distinct", windows=WINDOWS),
    "unique": Definition(rule="unique", windows=WINDOWS),
    "mean in windows": Definition(
        rule="mean", min_entries=2, score=ScoreRange(-3_000, 12_000), windows=WINDOWS
    ),
    "mean of results": Definition(rule="mean", results="keep", windows=WINDOWS[1:]),
    "sum of results": Definition(
        rule="sum", results="keep", score=ScoreRange(-12, 12), windows=WINDOWS[1:]
    ),
    "best of results": Definition(
        rule="best", results="keep", score=ScoreRange(-12, 12), windows=WINDOWS[1:]
    ),
}


def board_of(definition: Definition) -> Board:
    row = Row(BOARDS_SPACE, b"b", b"Deu", 1, 1, to_body(definition, {}), 1, 1)
    return Catalog().with_rows([row]).board("b")


@dataclass
class Cells:
    """An agent's cells. Reading one that the rule's `reads` did not declare fails the test."""

    values: dict[Key, Value] = field(default_factory=dict)
    totals: dict[MemberKey, Total] = field(default_factory=dict)
    hlc: int = 0
    erased_names: frozenset[bytes] = frozenset()
    loaded: ReadSet = field(default_factory=ReadSet)

    def value(self, key: Key) -> Value | None:
        assert key in self.loaded.cells, key
        return self.values.get(key)

    def total(self, key: MemberKey) -> Total | None:
        assert key in self.loaded.totals, key
        return self.totals.get(key)

    def rows_of(self, group: SlotGroup) -> list[Row]:
        raise AssertionError(f"no rule reads a whole group to count an entry: {group}")

    def counters(self, column):
        space, slot = column
        return {
            name: own_counter(self.totals.get((space, name)), self.values.get((space, name, slot)))
            for name in self.loaded.counters[column]
        }

    def key_records(self, buckets, key):
        assert key in self.loaded.keys[buckets]
        return [
            Row(*cell, *value, INC, 1)
            for cell, value in self.values.items()
            if cell[0] in buckets and (cell[1], cell[2][:-8]) == key
        ]

    def erased(self, name: bytes, scope: str = "") -> bool:  # noqa: ARG002
        return name in self.erased_names

    def apply(self, board: Board, entries: list[Entry], now_ms: int = NOW_MS) -> Effect:
        group = BoardEntries("b", entries, range(len(entries)))
        writer = Writer(
            agent="eu",
            inc=INC,
            now_ms=now_ms,
            marks=RetentionMarks(),
            incs=[INC, 99],
            records_left=1_000,
            records_max=1_000,
        )
        assert board.definition is not None
        rule = board.definition.scoring
        self.loaded = rule.reads(board, entries, writer)
        effect = count_each(rule, board, group, self, writer, self.hlc)
        if effect.refused:
            raise refusal(effect.refused)
        self.values |= effect.records | effect.values
        self.totals |= effect.totals
        for key, counter in CounterChanges(effect.counters).cells():
            self.totals[key[:2]] = total_part(counter)
            if counter[6] >= CHANGED:
                self.values[key] = slot_part(counter)
        self.hlc = effect.hlc
        return effect


NUMBERS = st.one_of(st.integers(-6, 6), st.sampled_from([0, 2.0, -3.0]))
ATS = st.one_of(st.none(), st.integers(NOW_MS - 9, NOW_MS + 9), st.just(NOW_MS + 50_000))


# Each key has a fixed time, as in retries; the last key is in the next bucket.
KEYS = {"k1": NOW_MS - 5, "k2": NOW_MS - 7_200_000 // 3, "k3": NOW_MS + 50_000}


ADDITIVE_RULES = ("sum", "mean")


@st.composite
def entries_for(draw: st.DrawFn, definition: Definition) -> list[Entry]:
    rule, entries = definition.rule, []
    for _ in range(draw(st.integers(0, 8))):
        member, number, at = draw(st.sampled_from("abc")), draw(NUMBERS), draw(ATS)
        key = None
        if definition.results or (rule in ADDITIVE_RULES and draw(st.booleans())):
            key = draw(st.sampled_from(list(KEYS)))
            at, number = KEYS[key], draw(st.sampled_from([1, 1, 5, 0, -2]))
        if rule in ("distinct", "unique"):
            present = draw(st.sampled_from([None, True, False])) if rule == "distinct" else None
            actor = draw(st.sampled_from("xyz"))
            entries.append(Entry(member, actor=actor, present=present, at=at))
        elif rule in ADDITIVE_RULES:
            entries.append(Entry(member, add=number, at=at, key=key))
        else:
            data = draw(st.sampled_from([None, "x", {"y": 1}]))
            entries.append(Entry(member, score=number, at=at, data=data, key=key))
    return entries


@pytest.mark.parametrize("name", BATCH_DEFINITIONS)
@settings(max_examples=50)
@given(data=st.data())
def test_a_group_equals_its_entries_one_by_one(name: str, data: st.DataObject) -> None:
    board = board_of(BATCH_DEFINITIONS[name])
    definition = board.definition
    assert definition is not None
    spaces = [counted.space_of(w) for counted in board.counted if (w := counted.series.at(NOW_MS))]
    batched, singly = Cells(), Cells()
    # Another agent's slots, so that totals are not this agent's alone.
    by_slots = definition.rule == "sum" and not definition.results
    for cells in (batched, singly) if by_slots else ():
        for space in spaces:
            value = (3, NOW_MS + 2, b"")
            cells.values[space, b"a", slot_of_replica(Kind.UP, 99)] = value
            cells.totals[space, b"a"] = contribution(Kind.UP, value)
    for entries in data.draw(st.lists(entries_for(definition), min_size=1, max_size=4)):
        before = (dict(batched.values), dict(batched.totals), batched.hlc)
        singly_before = (dict(singly.values), dict(singly.totals), singly.hlc)
        scores, rejections = [], []
        for index, entry in enumerate(entries):
            try:
                scores += singly.apply(board, [entry]).scores
            except Refused as error:
                rejections.append((index, error.code))
        if not rejections:
            assert batched.apply(board, entries).scores == scores
        else:
            with pytest.raises(Refused) as caught:
                batched.apply(board, entries)
            assert [(e.index, e.code) for e in caught.value.errors] == rejections
            assert caught.value.detail.startswith(f"entries[{rejections[0][0]}].")
            assert (batched.values, batched.totals, batched.hlc) == before, "rejection is atomic"
            singly.values, singly.totals, singly.hlc = singly_before
        assert batched == replace(singly, loaded=batched.loaded)
        check_totals(board, batched)


def check_totals(board: Board, cells: Cells) -> None:
    """Assert that the stored totals equal a recount of the slots."""
    assert board.definition is not None
    for (space, member), total in cells.totals.items():
        slots = [(k[2], v) for k, v in cells.values.items() if k[:2] == (space, member)]
        assert total == total_of(slots)
        rule = board.definition.scoring
        standing = rule.standing_of(slots)
        assert standing == rule.standing(total)
        if rule.plain_total:
            assert standing is not None
            assert standing[:2] == total[:2]


@pytest.mark.parametrize(
    ("name", "entry", "code", "word"),
    [
        ("sum", Entry("a"), "malformed", "add"),
        ("sum", Entry("a", score=1), "malformed", "score"),
        ("sum", Entry("a", add=1, data="x"), "malformed", "data"),
        ("sum", Entry("a", add=1, key="k"), "malformed", "at"),
        ("sum", Entry("a", add=1, key="", at=NOW_MS), "malformed", "key"),
        ("sum", Entry("a", add=1, key="k" * 129, at=NOW_MS), "malformed", "key"),
        ("sum", Entry("a", add=1, key="k" * 70_000, at=NOW_MS), "malformed", "key"),
        ("sum", Entry("a", add=1, key="k", at=NOW_MS - 3_600_000), "key_expired", "for 1h"),
        ("sum", Entry("a", add=1, key="k", at=-5), "key_expired", "for 1h"),
        ("sum", Entry("a", add=1, actor="x"), "malformed", "actor"),
        ("sum", Entry("a", add=1, present=True), "malformed", "present"),
        ("best high", Entry("a", score=1, actor="x"), "malformed", "actor"),
        ("sum", Entry("a", add=1.5), "malformed", "add"),
        ("sum", Entry("a", add=float("nan")), "malformed", "add"),
        ("sum", Entry("a", add=13), "out_of_range", "13"),
        ("sum", Entry("a", add=-13), "out_of_range", "-13"),
        ("sum", Entry("a", add=2**53), "out_of_range", str(SCORE_MAX)),
        ("sum", Entry("a", add=1, at=NOW_MS + 60_001), "out_of_range", "1m ahead"),
        ("sum", Entry("a", add=1, at="soon"), "malformed", "at"),
        ("sum", Entry("", add=1), "malformed", "member"),
        ("sum", Entry("a\0", add=1), "malformed", "member"),
        ("sum", Entry("\ud800", add=1), "malformed", "member"),
        ("grow_only", Entry("a", add=-1), "grow_only", "add"),
        ("grow_only", Entry("ok", add=-1), "grow_only", "add"),
        ("best high", Entry("a"), "malformed", "score"),
        ("best high", Entry("a", add=1), "malformed", "add"),
        ("best high", Entry("a", score=13), "out_of_range", "12"),
        ("best high", Entry("a", score=1, data={"x": "y" * 1024}), "too_large", "data"),
        ("best high", Entry("a", score=1, data=[float("inf")]), "malformed", "data"),
        ("best high", Entry("a", score=1, key=""), "malformed", "key"),
        ("best high", Entry("a", score=1, key="k" * 129), "malformed", "key"),
        ("latest", Entry("a", score=1, at=NOW_MS + 60_001), "out_of_range", "1m ahead"),
        ("latest", Entry("a", score=0.5), "malformed", "score"),
    ],
)
def test_invalid_entry_is_reported_with_code_and_index(
    name: str, entry: Entry, code: str, word: str
) -> None:
    board, cells = board_of(DEFINITIONS[name]), Cells()
    valid = Entry("ok", add=1) if name in ("sum", "grow_only") else Entry("ok", score=1)
    with pytest.raises(Refused) as caught:
        cells.apply(board, [valid, entry, valid])
    (error,) = caught.value.errors
    assert (error.index, error.code, caught.value.code) == (1, code, code)
    assert word in error.detail
    assert caught.value.definite
    assert (cells.values, cells.totals, cells.hlc) == ({}, {}, 0)


def test_errors_of_a_batch_are_bounded() -> None:
    board, cells = board_of(DEFINITIONS["sum"]), Cells()
    with pytest.raises(Refused) as caught:
        cells.apply(board, [Entry("a", add=99)] * 50)
    assert len(caught.value.errors) == BATCH_ERRORS_SHOWN_MAX
    assert "49 more" in caught.value.detail


@pytest.mark.parametrize("name", ["best high", "latest"])
def test_keys_on_registers_are_accepted_and_not_remembered(name: str) -> None:
    board, cells = board_of(DEFINITIONS[name]), Cells()
    cells.apply(board, [Entry("a", score=1, key="k" * 128)] * 2)
    assert len(cells.values) == 1


def test_total_merged_out_of_range_can_move_back_toward_the_range() -> None:
    board, cells = board_of(DEFINITIONS["sum"]), Cells()
    cells.totals[board.space, b"a"] = Total(20, NOW_MS, rose=True, slots=1)
    with pytest.raises(Refused):
        cells.apply(board, [Entry("a", add=1)])
    assert cells.apply(board, [Entry("a", add=-2)]).scores == [{"all": 18}]


def test_slot_overflow_is_rejected_and_identifies_the_entry() -> None:
    board, cells = board_of(Definition(rule="sum", ties="member")), Cells()
    up = (board.space, b"a", slot_of_replica(Kind.UP, INC))
    cells.values[up] = (COUNTER_SLOT_MAX - 1, NOW_MS, b"")
    with pytest.raises(Refused, match="through this agent would exceed") as caught:
        cells.apply(board, [Entry("b", add=1), Entry("a", add=2)])
    assert [error.index for error in caught.value.errors] == [1]
    assert cells.values == {up: (COUNTER_SLOT_MAX - 1, NOW_MS, b"")}


def test_adding_zero_creates_the_member() -> None:
    board, cells = board_of(DEFINITIONS["sum"]), Cells()
    assert cells.apply(board, [Entry("a", add=0, at=NOW_MS - 5)]).scores == [{"all": 0}]
    assert cells.totals[board.space, b"a"] == Total(0, NOW_MS - 5, rose=False, slots=1)
    assert cells.apply(board, [Entry("a", add=0)]).values == {}


LATEST_SLOT = slot_of_one(Kind.LATEST)


@pytest.mark.parametrize("ahead_ms", [1, 59_000, 10**9])
def test_a_write_without_at_wins_over_a_stamp_from_the_future_that_it_has_seen(
    ahead_ms: int,
) -> None:
    board, cells = board_of(DEFINITIONS["latest"]), Cells()
    key = (board.space, b"a", LATEST_SLOT)
    future = hybrid_clock.of_ms(NOW_MS + ahead_ms)
    cells.values[key] = (future, 9, b"")
    assert cells.apply(board, [Entry("a", score=1)]).scores == [{"all": 1}]
    assert cells.values[key] == (future + 1, 1, b"")
    assert hybrid_clock.ms_of(cells.hlc) == NOW_MS, "a future stamp must not advance the clock"
    cells.apply(board, [Entry("b", score=1)])
    assert hybrid_clock.ms_of(cells.values[board.space, b"b", LATEST_SLOT][0]) == NOW_MS


def test_explicit_at_has_counter_zero_and_does_not_advance_the_clock() -> None:
    board, cells = board_of(DEFINITIONS["latest"]), Cells()
    cells.apply(board, [Entry("a", score=1, at=NOW_MS + 50_000)])
    assert cells.values[board.space, b"a", LATEST_SLOT][0] == (NOW_MS + 50_000) << 16
    assert cells.hlc == 0
    older: list[Any] = cells.apply(board, [Entry("a", score=5, at=NOW_MS)]).scores
    assert older == [{"all": 1}], "an older time does not win"
