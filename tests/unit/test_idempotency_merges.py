"""Each key counts once, in whichever order the records of several regions merge."""

from __future__ import annotations

from itertools import permutations
from typing import Any

import pytest

from agent.boards.definition import Definition, check
from agent.boards.due_marks import DueMark
from agent.boards.windows.record_buckets import keys_series
from agent.boards.windows.series import KEYS, RECORD_BUCKET_MS
from agent.crdt import compensation
from agent.crdt.cell import Row
from agent.crdt.slot import Kind, key_in, slot_of_key
from agent.entry import Entry
from agent.limits import BODY_BYTES_MAX
from agent.replica.apply import apply
from agent.replica.board_changes import Define, Reset
from agent.replica.collection import DeleteCells
from agent.replica.exchange import Chunk
from agent.replica.operation import Written
from agent.replica.received import Import, Merge
from agent.store import committer
from tests.unit.core_agents import (
    DAILY,
    DAY_MS,
    INCS,
    NOW_MS,
    TODAY,
    CoreAgent,
    check_equal,
    keyed,
    meet,
    three,
    write,
)


def test_whoever_has_a_record_has_its_slots() -> None:
    a, b, c = three(DAILY)
    a.write("b", keyed("k1"), Entry("m", add=1), keyed("k2", add=-2))
    records = a.of_kind(Kind.RECORD)
    for agent, rows in ((b, records[:1]), (c, records[1:])):
        agent.take(*rows)
        agent.check()
    assert (b.score("b", "all"), c.score("b", TODAY)) == (5, -2)
    slots = [row for row in b.rows() if row.slot[0] == Kind.UP]
    assert [row[6:] for row in slots] == [records[0][6:]] * 2, "with the record's stamp"
    a_totals = dict(a.store._totals)
    meet(a, b, c)
    check_equal([a, b, c])
    assert a.store._totals == a_totals == b.store._totals == c.store._totals


def test_a_chunk_of_one_row_at_a_time_raises_no_alarm() -> None:
    a, b, c = three(DAILY)
    a.write("b", keyed("k1"), Entry("m", add=1), keyed("k2"))
    b.write("b", keyed("k1"), keyed("k3"))
    meet(a, b, c, rows_max=1)
    check_equal([a, b, c])
    assert c.score("b", "all") == 5 + 1 + 5 + 5


@pytest.mark.parametrize("order", list(permutations("abc")))
def test_one_key_in_three_regions_counts_once_in_every_order(order: tuple[str, ...]) -> None:
    agents = {agent.name: agent for agent in three(DAILY)}
    for late, agent in enumerate(agents.values()):
        agent.write("b", Entry("m", add=late), now_ms=NOW_MS + late)
        agent.one("b", keyed("k"), now_ms=NOW_MS + late)
    everyone = [agents[name] for name in order]
    meet(*everyone, rows_max=2)
    check_equal(everyone)
    for agent in everyone:
        assert (agent.score("b", "all"), agent.score("b", TODAY)) == (0 + 1 + 2 + 5, 8)
        compensations = {(row.slot, row.value[:2]) for row in agent.of_kind(Kind.COMPENSATION)}
        assert compensations == {
            (slot_of_key(Kind.COMPENSATION, b"k", INCS[name]), (5, 0)) for name in ("b", "c")
        }
        later = NOW_MS + 60_000
        assert agent.one("b", keyed("k"), now_ms=later)[1].counted_ms == NOW_MS, "the first stands"


def undated(at_ms, add=5):
    return Entry("m", add=add, at=at_ms, key="k", undated=True)


@pytest.mark.parametrize("order", list(permutations("abc")))
@pytest.mark.parametrize(("minutes", "total"), [((0, 31, 59), 5), ((0, 31, 95), 12)])
def test_undated_entries_within_the_retention_count_once(order, minutes, total):
    agents = {agent.name: agent for agent in three(DAILY)}
    for agent, minute, add in zip(agents.values(), minutes, (5, 6, 7), strict=True):
        then = NOW_MS + minute * 60_000
        agent.one("b", undated(then, add), now_ms=then)
    everyone = [agents[name] for name in order]
    meet(*everyone, rows_max=1, now_ms=then)
    check_equal(everyone)
    assert {(each.score("b", "all"), each.score("b", TODAY)) for each in everyone} == {(total,) * 2}


