"""Every agent stores and forwards values that no correct agent writes, and counts none."""

from __future__ import annotations

from typing import Any

import pytest

from agent.boards.definition import Definition
from agent.boards.erasures import tombstone_cell
from agent.boards.possible import ASIDE, BOUNDS, Aside, aside_in, is_possible, set_aside
from agent.boards.windows.series import KEYS
from agent.crdt import idempotency_record
from agent.crdt.cell import Row
from agent.crdt.hybrid_clock import of_ms
from agent.crdt.idempotency_record import Effect, IdempotencyRecord
from agent.crdt.slot import Kind, slot_of_key, slot_of_replica
from agent.crdt.space import BOARDS_SPACE, MARKS_SPACE, NO_SHAPE, Space, encode_space
from agent.entry import Entry
from agent.errors import Conflict
from agent.limits import (
    COUNTER_SLOT_MAX,
    GENERATION_MAX,
    INCARNATIONS_MAX,
    INT64_MAX,
    SCORE_MAX,
    TIME_MS_MIN,
)
from agent.replica.apply import apply, read_set
from agent.replica.board_changes import Reset
from agent.replica.exchange import Boot, Chunk, Cursor, Sender, is_beyond_head
from agent.replica.membership import agent_key, pack_agent
from agent.replica.moderation import Dismiss
from agent.replica.received import Merge
from agent.replica.ring_changes import Announce
from agent.replica.state import ASIDE_KEPT_MAX
from tests.unit.core_agents import DAILY, NOW_MS, TODAY, CoreAgent, check_equal, meet, three, write

SPACE = encode_space(Space("b", 0, NO_SHAPE, "all"))
SERIES = encode_space(Space("b", 0, NO_SHAPE, "day"))
SUM = Definition(rule="sum")
YEAR_4199_MS = 2**46


def row(kind: Kind, major: int, minor: int = 0, body: bytes = b"", space: bytes = SPACE) -> Row:
    """A row of a kind, in the slot of an incarnation that nobody knows."""
    return Row(space, b"m", bytes([kind]) + (9).to_bytes(8), major, minor, body, 9, 1)


def counted(agent: CoreAgent, amount: int, inc: int = 9, member: bytes = b"m") -> Row:
    """What an incarnation has counted for a member of board `b`."""
    slot = slot_of_replica(Kind.UP, inc)
    return Row(agent.space("b", "all"), member, slot, amount, NOW_MS, b"", inc, 1)


def aside(agent: CoreAgent) -> list[Aside]:
    """What an agent has set aside."""
    return [its for each in agent.rows() if (its := aside_in(each)) is not None]


@pytest.mark.parametrize("kind", sorted(BOUNDS))
def test_the_greatest_number_of_a_cell_is_possible_in_no_kind(kind: Kind) -> None:
    least, greatest = BOUNDS[kind][0]
    assert least >= -(2**63)
    assert greatest < INT64_MAX - 2**32, "one more always fits"
    assert not is_possible(row(kind, INT64_MAX))
    assert not is_possible(row(kind, greatest + 1))


