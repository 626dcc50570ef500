"""Each idempotency key counts once, in whichever order three regions' records arrive.

The regions may disagree on the board's windows, because their definitions have not replicated.
Clocks differ, keys are retried in any region, and rows arrive singly, duplicated and reordered. The
expected totals are computed only from which entries were sent to which region.
"""

from __future__ import annotations

from random import Random

import msgspec
from hypothesis import example, given, settings
from hypothesis import strategies as st

from agent.boards.definition import Definition, check, shape_of
from agent.boards.due_marks import DueMark
from agent.boards.windows.record_buckets import keys_series
from agent.boards.windows.series import KEYS
from agent.boards.windows.spec import WindowSpec, all_series
from agent.crdt import idempotency_record
from agent.crdt.cell import Key, Row
from agent.crdt.slot import Kind, key_in, slot_of_key
from agent.crdt.space import Space, encode_space, is_own
from agent.entry import Entry
from agent.errors import Conflict
from agent.replica.board_changes import Define
from agent.replica.operation import Written
from tests.unit.core_agents import NOW_MS, CoreAgent, check_equal, keyed, meet, write

BASE = Definition(rule="sum")
WINDOW_SETS = [
    (WindowSpec("all"),),
    (WindowSpec("all"), WindowSpec("day")),
    (WindowSpec("hour"), WindowSpec("day", zone="Asia/Tokyo")),
    (WindowSpec("week"), WindowSpec("last:3h")),
]
# Each key has one time and amount, because an agent that knows a key rejects different parameters.
KEYS_SENT = {f"k{n}": (NOW_MS - n * 600_000, amount) for n, amount in enumerate((5, 3, -2, 0))}

ACTIONS = st.lists(
    st.tuples(
        st.sampled_from("abc"),  # the acting agent
        st.sampled_from(["key", "key", "key", "plain", "pull"]),
        st.sampled_from(list(KEYS_SENT)),
        st.integers(0, 2),  # the peer to pull from, the clock skew in s, and an unkeyed amount
    ),
    min_size=1,
    max_size=14,
)


def regions(sets: list[int]) -> dict[str, CoreAgent]:
    """Three agents, each with its own windows for the board."""
    agents = {name: CoreAgent(name) for name in "abc"}
    for agent, number in zip(agents.values(), sets, strict=True):
        definition = msgspec.structs.replace(BASE, windows=WINDOW_SETS[number])
        agent.must(Define("b", check(definition)))
    return agents


def spaces_at(windows: tuple[WindowSpec, ...], at_ms: int) -> set[bytes]:
    """The spaces in which an entry counts, worked out from the specs alone."""
    spaces = set()
    for series in all_series(windows):
        window = series.at(at_ms)
        assert window is not None
        spaces.add(encode_space(Space("b", 0, shape_of(BASE, series), window.id)))
    return spaces


