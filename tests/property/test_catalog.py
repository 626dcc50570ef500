"""All agents choose the same definition, regardless of the order in which cells arrive."""

from __future__ import annotations

from collections.abc import Callable
from random import Random

import pytest
from hypothesis import given
from hypothesis import strategies as st

from agent.boards import definition as definitions
from agent.boards import definition_changes as change
from agent.boards.catalog import Catalog
from agent.boards.conflicting_definitions import GENERATION_SHIFT
from agent.boards.definition import COUNTERS, Definition
from agent.boards.windows.spec import WindowSpec
from agent.crdt.cell import Key, Row, Value
from agent.crdt.slot import Kind, slot_of_name, slot_of_one
from agent.crdt.space import BOARDS_SPACE
from agent.errors import Conflict, NotFound, TooLarge

SUM = Definition(rule="sum")
BEST = Definition(rule="best")
LATEST = Definition(rule="latest", ties="member")
DAYS = Definition(rule="sum", windows=(WindowSpec("all"), WindowSpec("day")))


class Region:
    """One agent's board definition cells and hybrid clock."""

    def __init__(self, agent: str, hlc: int = 0) -> None:
        self.agent = agent
        self.hlc = hlc
        self.cells: dict[Key, Value] = {}

    @property
    def catalog(self) -> Catalog:
        return Catalog().with_rows(Row(*key, *value, 1, 1) for key, value in self.cells.items())

    def put(self, new: Definition, board: str = "b") -> bool:
        self.hlc += 1
        return self._write(change.define(self.catalog, self.agent, board, new, self.hlc))

    def reset(self, new: Definition | None = None, board: str = "b") -> bool:
        self.hlc += 1
        return self._write(change.reset(self.catalog, self.agent, board, new, self.hlc))

    def retire(self, board: str = "b") -> bool:
        self.hlc += 1
        return self._write(change.retire(self.catalog, self.agent, board, self.hlc))

    def _write(self, writes: change.Writes) -> bool:
        for key, value in writes:
            assert value > self.cells.get(key, (-1, 0, b"")), "a write must raise its cell"
            self.cells[key] = value
        return bool(writes)

    def merge_from(self, *others: Region) -> None:
        for other in others:
            for key, value in other.cells.items():
                self.cells[key] = max(self.cells.get(key, value), value)
            self.hlc = max(self.hlc, other.hlc)


def sync(*regions: Region) -> None:
    for region in regions:
        region.merge_from(*regions)


def test_first_definition_is_version_one() -> None:
    eu = Region("eu")
    assert eu.put(SUM)
    board = eu.catalog.board("b")
    assert (board.generation, board.version, board.agent) == (0, 1, "eu")
    assert board.definition == SUM
    board_window = eu.catalog.window_of(board.space)
    assert board_window is not None
    assert (board_window.board, board_window.space, board_window.window.id) == (
        board,
        board.space,
        "all",
    )
    assert not eu.put(SUM), "the same definition changes nothing"


def test_concurrent_definitions_are_both_kept() -> None:
    eu, us = Region("eu"), Region("us")
    eu.put(SUM)
    us.put(BEST)
    spaces = {r.agent: r.catalog.board("b").space for r in (eu, us)}
    assert spaces["eu"] != spaces["us"], "cells of different shapes never share a space"
    sync(eu, us)
    for region in (eu, us):
        board = region.catalog.board("b")
        # On equal times, the greater body wins.
        assert (board.agent, board.definition) == ("us", BEST)
        (loser,) = board.overruled
        assert (loser.agent, loser.definition) == ("eu", SUM)
        (series,) = loser.series()
        assert loser.prefix(series, loser.generation) + b"all" == spaces["eu"]


def test_later_put_clears_the_overruled_definitions() -> None:
    eu, us = Region("eu"), Region("us")
    eu.put(SUM)
    us.put(BEST)
    sync(eu, us)
    winner = eu.catalog.board("b").definition
    assert winner is not None
    assert eu.put(Definition(rule=winner.rule, ties="shared"))
    sync(eu, us)
    for region in (eu, us):
        board = region.catalog.board("b")
        assert (board.version, board.overruled) == (2, ())


def test_two_equal_definitions_overrule_nothing() -> None:
    eu, us = Region("eu"), Region("us")
    eu.put(SUM)
    us.put(SUM)
    sync(eu, us)
    assert eu.catalog.board("b").overruled == ()
    assert eu.catalog.board("b").space == us.catalog.board("b").space