@pytest.mark.parametrize("order", list(permutations("abc")))
def test_an_undated_duplicate_of_two_uses_of_a_key_converges(order):
    agents = {agent.name: agent for agent in three(DAILY)}
    for name, minute in (("a", 0), ("b", 40), ("a", 80)):
        then = NOW_MS + minute * 60_000
        agents[name].one("b", undated(then), now_ms=then)
    everyone = [agents[name] for name in order]
    meet(*everyone, rows_max=1, now_ms=then)
    check_equal(everyone)
    assert agents["c"].score("b", "all") == 5, "each repeated the one before it within an hour"


@pytest.mark.parametrize("order", list(permutations("abc")))
def test_undated_duplicates_that_are_days_apart_count_once(order):
    agents = {agent.name: agent for agent in three(Definition(rule="sum", key_retention="7d"))}
    for agent, days in zip(agents.values(), (0, 3, 6), strict=True):
        then = NOW_MS + days * DAY_MS
        agent.one("b", undated(then), now_ms=then)
    everyone = [agents[name] for name in order]
    meet(*everyone, rows_max=1, now_ms=then)
    check_equal(everyone)
    assert [each.score("b", "all") for each in everyone] == [5] * 3


def test_a_key_that_is_used_again_counts_once_each_time() -> None:
    agents = three(DAILY)
    for day in range(3):
        then = NOW_MS + day * DAY_MS
        for agent in agents:
            agent.one("b", keyed("daily-bonus", at=then), now_ms=then)
        meet(*agents, now_ms=then)
        check_equal(agents)
        assert {agent.score("b", "all") for agent in agents} == {5 * (day + 1)}


def test_a_key_reused_during_one_partition_counts_once_per_use() -> None:
    agents = three(DAILY)
    for hour, amount in enumerate((7, -2, 3)):
        then = NOW_MS + hour * 4 * RECORD_BUCKET_MS
        for agent in agents:
            agent.one("b", keyed("k", amount, then), now_ms=then)
    meet(*agents, rows_max=1, now_ms=then)
    check_equal(agents)
    assert agents[0].score("b", "all") == 7 - 2 + 3


@pytest.mark.parametrize("uses", [*permutations([(1, 1), (100, 46), (-20, 76)])])
@pytest.mark.parametrize("rows_max", [1, 500])
def test_a_reused_key_counts_once_per_use_in_any_order_of_dates(uses, rows_max) -> None:
    agents = three(Definition(rule="sum", key_retention="2h"))
    for amount, minutes in uses:
        for agent in agents:
            agent.one("b", keyed("k", amount, NOW_MS - minutes * 60_000))
    meet(*agents, rows_max=rows_max)
    check_equal(agents)
    assert agents[0].score("b", "all") == 1 + 100 - 20


def reused_key() -> tuple[list[CoreAgent], list[list[Row]]]:
    """Four agents, of which two counted two uses of a key; and the records of each use."""
    agents = three(Definition(rule="sum"), names="abcd")
    for amount, minutes in ((1, 1), (100, 46)):
        for agent in agents[:2]:
            agent.one("b", keyed("k", amount, NOW_MS - minutes * 60_000))
    return agents, [*map(list, zip(*(a.of_kind(Kind.RECORD) for a in agents[:2]), strict=True))]


def test_compensations_for_different_uses_of_a_key_add_up_without_their_records() -> None:
    (_, _, c, d), (first, second) = reused_key()
    c.take(*first)
    d.take(*second)
    c.take(*d.of_kind(Kind.COMPENSATION), *d.of_kind(Kind.UP))
    c.check()
    assert c.score("b", "all") == 101