def test_what_correct_agents_write_at_the_most_is_possible() -> None:
    assert is_possible(row(Kind.UP, COUNTER_SLOT_MAX, NOW_MS))
    assert is_possible(row(Kind.BEST, -SCORE_MAX, -NOW_MS))
    assert is_possible(row(Kind.LATEST, of_ms(NOW_MS) + 65_535, SCORE_MAX))
    assert is_possible(row(Kind.FLAG, 1, INT64_MAX)), "a ban for ever"
    assert is_possible(row(Kind.SKETCH, TIME_MS_MIN // 60_000, 5)), "a fading count of the year 1"
    assert is_possible(row(Kind.RESULT, -of_ms(NOW_MS), -SCORE_MAX))
    assert is_possible(Row(b"\xff", b"", b"?", INT64_MAX, INT64_MAX, b"", 1, 1)), "an unknown kind"


@pytest.mark.parametrize(
    ("window", "possible"),
    [
        (b"day:2026-11-30", True),
        (b"day:4199-11-30", False),
        (b"hour:2026-11-30T13", False),  # of another series
        (b"zzz", False),  # after all windows of every series
        (b"\xff", False),
    ],
)
def test_marks_of_windows_that_nobody_can_have_seen_end(window: bytes, possible: bool) -> None:
    for kind in (Kind.CLOSE, Kind.ACK, Kind.COLLECTED):
        mark = row(kind, NOW_MS, body=window, space=MARKS_SPACE)._replace(member=SERIES)
        assert is_possible(mark) == possible
        assert not is_possible(mark._replace(major=YEAR_4199_MS))


def test_marks_of_keys_that_nobody_can_have_counted() -> None:
    series = encode_space(Space("b", 0, NO_SHAPE, "keys"))
    now = KEYS.at(NOW_MS)
    assert now is not None
    for window, possible in ((now.id, True), ("keys:2092000000", False), ("keys:9", False)):
        mark = row(Kind.COLLECTED, NOW_MS, body=window.encode(), space=MARKS_SPACE)
        assert is_possible(mark._replace(member=series)) == possible


def test_an_impossible_value_is_sent_on_counted_nowhere_and_leaves_the_right_one() -> None:
    a, b, c = three(SUM)
    a.write("b", Entry("m", add=5))
    meet(a, b, c)
    wrong = counted(a, INT64_MAX, a.inc)._replace(seq=2)
    assert b.take(wrong).changed == 1
    assert b.take(wrong).changed == 0, "once"
    meet(a, b, c)
    check_equal([a, b, c])
    for agent in (a, b, c):
        agent.check()
        assert agent.score("b", "all") == 5
        assert aside(agent) == [Aside("z", wrong._replace(seq=0))]
        assert list(agent.state.aside.values()) == aside(agent)
    a.write("b", Entry("m", add=1))
    assert b.changed(Dismiss(tuple(b.state.aside)))
    meet(a, b, c)
    assert c.score("b", "all") == 6
    assert not a.state.aside, "one operator is enough"
    assert not b.changed(Dismiss(tuple(each[:3] for each in b.rows())))
    assert b.take(wrong).changed == 0
    assert a.inc == a.state.inc, "and nobody takes it for a word on who it is"


def test_a_thousand_impossible_values_at_once_cost_no_more_than_others(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    a, b = three(SUM, names="ab")
    applied: list[int] = []

    def counting(*arguments: Any) -> Any:
        applied.append(1)
        return apply(*arguments)

    monkeypatch.setattr("agent.store.committer.apply", counting)
    wrong = [counted(a, INT64_MAX, member=b"%d" % number) for number in range(1_100)]
    assert b.take(*wrong).changed == len(wrong)
    assert len(applied) == 1, "what they need was loaded before"
    assert len(aside(b)) == len(wrong)
    assert len(b.state.aside) == ASIDE_KEPT_MAX
    assert b.changed(Dismiss(tuple(b.state.aside)))
    assert not b.state.aside


def test_an_aside_row_fits_where_its_cell_did() -> None:
    wide = Row(b"\x01b" + bytes(510), b"m", b"+" * 512, INT64_MAX, 0, b"", 1, 1)
    (space, member, slot), value = set_aside(wide, "a" * 64)
    assert (len(space), len(slot), slot[0]) == (512, 512, ASIDE)
    assert is_possible(Row(space, member, slot, *value, 1, 1))


def test_sums_beyond_64_bits_are_exact_and_right_again_afterwards() -> None:
    a, b = three(SUM, names="ab")
    rows = [counted(a, COUNTER_SLOT_MAX, 1_000 + n) for n in range(300)]
    a.take(*rows[:150])
    b.take(*rows[150:])
    meet(a, b)
    check_equal([a, b])
    assert a.score("b", "all") == 300 * COUNTER_SLOT_MAX > INT64_MAX


def test_an_epoch_at_the_end_of_its_numbers_does_not_keep_an_agent_from_starting() -> None:
    a, b = three(SUM, names="ab")
    body = pack_agent("elsewhere", "http://wrong")
    for epoch in (INT64_MAX, 2**33):
        b.take(Row(*agent_key("a"), epoch, 0, body, 9, 1))
    meet(a, b)
    a.must(Announce("a", "http://moved"))
    meet(a, b)
    for agent in (a, b):
        assert agent.state.ring.agents["a"].url == "http://moved"
    # The greatest possible one wins: an agent starts all the same, and can be removed.
    b.take(Row(*agent_key("a"), 2**32, 0, body, 9, 2))
    meet(a, b)
    a.must(Announce("a", "http://moved"))


def test_a_generation_at_the_end_of_its_numbers_does_not_end_a_board() -> None:
    a, b = three(DAILY, names="ab")
    for slot in (b"G", b"Dz"):
        b.take(Row(BOARDS_SPACE, b"b", slot, INT64_MAX, 0, b"", 9, 1))
    a.write("b", Entry("m", add=5))
    meet(a, b)
    assert b.score("b", TODAY) == 5
    b.must(Reset("b", None))
    assert b.board("b").generation == 1
    b.take(Row(BOARDS_SPACE, b"b", b"G", GENERATION_MAX, 0, b"", 9, 2))
    b.write("b", Entry("m", add=7))
    (refused,) = b.run(Reset("b", None))
    assert isinstance(refused, Conflict)


def test_a_record_with_impossible_effects_counts_nothing() -> None:
    a, b = three(SUM, names="ab")
    shape = a.board("b").counted[0].prefix[-8:]
    keys = encode_space(Space("b", 0, NO_SHAPE, f"keys:{0:010}"))
    for number, (amount, after) in enumerate([(INT64_MAX, 1), (1, INT64_MAX)]):
        effect = Effect(shape, "all", amount, after, NOW_MS)
        value = idempotency_record.pack(
            IdempotencyRecord(of_ms(NOW_MS) + 1, NOW_MS, b"12345678", 0, (effect,))
        )
        a.take(Row(keys, b"m", slot_of_key(Kind.RECORD, b"k", 9 + number), *value, 9, 1))
    meet(a, b)
    assert a.score("b", "all") == b.score("b", "all") is None
    assert len(b.of_kind(Kind.RECORD)) == 2


def record(agent: CoreAgent, after: int, after_ms: int = NOW_MS, seq: int = 2) -> Row:
    """A record of incarnation 9 for member `m`: it added 1, and its slot was `after` then."""
    shape = agent.board("b").counted[0].prefix[-8:]
    value = idempotency_record.pack(
        IdempotencyRecord(
            of_ms(NOW_MS) + seq, NOW_MS, b"12345678", 0, (Effect(shape, "all", 1, after, after_ms),)
        )
    )
    keys = encode_space(Space("b", 0, NO_SHAPE, f"keys:{0:010}"))
    return Row(keys, b"m", slot_of_key(Kind.RECORD, b"k", 9), *value, 9, seq)


def test_a_slot_is_sent_on_where_no_record_says_the_same() -> None:
    """A record stands for the slots that it names, and peers get it alone; not so for these."""
    a, b = three(SUM, names="ab")
    a.take(counted(a, 5), record(a, 6, after_ms=INT64_MAX))
    meet(a, b)
    assert a.score("b", "all") == b.score("b", "all") == 5, "the record's was set aside"
    a.take(record(a, 8, seq=3))
    a.take(record(a, 7, seq=4))
    meet(a, b)
    assert a.score("b", "all") == b.score("b", "all") == 8, "its record was replaced"


def test_what_an_older_version_let_into_a_cell_is_set_aside(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    a, b = three(SUM, names="ab")
    a.write("b", Entry("m", add=5))
    meet(a, b)
    good = counted(a, 5, a.inc)
    wrong = good._replace(major=INT64_MAX)
    with monkeypatch.context() as older:
        older.setattr("agent.replica.join.is_possible", lambda _row: True)
        a.committer.run([Merge("z", Chunk(77, 0, 1, False, (wrong,), {}), None)], NOW_MS)
    assert a.score("b", "all") == INT64_MAX
    assert a.drop(good.key)
    a.check()
    assert (a.score("b", "all"), [its.row for its in aside(a)]) == (None, [wrong._replace(seq=0)])
    assert not a.drop(good.key)


def test_numbers_that_no_log_and_no_incarnation_reaches_say_nothing() -> None:
    a, b = three(SUM, names="ab")
    claims = {a.inc: INT64_MAX, b.inc: INT64_MAX, 77: INT64_MAX}
    before = a.state
    chunk = Chunk(5, 0, 1, True, (), {"b": INT64_MAX, "a": YEAR_4199_MS})
    a.must(Merge("z", chunk, claims))
    assert (a.state.vv, a.state.times, a.state.retired_because) == (before.vv, before.times, None)
    me = Sender("a", a.inc, a.state.log, Boot(1, 1))
    assert not is_beyond_head(Cursor(me.log, INT64_MAX), me, 10)
    assert is_beyond_head(Cursor(me.log, 11), me, 10)
    names = {f"n{number}": NOW_MS for number in range(5_000)}
    a.must(Merge("z", Chunk(5, 1, 2, True, (), names | {"b": NOW_MS}), {}))
    assert a.state.times == {"b": NOW_MS}, "nobody can make it grow without end"
    later_ms = NOW_MS + 400 * 86_400_000  # where boards have a clock of their own, say a replay's
    a.must(Merge("z", Chunk(5, 2, 3, True, (), {"b": later_ms}), {}, later_ms))
    assert a.state.times == {"b": later_ms}, "times are judged by the physical clock"


def test_erased_names_leave_what_was_set_aside(monkeypatch: pytest.MonkeyPatch) -> None:
    a, _ = three(SUM, names="ab")
    erased = a.state.erased
    monkeypatch.setattr(type(erased), "closed", lambda _self, name: name == b"gone")
    erased.take(Row(*tombstone_cell(bytes(16)), 1, 0, b"gone", 0, 0))
    wrong = counted(a, INT64_MAX)
    for row, forbidden in (
        (wrong, False),
        (wrong._replace(member=b"gone"), True),
        (wrong._replace(slot=b"Cgone"), True),
    ):
        key, value = set_aside(row, "z")
        assert erased.forbids(Row(*key, *value, 1, 1)) == forbidden


def test_incarnations_that_a_peer_only_names_are_not_looked_up() -> None:
    (a,) = three(Definition(rule="unique"), names="a")
    claims = {1_000 + inc: 1 for inc in range(INCARNATIONS_MAX)}
    a.must(Merge("z", Chunk(5, 0, 1, True, (), {}), claims))
    visit = write("b", Entry("m", actor="x"))
    assert len(read_set(a.state, [visit], NOW_MS).cells) == 1