def test_reset_with_a_new_rule_wins_over_changes_to_the_old_generation() -> None:
    eu, us = Region("eu"), Region("us")
    eu.put(SUM)
    sync(eu, us)
    eu.reset(BEST)
    for ties in ("shared", "last", "member"):
        us.put(Definition(rule="sum", ties=ties))  # versions 2, 3, 4 of generation 0
    sync(eu, us)
    board = us.catalog.board("b")
    assert (board.generation, board.version, board.definition) == (1, 1, BEST)
    assert [loser.definition for loser in board.overruled] == [
        Definition(rule="sum", ties="member")
    ]
    assert us.put(Definition(rule="best", ties="last"))
    assert us.catalog.board("b").overruled == ()


def test_redefining_a_retired_board_starts_a_new_generation() -> None:
    eu = Region("eu")
    eu.put(SUM)
    old = eu.catalog.board("b").space
    eu.retire()
    with pytest.raises(NotFound, match="b") as caught:
        eu.catalog.board("b")
    assert "retired" in caught.value.hint
    assert [board.name for board in eu.catalog] == [COUNTERS]
    assert eu.catalog.window_of(old) is None
    for rejected_call in (eu.retire, eu.reset):
        with pytest.raises(NotFound):
            rejected_call()
    eu.put(SUM)
    board = eu.catalog.board("b")
    assert (board.generation, board.version) == (1, 1)
    assert board.space != old


def test_rule_and_order_cannot_be_changed() -> None:
    eu = Region("eu")
    eu.put(SUM)
    for new in (BEST, Definition(rule="sum", order="low")):
        with pytest.raises(Conflict, match="depend on it") as caught:
            eu.put(new)
        assert caught.value.code == "board_conflict"
    assert eu.put(Definition(rule="sum", grow_only=True, ties="last"))


def test_built_in_board_can_only_be_reset() -> None:
    eu = Region("eu")
    rejected_calls: list[Callable[[], bool]] = [
        lambda: eu.put(SUM, COUNTERS),
        lambda: eu.retire(COUNTERS),
        lambda: eu.reset(SUM, COUNTERS),
    ]
    for rejected_call in rejected_calls:
        with pytest.raises(Conflict):
            rejected_call()
    before = eu.catalog.board(COUNTERS).space
    eu.reset(board=COUNTERS)
    assert eu.catalog.board(COUNTERS).generation == 1
    assert eu.catalog.board(COUNTERS).space != before
    stray = Row(
        BOARDS_SPACE,
        b"counters",
        b"Deu",
        9 << GENERATION_SHIFT,
        1,
        definitions.to_body(BEST, {}),
        1,
        1,
    )
    assert eu.catalog.with_rows([stray]).board(COUNTERS).generation == 1


def test_definition_from_a_newer_version_is_kept_but_unusable() -> None:
    eu, us = Region("eu"), Region("us")
    eu.put(SUM)
    sync(eu, us)
    slot = slot_of_name(Kind.DEFINITION, "us")
    us.cells[BOARDS_SPACE, b"b", slot] = (2, 9, b"\x81\xaadefinition\x81\xa4rule\xa6median")
    sync(eu, us)
    board = eu.catalog.find("b")
    assert board is not None
    assert (board.definition, board.readable, board.retired) == (None, False, False)
    with pytest.raises(NotFound) as caught:
        eu.catalog.board("b")
    assert "newer version" in caught.value.hint
    with pytest.raises(Conflict, match="newer version"):
        eu.put(SUM)
    with pytest.raises(NotFound):
        eu.reset()


def test_board_with_only_a_generation_cell_is_not_retired() -> None:
    eu, us = Region("eu"), Region("us")
    eu.put(SUM)
    eu.reset()
    generation = (BOARDS_SPACE, b"b", slot_of_one(Kind.GENERATION))
    us.cells[generation] = eu.cells[generation]
    with pytest.raises(NotFound) as caught:
        us.catalog.board("b")
    assert "replicated yet" in caught.value.hint
    us.put(SUM)  # must not begin generation 2: that would hide what is counted in generation 1
    sync(eu, us)
    assert eu.catalog.board("b").generation == 1


@pytest.mark.parametrize("action", ["reset", "redefine"])
def test_board_is_consistent_after_the_first_cell_of_a_change(action: str) -> None:
    eu = Region("eu")
    eu.put(SUM)
    if action == "redefine":
        eu.retire()
        writes = change.define(eu.catalog, "eu", "b", BEST, 9)
    else:
        writes = change.reset(eu.catalog, "eu", "b", BEST, 9)
    assert len(writes) == 2
    eu._write(writes[:1])
    first = eu.catalog.board("b")
    eu._write(writes[1:])
    assert (first.generation, first.definition) == (1, BEST)
    assert eu.catalog.board("b").space == first.space


