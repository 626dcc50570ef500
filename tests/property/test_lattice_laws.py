"""Every type of cell passes one law suite: its join is a semilattice."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass
from functools import cache, reduce
from typing import Any, cast

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.boards import definition as definitions
from agent.boards.definition import Definition, Order, Rule
from agent.boards.rules.best_latest import Register
from agent.boards.rules.counting import Counting
from agent.crdt import counter, flag, hybrid_clock, hyperloglog, result
from agent.crdt.cell import Value, join
from agent.crdt.slot import Kind, slot_of_replica
from agent.crdt.total import total_of

TIMES = st.integers(0, 30)
SCORES = st.integers(-9, 9)
DATA = st.sampled_from([b"", b"a", b"b", b"ab"])


@dataclass(frozen=True)
class Type:
    """A CRDT type: its operations, and how one is applied to a cell's value.

    single_writer: the operation depends on the current value, so its delta is the new value. (A
        flag has many writers, but they all derive the same result from the same value.)
    """

    operations: st.SearchStrategy[Any]
    apply: Callable[[Value | None, Any], Value]
    single_writer: bool = False


def add(current: Value | None, operation: tuple[int, int]) -> Value:
    return counter.add(current, *operation)


def offer(rule: Rule, order: Order) -> Callable[[Value | None, tuple[int, int, bytes]], Value]:
    scoring = Definition(rule=rule, order=order).scoring
    assert isinstance(scoring, Register)
    counting = cast("Counting", None)  # unused when the time is given
    return lambda current, operation: join(current, scoring.value(counting, None, *operation))


def document(current: Value | None, operation: tuple[int, int, Definition | None]) -> Value:
    version, hlc, content = operation
    return join(current, (version, hlc, definitions.to_body(content, {})))


def set_flag(current: Value | None, operation: bool) -> Value:
    """Set or clear a flag. Clearing a flag that is not set changes nothing."""
    new = flag.on(current) if operation else flag.off(current)
    return new or current or (0, 0, b"")


def accept(current: Value | None, operation: tuple[int, int, int, bytes]) -> Value:
    hlc, score, at_ms, data = operation
    return join(current, result.of(hlc, score, "h", at_ms, data))


def observe_actor(current: Value | None, operation: tuple[int, int]) -> Value:
    new = hyperloglog.offer(current, *operation)
    return new or current or (0, 0, b"")


DOCUMENTS = st.sampled_from([None, Definition(rule="sum"), Definition(rule="best")])
TYPES = {
    "counter slot": Type(st.tuples(st.integers(0, 9), TIMES), add, single_writer=True),
    "best, high": Type(st.tuples(SCORES, TIMES, DATA), offer("best", "high")),
    "best, low": Type(st.tuples(SCORES, TIMES, DATA), offer("best", "low")),
    "latest": Type(st.tuples(SCORES, TIMES, DATA), offer("latest", "high")),
    "flag": Type(st.booleans(), set_flag, single_writer=True),
    "result": Type(st.tuples(TIMES, SCORES, TIMES, DATA), accept),
    "registers": Type(
        st.tuples(st.integers(0, 63), st.integers(1, 51)), observe_actor, single_writer=True
    ),
    "document": Type(st.tuples(st.integers(1, 4), TIMES, DOCUMENTS), document),
}


@cache
def values(kind: Type) -> st.SearchStrategy[Value]:
    """Values produced by random sequences of operations."""
    sequences = st.lists(kind.operations, min_size=1, max_size=5)
    return sequences.map(lambda operations: reduce(kind.apply, operations, None))


@pytest.mark.parametrize("kind", TYPES.values(), ids=TYPES)
@given(data=st.data())
def test_type_obeys_the_laws(kind: Type, data: st.DataObject) -> None:
    """The laws share their examples, because generating them takes most of the time."""
    a, b, c = (data.draw(values(kind)) for _ in range(3))
    operation = data.draw(kind.operations)
    assert_join_is_associative_commutative_and_idempotent(a, b, c)
    assert_order_is_total_and_join_is_one_of_its_inputs(a, b)
    assert kind.apply(a, operation) >= a, "operations only raise a value"
    assert_joined_delta_equals_applied_operation(kind, a, b, operation)


def assert_join_is_associative_commutative_and_idempotent(a: Value, b: Value, c: Value) -> None:
    assert join(a, b) == join(b, a)
    assert join(join(a, b), c) == join(a, join(b, c))
    assert join(a, a) == a
    assert join(None, a) == a


def assert_order_is_total_and_join_is_one_of_its_inputs(a: Value, b: Value) -> None:
    assert (a < b) + (a == b) + (b < a) == 1
    joined = join(a, b)
    assert joined in (a, b)
    assert joined >= a
    assert joined >= b


def assert_joined_delta_equals_applied_operation(
    kind: Type, replica: Value, concurrent: Value, operation: Any
) -> None:
    after = kind.apply(replica, operation)
    # A single-writer slot's delta is its new value; other types apply the operation to None.
    delta = after if kind.single_writer else kind.apply(None, operation)
    assert join(replica, delta) == after
    other = replica if kind.single_writer else concurrent
    assert join(other, after) == join(join(other, replica), delta)


@given(
    st.lists(
        st.tuples(
            st.integers(1, 3), st.sampled_from([Kind.UP, Kind.DOWN]), st.integers(1, 9), TIMES
        ),
        max_size=20,
    ),
    st.randoms(use_true_random=False),
)
def test_replicas_of_a_counter_converge_in_any_order_of_arrival(
    operations: list[tuple[int, Kind, int, int]], rng: Any
) -> None:
    """Slots are keyed by incarnation, so three writers of one member never share a slot."""
    slots: dict[bytes, Value] = {}
    deltas: list[tuple[bytes, Value]] = []
    for inc, kind, amount, at_ms in operations:
        slot = slot_of_replica(kind, inc)
        slots[slot] = counter.add(slots.get(slot), amount, at_ms)
        deltas.append((slot, slots[slot]))
    arrived: dict[bytes, Value] = {}
    rng.shuffle(deltas)
    for slot, value in [*deltas, *deltas[:3]]:
        arrived[slot] = join(arrived.get(slot), value)
    assert arrived == slots
    total = total_of(arrived.items())
    expected = sum(n if kind == Kind.UP else -n for _, kind, n, _ in operations)
    assert (total.score if total else 0) == expected


def test_logical_counter_zero_is_reserved_for_explicit_times() -> None:
    assert hybrid_clock.receive(0, hybrid_clock.of_ms(5), 5) == 0
    assert hybrid_clock.receive(0, hybrid_clock.of_ms(5) + 1, 5) == hybrid_clock.of_ms(5) + 1
    assert hybrid_clock.tick(0, 5) == hybrid_clock.of_ms(5) + 1
    full = hybrid_clock.of_ms(6) - 1
    assert hybrid_clock.tick(full, 0) == hybrid_clock.of_ms(6) + 1


@given(st.lists(st.tuples(st.booleans(), st.integers(0, 2**41)), max_size=30))
def test_a_hybrid_clock_only_rises_and_stays_near_the_physical_ones(
    steps: list[tuple[bool, int]],
) -> None:
    clock, fastest = 0, 0
    for is_receive, ms in steps:
        before = clock
        if is_receive:
            now_ms = max(0, ms - 90_000)
            clock = hybrid_clock.receive(clock, hybrid_clock.of_ms(ms) + 1, now_ms)
            fastest = max(fastest, now_ms)
            assert clock >= before
        else:
            clock = hybrid_clock.tick(clock, ms)
            fastest = max(fastest, ms)
            assert clock > before
            assert hybrid_clock.ms_of(clock) >= ms
        assert hybrid_clock.ms_of(clock) <= fastest + 60_000