@pytest.mark.parametrize("old_first", [True, False])
def test_a_compensation_of_version_0_2_is_completed_and_not_repeated(old_first: bool) -> None:
    (a, b, c, _), (first, second) = reused_key()
    value = 1, 0, ((NOW_MS - 60_000) // RECORD_BUCKET_MS).to_bytes(4)  # only the newest bucket
    slot = slot_of_key(Kind.COMPENSATION, b"k", b.inc)
    old = Row(a.space("b", "all"), b"m", slot, *value, INCS["d"], 99)
    c.take(*([*first, old, *second] if old_first else [*first, *second, old]))
    assert c.score("b", "all") == 101
    (row,) = c.of_kind(Kind.COMPENSATION)
    assert row.value[:2] == (101, 0)


def test_a_compensation_stays_within_the_body_limit() -> None:
    value = compensation.of_duplicate(2_000_000, 3, 3)
    for n in range(1, 300):
        value = compensation.union(value, compensation.of_duplicate(2_000_000 + n, 3, 3 * n + 3))
    assert value[:2] == (900, 0)
    assert len(value[2]) <= BODY_BYTES_MAX
    for n in range(300):
        assert compensation.union(value, compensation.of_duplicate(2_000_000 + n, 3, 3)) is None


@pytest.mark.parametrize("third", [0, 2])
def test_uses_of_a_key_in_consecutive_buckets_do_not_cancel_each_other(third: int) -> None:
    agents = three(DAILY)
    entries = [keyed("k", 10**n, NOW_MS + n * RECORD_BUCKET_MS) for n in range(3)]
    for writer, entry in zip((0, 1, third), entries, strict=True):
        agents[writer].one("b", entry, now_ms=entry.at)
    meet(*agents, now_ms=entries[-1].at)
    check_equal(agents)
    for entry in entries:
        scores, note = agents[1].one("b", entry, now_ms=entries[-1].at)
        assert (scores["all"], note.counted_ms) == (111, entry.at)


@pytest.mark.parametrize("records_first", [True, False])
def test_a_compensation_of_version_0_1_is_not_subtracted_twice(records_first: bool) -> None:
    a, b, c = three(DAILY)
    a.one("b", keyed("k"))
    b.one("b", keyed("k"), now_ms=NOW_MS + 1)
    records = [*a.of_kind(Kind.RECORD), *b.of_kind(Kind.RECORD)]
    old = Row(a.space("b", "all"), b"m", b"V\0\1k" + b.inc.to_bytes(8), 5, 0, b"", INCS["d"], 1)
    c.take(*([*records, old] if records_first else [old, *records]))
    assert c.score("b", "all") == 5


def test_a_record_of_a_time_before_1970_stops_no_merge() -> None:
    a, b, c = three(DAILY)
    a.one("b", keyed("k"), now_ms=NOW_MS)
    b.one("b", keyed("k"), now_ms=NOW_MS + 1)
    (faulty,), (record,) = b.of_kind(Kind.RECORD), a.of_kind(Kind.RECORD)
    c.take(faulty._replace(minor=-1))
    c.take(record)
    assert c.score("b", "all") == 5


def test_other_content_elsewhere_conflicts_everywhere_and_the_first_stands() -> None:
    a, b = three(DAILY, names="ab")
    b.one("b", keyed("k", add=7), now_ms=NOW_MS)
    a.one("b", keyed("k", add=5), now_ms=NOW_MS + 1)
    meet(a, b)
    for agent in (a, b):
        assert agent.score("b", "all") == 7
        assert agent.refused("b", keyed("k", add=5)).code == "key_conflict"
        assert agent.one("b", keyed("k", add=7))[1].counted_ms == NOW_MS


def test_a_negative_entry_is_voided_upwards() -> None:
    a, b = three(DAILY, names="ab")
    for agent in (a, b):
        agent.one("b", keyed("k", add=-4))
    meet(a, b)
    assert a.score("b", "all") == b.score("b", TODAY) == -4
    assert {row.value[:2] for row in a.of_kind(Kind.COMPENSATION)} == {(0, 4)}


def test_different_windows_count_once_in_each_that_anybody_knew() -> None:
    a, b = three(Definition(rule="sum"), names="ab")
    b.define("b", DAILY)  # of which `a` has not heard
    then = NOW_MS + DAY_MS
    a.one("b", keyed("k", at=then), now_ms=then)
    b.one("b", keyed("k", at=then), now_ms=then + 1)
    meet(a, b, now_ms=then)
    check_equal([a, b])
    # a's is the first in `all`; b's alone has an effect in the day.
    for agent in (a, b):
        assert (agent.score("b", "all"), agent.score("b", "day:2026-12-01")) == (5, 5)
    (compensation,) = a.of_kind(Kind.COMPENSATION)
    assert (compensation.space, compensation.slot) == (
        a.space("b", "all"),
        slot_of_key(Kind.COMPENSATION, b"k", INCS["b"]),
    )


def test_a_key_counted_before_and_after_a_reset_counts_once_in_each_generation() -> None:
    a, b = three(DAILY, names="ab")
    a.one("b", keyed("k"))
    b.must(Reset("b", None))
    b.one("b", keyed("k"))
    meet(a, b)
    check_equal([a, b])
    assert not a.of_kind(Kind.COMPENSATION)
    assert a.score("b", "all") == 5
    assert a.one("b", keyed("k"))[1].counted_ms == NOW_MS, "and is remembered over the reset"


def test_a_key_at_a_peer_is_known_in_the_same_batch_as_its_chunk() -> None:
    a, b = three(DAILY, names="ab")
    b.one("b", keyed("k"))
    rows = tuple(row for row in b.rows() if row.slot[:1] in b"F+")
    chunk = Merge("b", Chunk(b.state.log, 0, 99, False, rows, {}), None)
    _, retried = a.must(chunk, write("b", keyed("k")))
    assert isinstance(retried, Written)
    assert retried.notes[0][0].counted_ms == NOW_MS
    other, _ = three(DAILY, names="ab")
    other.must(write("b", keyed("k")), chunk)
    assert other.score("b", "all") == 5
    other.check()
    assert len(other.of_kind(Kind.COMPENSATION)) == 2


def test_a_batch_in_which_keys_meet_is_applied_once(monkeypatch: pytest.MonkeyPatch) -> None:
    """Each compensation that is found missing later would apply the whole batch once more."""
    agents = three(DAILY)
    keys = [keyed(f"k{number}") for number in range(9)]
    chunks = []
    for agent, mine in zip(agents[1:], (keys[:6], keys[3:]), strict=True):
        agent.write("b", *mine)
        rows = tuple(row for row in agent.rows() if row.slot[:1] in b"F+")
        chunks.append(Merge(agent.name, Chunk(agent.state.log, 0, 99, False, rows, {}), None))
    applied = []

    def counted(*args: Any) -> Any:
        applied.append(args)
        return apply(*args)

    monkeypatch.setattr(committer, "apply", counted)
    agents[0].must(write("b", *keys[::2]), *chunks)
    assert len(applied) == 1
    assert agents[0].score("b", "all") == 9 * 5
    agents[0].check()


def test_compensations_come_from_whoever_sees_both_and_are_equal() -> None:
    a, b, c = three(DAILY)
    a.one("b", keyed("k"), now_ms=NOW_MS)
    b.one("b", keyed("k"), now_ms=NOW_MS + 1)
    c.pull(a)
    c.pull(b)
    assert c.score("b", "all") == 5
    assert {row.inc for row in c.of_kind(Kind.COMPENSATION)} == {c.inc}
    b.pull(a)  # a second agent sees both, and has not heard of the compensation
    meet(a, b, c)
    check_equal([a, b, c])
    assert a.score("b", "all") == 5


def test_imported_records_come_before_their_slots_with_stamps_of_their_own() -> None:
    a, b, c = three(DAILY)
    lost = CoreAgent("d")
    lost.pull(a)
    lost.one("b", keyed("k"))
    lost.one("b", keyed("k2"), now_ms=NOW_MS + 1)
    lost.write("b", Entry("m", add=4))
    a.one("b", keyed("k"), now_ms=NOW_MS + 2)
    a.must(Import(tuple(lost.rows())))
    a.check()
    assert a.score("b", "all") == a.score("b", TODAY) == 5 + 5 + 4
    meet(a, b, c, rows_max=1)
    check_equal([a, b, c])
    records = [row for row in b.of_kind(Kind.RECORD) if key_in(row.slot)[1] == lost.inc]
    assert [row.inc for row in records] == [a.inc] * 2
    assert len({row.seq for row in records}) == 2


# --- after collection -----------------------------------------------------------------------------


def collected(agent: CoreAgent, at_ms: int = NOW_MS) -> None:
    """The bucket of a time is collected, and its records are dropped."""
    bucket = KEYS.at(at_ms)
    assert bucket is not None
    agent.set_marks(DueMark(Kind.COLLECTED, keys_series("b", 0), bucket))
    agent.must(DeleteCells(tuple(row.key for row in agent.of_kind(Kind.RECORD))))
    assert agent.state.records == 0


def test_a_late_record_counts_and_is_not_kept() -> None:
    a, b = three(DAILY, names="ab")
    b.one("b", keyed("k"))
    collected(a)
    a.pull(b)
    assert a.commits[-1].alarms.late_facts == 1
    assert (a.score("b", "all"), a.state.records, a.of_kind(Kind.RECORD)) == (5, 0, [])
    a.check()
    before = a.cells()
    a.take(*b.of_kind(Kind.RECORD))
    assert (a.commits[-1].alarms.late_facts, a.cells()) == (0, before), "once"


def test_importing_a_file_whose_keys_are_forgotten_raises_the_alarm() -> None:
    a, _ = three(DAILY, names="ab")
    lost = CoreAgent("d")
    lost.pull(a)
    lost.one("b", keyed("k"))
    a.one("b", keyed("k"), now_ms=NOW_MS + 1)  # the client's retry
    collected(a)
    a.must(Import(tuple(lost.rows())))
    assert a.score("b", "all") == 10, "the retry counts again: its key is forgotten"
    assert a.commits[-1].alarms.late_facts == 1


def test_a_late_record_alone_brings_its_slots() -> None:
    a, b = three(DAILY, names="ab")
    b.one("b", keyed("k"))
    collected(a)
    (row,) = b.of_kind(Kind.RECORD)
    assert a.take(row).changed == 1
    assert a.score("b", TODAY) == 5
    a.check()


def test_compensations_outlive_the_records() -> None:
    a, b = three(DAILY, names="ab")
    for agent in (a, b):
        agent.one("b", keyed("k"))
    meet(a, b)
    for agent in (a, b):
        collected(agent)
        agent.check()
        assert agent.score("b", "all") == 5


def test_a_collected_window_takes_neither_slots_nor_compensations() -> None:
    a, b = three(DAILY, names="ab")
    for agent in (a, b):
        agent.one("b", keyed("k"))
    day = a.window("b", "day")
    series = next(c.marks for c in a.board("b").counted if c.series.name == "day")
    a.set_marks(DueMark(Kind.COLLECTED, series, day))
    gone = [row.key for row in a.rows() if row.space == a.space("b", TODAY)]
    assert gone
    a.drop(*gone)
    a.pull(b)
    assert not [row for row in a.rows() if row.space == a.space("b", TODAY)]
    assert (a.score("b", "all"), a.score("b", TODAY)) == (5, None)
    a.check()


def test_a_board_that_is_not_defined_here_yet_keeps_records_and_slots() -> None:
    (a,) = three(DAILY, names="a")
    a.one("b", keyed("k"))
    b = CoreAgent("b")
    b.take(*a.of_kind(Kind.RECORD))
    space = a.space("b", "all")
    assert b.store._totals[space, b"m"].score == 5
    b.must(Define("b", check(DAILY)))
    assert b.one("b", keyed("k"))[1].counted_ms == NOW_MS


BOUNDARY_MS = (NOW_MS // RECORD_BUCKET_MS + 1) * RECORD_BUCKET_MS


@pytest.mark.parametrize("order", [*permutations(range(3))])
@pytest.mark.parametrize(
    ("writes", "total"),  # (agent, amount, seconds after a bucket boundary)
    [
        ([(0, 5, -1), (1, 5, 1)], 5),
        ([(0, 5, 1), (1, 5, -1)], 5),
        ([(0, 5, -1), (1, 5, 449)], 5),
        ([(0, 5, -1), (1, 5, 1), (2, 5, 2)], 5),
        ([(0, 5, 1), (1, 5, -2), (2, 5, -1)], 5),
        ([(0, 5, -1), (1, 5, 449), (0, 5, 900)], 10),
        ([(0, 5, -1), (1, 5, 450), (0, 5, 900)], 10),
        ([(0, 1, -1), (1, 10, 899), (0, 100, 900)], 111),
    ],
)
def test_a_retry_dated_across_a_bucket_boundary_counts_once(writes, total, order) -> None:
    agents, now_ms = three(DAILY), BOUNDARY_MS + RECORD_BUCKET_MS
    for writer, amount, offset_s in writes:
        now_ms += 1
        agents[writer].one("b", keyed("k", amount, BOUNDARY_MS + 1_000 * offset_s), now_ms=now_ms)
    meet(*(agents[n] for n in order), rows_max=1, now_ms=now_ms)
    check_equal(agents)
    assert agents[0].score("b", "all") == total