@pytest.mark.parametrize(
    ("slot", "value"),
    [
        (b"G", (2**40, 0, b"")),
        (b"G", (2**63 - 1, 0, b"")),
        (b"Dus", (-5, 0, definitions.to_body(SUM, {}))),
        (b"Dus", (2**63 - 1, 0, definitions.to_body(BEST, {}))),
        (b"Dus", (2**62, 2**62, b"\x81\x90\x01")),
        (b"D\xff", (5, 0, b"")),
        (b"?", (1, 1, b"?")),
    ],
)
@pytest.mark.parametrize("name", ["b", COUNTERS])
def test_malformed_peer_cell_does_not_break_the_catalog(
    name: str, slot: bytes, value: Value
) -> None:
    eu = Region("eu")
    eu.put(SUM)
    eu.cells[BOARDS_SPACE, name.encode(), slot] = value
    assert eu.catalog.find(name) is not None
    assert eu.catalog.find("b") is not None
    list(eu.catalog)


def test_invalid_board_names_are_ignored() -> None:
    rows = [Row(BOARDS_SPACE, m, b"G", 1, 0, b"", 1, 1) for m in (b"\xff", b"~ring", b"", b"A")]
    assert [board.name for board in Catalog().with_rows(rows)] == [COUNTERS]
    assert len(Catalog().with_rows(rows)) == 1


ACTIONS = st.lists(
    st.tuples(
        st.sampled_from(["eu", "us", "ap"]),
        st.sampled_from(["put", "put", "reset", "reset to", "retire", "hear"]),
        st.sampled_from([SUM, BEST, LATEST, DAYS, Definition(rule="sum", ties="last")]),
    ),
    max_size=14,
)


@given(ACTIONS, st.randoms(use_true_random=False))
def test_catalog_is_independent_of_arrival_order(
    actions: list[tuple[str, str, Definition]], rng: Random
) -> None:
    regions = {name: Region(name) for name in ("eu", "us", "ap")}
    writes: list[tuple[Key, Value]] = []
    for name, action, new in actions:
        region = regions[name]
        before = dict(region.cells)
        try:
            match action:
                case "put":
                    region.put(new)
                case "reset":
                    region.reset()
                case "reset to":
                    region.reset(new)
                case "retire":
                    region.retire()
                case _:
                    region.merge_from(rng.choice(list(regions.values())))
        except (Conflict, NotFound):
            assert region.cells == before
        else:
            writes += [(k, v) for k, v in region.cells.items() if before.get(k) != v]
    sync(*regions.values())
    expected = regions["eu"].catalog.find("b")
    assert all(region.catalog.find("b") == expected for region in regions.values())
    # Replay the same cells one at a time in random order, including superseded values.
    rng.shuffle(writes)
    catalog, cells = Catalog(), dict[Key, Value]()
    for key, value in writes:
        if value > cells.get(key, (-1, 0, b"")):
            cells[key] = value
            catalog = catalog.with_rows([Row(*key, *value, 1, 1)])
    assert catalog.find("b") == expected
    assert list(catalog) == list(regions["eu"].catalog)


def test_only_boards_in_use_count_toward_the_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(change, "BOARDS_MAX", 2)
    eu = Region("eu")
    for name in ("b1", "b2", "b3"):
        eu.put(SUM, name)
        eu.retire(name)
    eu.put(SUM, "b1")
    for name in ("b2", "new"):
        with pytest.raises(TooLarge, match="2"):
            eu.put(SUM, name)
    assert eu.put(DAYS, "b1")
    assert eu.reset(BEST, "b1")


def updated(catalog: Catalog, writes: change.Writes) -> Catalog:
    return catalog.with_rows(Row(*key, *value, 1, 1) for key, value in writes)


@given(st.lists(st.text("az", min_size=1, max_size=3)), st.text("az", max_size=2))
def test_every_version_lists_its_boards_in_use(toggled: list[str], prefix: str) -> None:
    versions = [(Catalog(), {COUNTERS})]
    for hlc, name in enumerate(toggled, 1):
        catalog, names = versions[-1]
        if name in names:
            writes = change.retire(catalog, "eu", name, hlc)
        else:
            writes = change.define(catalog, "eu", name, SUM, hlc)
        versions.append((updated(catalog, writes), names ^ {name}))
    for catalog, names in versions:
        assert [board.name for board in catalog] == sorted(names)
        assert catalog.count_in_use == len(names)
        for after in ("", *toggled[:3]):
            expected = sorted(name for name in names if name.startswith(prefix) and name > after)
            assert [board.name for board in catalog.with_prefix(prefix, after)] == expected


def test_cached_windows_survive_only_changes_of_other_boards() -> None:
    empty = Catalog()
    defined = updated(empty, change.define(empty, "eu", "b", SUM, 1))
    space = defined.board("b").space
    assert empty.window_of(space) is None
    window = defined.window_of(space)
    assert window is not None
    assert updated(defined, change.define(defined, "eu", "c", SUM, 2)).window_of(space) is window
    assert updated(defined, change.retire(defined, "eu", "b", 2)).window_of(space) is None
    assert defined.window_of(space) == window