@settings(max_examples=60)
@example(
    [0, 1, 0], [("a", "key", "k0", 0), ("b", "pull", "k0", 0), ("b", "key", "k0", 0)], Random(0)
)
@given(
    st.lists(st.integers(0, len(WINDOW_SETS) - 1), min_size=3, max_size=3),
    ACTIONS,
    st.randoms(use_true_random=False),
)
def test_every_key_counts_once_in_every_space_in_any_order(
    sets: list[int], actions: list[tuple[str, str, str, int]], rng: Random
) -> None:
    agents = regions(sets)
    unkeyed: dict[bytes, int] = {}  # per space, the sum of the entries without a key
    sent: dict[bytes, set[str]] = {}  # per space, the keys that any agent counted
    for name, action, key, number in actions:
        agent, now_ms = agents[name], NOW_MS + 1_000 * number
        at_ms, amount = KEYS_SENT[key]
        windows = agent.board("b").definition.windows  # type: ignore[union-attr]
        if action == "pull":
            other = agents["abc"[number]]
            # Skip the definitions, so that each region keeps its own windows until the end.
            agent.take(*[row for row in other.rows() if not is_own(row.space)])
        elif action == "plain":
            agent.write("b", Entry("m", add=number, at=at_ms), now_ms=now_ms)
            for space in spaces_at(windows, at_ms):
                unkeyed[space] = unkeyed.get(space, 0) + number
        else:
            # A retry also counts in the windows that the original agent did not have.
            agent.write("b", keyed(key, amount, at_ms), now_ms=now_ms)
            for space in spaces_at(windows, at_ms):
                sent.setdefault(space, set()).add(key)
    # Deliver every row to every agent, one at a time, shuffled and with some duplicates.
    all_rows = [row for one in agents.values() for row in one.rows() if not is_own(row.space)]
    for agent in agents.values():
        rows = [*all_rows, *rng.sample(all_rows, len(all_rows) // 3)]
        rng.shuffle(rows)
        for row in rows:
            agent.take(row)
    meet(*agents.values())
    check_equal(list(agents.values()))
    expected = {
        space: unkeyed.get(space, 0) + sum(KEYS_SENT[key][1] for key in sent.get(space, ()))
        for space in unkeyed.keys() | sent.keys()
    }
    for agent in agents.values():
        totals = {space: total.score for (space, _), total in agent.store._totals.items()}
        assert totals == expected
        assert compensations(agent) == expected_compensations(agent)


def records_of(agent: CoreAgent) -> list[tuple[bytes, int, idempotency_record.IdempotencyRecord]]:
    """(key, incarnation, record) of all records."""
    records = []
    for row in agent.of_kind(Kind.RECORD):
        record = idempotency_record.unpack(row.value)
        assert record is not None
        records.append((*key_in(row.slot), record))
    return records


def expected_compensations(agent: CoreAgent) -> dict[Key, tuple[int, int, bytes]]:
    """Per key and space, compensate all effects but the first by (hybrid time, incarnation)."""
    counted: dict[tuple[bytes, bytes], list[tuple[int, int, int, bytes]]] = {}
    for key, inc, record in records_of(agent):
        for effect in record.effects:
            space = encode_space(Space("b", record.generation, effect.shape, effect.window))
            bucket = (record.at_ms // 900_000).to_bytes(4)
            counted.setdefault((space, key), []).append((record.hlc, inc, effect.amount, bucket))
    return {
        (space, b"m", slot_of_key(Kind.COMPENSATION, key, inc)): (max(n, 0), max(-n, 0), bucket)
        for (space, key), effects in counted.items()
        for _, inc, n, bucket in sorted(effects)[1:]
    }


def compensations(agent: CoreAgent) -> dict[Key, tuple[int, int, bytes]]:
    return {row.key: (*row.value[:2], row.body[:4]) for row in agent.of_kind(Kind.COMPENSATION)}


@settings(max_examples=40)
@given(
    st.lists(st.tuples(st.sampled_from("ab"), st.integers(1, 9), st.integers(0, 5)), max_size=6),
    st.randoms(use_true_random=False),
)
def test_earliest_of_conflicting_entries_wins_on_every_agent(
    attempts: list[tuple[str, int, int]], rng: Random
) -> None:
    agents = regions([0, 0, 0])
    accepted: list[tuple[int, int, int]] = []
    for name, amount, delay_ms in attempts:
        agent = agents[name]
        (response,) = agent.run(write("b", keyed("k", amount)), now_ms=NOW_MS + delay_ms)
        if isinstance(response, Written) and not response.notes[0]:
            (record,) = [each for _, inc, each in records_of(agent) if inc == agent.inc]
            accepted.append((record.hlc, agent.inc, amount))
        elif not isinstance(response, Written):
            assert isinstance(response, Conflict)
    everyone = list(agents.values())
    rng.shuffle(everyone)
    meet(*everyone, rows_max=rng.randint(1, 4))
    check_equal(everyone)
    if accepted:
        winning_amount = min(accepted)[2]
        assert {agent.score("b", "all") for agent in everyone} == {winning_amount}
        for agent in everyone:
            assert agent.one("b", keyed("k", winning_amount))[1].counted_ms is not None
            assert agent.refused("b", keyed("k", winning_amount + 1)).code == "key_conflict"


@settings(max_examples=40)
@given(st.lists(st.sampled_from("abc"), min_size=1, max_size=3), st.booleans(), st.booleans())
def test_a_record_that_comes_late_still_counts(names: list[str], first: bool, rows: bool) -> None:
    """No entry is lost if an agent collects a key bucket before its peers' records arrive."""
    agents = regions([0, 0, 0])
    reader = agents["c"]
    if first:
        for name in names:
            agents[name].one("b", keyed("k"))
    bucket = KEYS.at(NOW_MS)
    assert bucket is not None
    reader.set_marks(DueMark(Kind.COLLECTED, keys_series("b", 0), bucket))
    records: list[Row] = [] if reader.state.records == 0 else reader.of_kind(Kind.RECORD)
    if records:
        reader.drop(*[row.key for row in records])
    others = [agent for agent in agents.values() if agent is not reader]
    for agent in others:
        if not first and agent.name in names:
            agent.one("b", keyed("k"))
        board_rows = [row for row in agent.rows() if not is_own(row.space)]
        reader.take(*[row for row in board_rows if rows or row.slot[0] == Kind.RECORD])
    counted = {agent.inc for agent in others if agent.name in names}
    counted |= {reader.inc} if first and "c" in names else set()
    assert (reader.score("b", "all") or 0) == 5 * len(counted), "once for each region that counted"
    assert not reader.of_kind(Kind.RECORD)
    reader.check()
