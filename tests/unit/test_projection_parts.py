"""The pure parts of the projection choose windows and changes correctly."""

from __future__ import annotations

from itertools import pairwise

import pytest
from structlog.testing import capture_logs

from agent.boards.bans import ban_in, ban_key
from agent.boards.catalog import Board, Catalog, board_of
from agent.boards.definition import Definition, Results, check, to_body
from agent.boards.erasures import id_of, key_cell, tombstone_cell
from agent.boards.rules.distinct import UNLIKED, unlike_slot
from agent.boards.windows.retention_marks import cell_of
from agent.boards.windows.spec import WindowSpec, series_of
from agent.crdt.cell import Key, Row, Value, row_of
from agent.crdt.slot import Kind, slot_of_name, slot_of_replica
from agent.crdt.space import BOARDS_SPACE
from agent.crdt.total import NEVER_MS, Total
from agent.projection.expected import changes_of
from agent.projection.memory import EVERYTHING, Memory
from agent.projection.policy import Policy
from agent.projection.schedule import AHEAD_MS, next_update_ms, open_windows
from agent.projection.window import EXPIRY_MARGIN_MS, Clock, MaterialisedWindow
from agent.ranks.keys import Keys
from agent.scheduling.agenda import Schedule

NOW_MS = 1_760_000_000_000  # Thursday, 2025-10-09 08:53:20 UTC
MINUTE_MS, HOUR_MS, DAY_MS = 60_000, 3_600_000, 86_400_000
UP = slot_of_replica(Kind.UP, 7)
SEASON = WindowSpec("season:s1", start="2025-10-09T10:00:00Z", end="2025-10-09T12:00:00Z")


def cells_of(name: str, definition: Definition) -> tuple[Key, Value]:
    slot = slot_of_name(Kind.DEFINITION, "eu-1")
    return (BOARDS_SPACE, name.encode(), slot), (1, 5, to_body(check(definition), {}))


def row(key: Key, value: Value) -> Row:
    return row_of((*key, *value, 7, 1))


def board(*windows: WindowSpec, rule: str = "sum", name: str = "points") -> Board:
    definition = Definition(rule=rule, windows=windows or (WindowSpec("all"),))
    (_, _, slot), value = cells_of(name, definition)
    return board_of(name, {slot: value})


def ids(spec: WindowSpec, now_ms: int) -> list[str]:
    return [window.id for window in open_windows(series_of(spec), now_ms)]


def test_which_windows_are_open() -> None:
    hour = WindowSpec("hour")
    assert ids(hour, NOW_MS) == ["hour:2025-10-09T08"]
    assert ids(hour, NOW_MS + 7 * MINUTE_MS) == ["hour:2025-10-09T08", "hour:2025-10-09T09"]
    assert ids(hour, NOW_MS + 17 * MINUTE_MS) == ["hour:2025-10-09T09"]
    assert ids(WindowSpec("hour", grace="3h"), NOW_MS) == [
        f"hour:2025-10-09T0{number}" for number in (5, 6, 7, 8)
    ]
    for ms in (0, NOW_MS, 2**45):  # a manual clock begins in 1970
        assert ids(WindowSpec("all"), ms) == ["all"]
    assert ids(SEASON, NOW_MS) == []
    assert ids(SEASON, NOW_MS + 2 * HOUR_MS) == ["season:s1"]
    assert ids(SEASON, NOW_MS + 3 * HOUR_MS + 10 * MINUTE_MS) == ["season:s1"]  # its grace
    assert ids(SEASON, NOW_MS + 4 * HOUR_MS) == []


@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin"])
def test_a_board_is_looked_at_whenever_its_windows_change_and_no_sooner(zone: str) -> None:
    windows = (
        WindowSpec("hour", zone=zone),
        WindowSpec("day", zone=zone),
        WindowSpec("week"),
        SEASON,
    )
    mine = board(*windows)

    def places(now_ms: int) -> list[str]:
        return [window.id for c in mine.counted for window in open_windows(c.series, now_ms)]

    now_ms, looks = NOW_MS, [NOW_MS]
    while now_ms < NOW_MS + DAY_MS:
        held = [
            (mine.place(window), False)
            for counted in mine.counted
            for window in open_windows(counted.series, now_ms + AHEAD_MS)
        ]
        found = next_update_ms(mine, held, now_ms)
        assert found is not None
        now_ms = found
        looks.append(now_ms)
    for before, after in pairwise(looks):  # nothing begins or ends in between
        for at_ms in range(before + 1, after - 1, 20 * MINUTE_MS):
            ahead = {*places(at_ms + AHEAD_MS)} - {*places(before + AHEAD_MS)}
            assert not ahead, (before, at_ms)
            assert set(places(before)) <= set(places(at_ms)) | set(places(at_ms + AHEAD_MS))
    assert len(looks) < 24 * 2 + 2 + 8
    assert next_update_ms(board(), [], NOW_MS) is None


def test_an_agenda_has_each_thing_once() -> None:
    agenda: Schedule[str] = Schedule()
    agenda.put("a", 10)
    agenda.put("b", 5)
    agenda.put("a", 7)
    agenda.put_if_earlier("b", 9)
    agenda.put_if_earlier("c", 3)
    agenda.put("d", 4)
    agenda.put("d", None)
    assert agenda.due(2, 9) == []
    assert agenda.due(7, 2) == ["c", "b"]
    assert agenda.due(7, 9) == ["a"]
    assert agenda.due(100, 9) == []


def test_a_place_has_a_time_to_live_where_its_clock_runs() -> None:
    day, whole = board(WindowSpec("day")), board()
    placed = day.place(day.resolve(None, NOW_MS))
    assert placed.expires_ms is not None
    place = MaterialisedWindow(placed, Keys(), stored=False)
    running = Clock(lambda: NOW_MS)
    assert place.ttl_ms(running) == placed.expires_ms - NOW_MS + EXPIRY_MARGIN_MS
    assert place.ttl_ms(Clock(lambda: NOW_MS + 10**12)) == EXPIRY_MARGIN_MS, "never at once"
    assert place.ttl_ms(Clock(lambda: NOW_MS, expiring=False)) is None
    forever = MaterialisedWindow(whole.place(whole.resolve(None, NOW_MS)), Keys(), stored=False)
    assert forever.ttl_ms(running) is None
    assert not placed.computed
    sliding = board(WindowSpec("last:2d"))
    assert sliding.place(sliding.resolve(None, NOW_MS)).computed
    trend = board(rule="trend")
    assert trend.place(trend.resolve(None, NOW_MS)).computed


def test_what_a_log_changes() -> None:
    sums, kept = (
        Definition(rule="sum", windows=(WindowSpec("day"), WindowSpec("last:2h"))),
        (Definition(rule="best", results="keep", windows=(WindowSpec("week"),))),
    )
    catalog = Catalog().with_rows(
        [row(*cells_of("points", sums)), row(*cells_of("cup", check(kept)))]
    )
    points, cup = catalog.board("points"), catalog.board("cup")
    day = points.place(points.resolve("day", NOW_MS))
    hours = points.place(points.resolve("last:2h", NOW_MS))
    hour = hours.counted.space_of(hours.counted.series.recent(NOW_MS, 1)[0])
    week = cup.place(cup.resolve(None, NOW_MS))
    ban = row(ban_key(b"a", ""), (1, 0, b""))
    up = (5, NOW_MS, b"")
    retraction = bytes([Kind.RETRACTION]) + b"k"
    entries = [
        (11, row((day.space, b"a", UP), up), Total(5, NOW_MS, True, 1)),
        (12, row((hour, b"a", UP), up), Total(5, NOW_MS, True, 1)),
        (13, ban, None),
        (14, row((week.space, b"b", retraction), (1, 0, b"")), Total(0, NEVER_MS, False, 4)),
        (15, row((day.space, b"c", UP), up), None),
        (16, row((day.space, b"a", UP), up), Total(9, NOW_MS, True, 1)),
        (17, row((day.space, b"x", b"M"), up), None),  # of a kind that does not count here
        (18, row((b"\x03old" + bytes(12) + b"all", b"a", UP), up), None),
    ]
    changes = changes_of(iter(entries), 10, 18, {7: 1}, catalog)
    assert {(m.space, m.member, m.score, m.composite is None) for m in changes.members} == {
        (day.space, b"a", 9, False),
        (week.space, b"b", 0, True),  # no result of it stands
        (day.space, b"c", 0, True),  # it has no cells any more
    }
    assert changes.own == [ban]
    assert {day.space, hour, week.space} <= changes.spaces
    assert (changes.to, changes.head, changes.vv) == (18, True, {7: 1})
    assert not changes_of(iter(entries[:2]), 10, 18, {}, catalog).head


def test_what_own_spaces_say() -> None:
    days = check(Definition(rule="sum", windows=(WindowSpec("day", keep="2d"),)))
    known = Policy().with_rows([row(*cells_of("points", days))])
    mine = known.catalog.board("points")
    placed = mine.place(mine.resolve(None, NOW_MS))
    expires_ms = placed.expires_ms
    assert expires_ms is not None
    assert known.window_of(placed.space, expires_ms - 1) == placed
    assert known.window_of(placed.space, expires_ms) is None
    closed = row(*cell_of(Kind.CLOSE, placed.counted.marks, "eu-1", placed.window))
    collected = row(*cell_of(Kind.COLLECTED, placed.counted.marks, "eu-1", placed.window))
    assert known.with_rows([closed]).window_of(placed.space, NOW_MS) == placed
    assert known.with_rows([collected]).window_of(placed.space, NOW_MS) is None

    hash_key = row(*key_cell(b"k" * 16))
    id_ = id_of(b"gone", b"k" * 16)
    tombstone = row(tombstone_cell(id_), (1, NOW_MS, b"gone"))
    nameless = row(tombstone_cell(id_), (2, NOW_MS, b""))
    known = known.with_rows([hash_key, tombstone])
    assert known.hides(b"gone", "points")
    assert known.erased.closed(b"gone")
    assert known.with_rows([nameless]).hides(b"gone", "points")  # pages read before may hold it
    assert not Policy().with_rows([nameless]).hides(b"gone", "points")

    here, everywhere = (
        row(ban_key(b"a", "points"), (1, 0, b"")),
        row(ban_key(b"a", ""), (1, 0, b"")),
    )
    assert (ban_in(here), ban_in(everywhere)) == ((b"a", "points"), (b"a", ""))
    assert ban_in(row((*ban_key(b"a", "points")[:2], b"Cpoints\0\0\1eu-1"), (1, 0, b""))) is None
    assert known.with_rows([here]).hides(b"a", "points")
    assert not known.with_rows([here]).hides(b"a", "other")
    assert known.with_rows([everywhere]).hides(b"a", "other")
    assert not known.erased.closed(b"a")


def test_pooled_buckets() -> None:
    def pool(
        rule: str, *parts: list[tuple[bytes, Value]], results: Results | None = None
    ) -> object:
        definition = Definition(rule=rule, results=results)
        return definition.scoring.pooled(parts)

    one, two = (UP, (5, 1, b"")), (UP, (3, 9, b""))
    assert pool("unique", [one], [two]) == [one, two]
    on, off = (3, 0, b""), (8, 0, b"")
    for older, newer in ((on, off), (off, on)):
        assert pool("distinct", [(b"Ca", older)], [(b"Ca", newer)]) == [(b"Ca", newer)]
    unlike = (unlike_slot(b"Ca"), UNLIKED)
    assert pool("distinct", [(b"Ca", on)], [unlike]) == [(b"Ca", (4, 0, b""))]
    assert pool("distinct", [(b"Ca", on)], [(b"Ca", on), unlike]) == [(b"Ca", on)]
    assert pool("distinct", [unlike], [(b"Ca", on)]) == [(b"Ca", on)]
    assert pool("distinct", [(b"Ca", off)], [(b"Cb", on)]) == [(b"Ca", off), (b"Cb", on)]
    kept, taken = (b"Kk1", (1, 5, b"")), (b"Xk1", (1, 0, b""))
    assert pool("sum", [kept, taken], [kept], results="keep") == [kept]


def test_windows_without_room_are_one_warning_and_a_line_each() -> None:
    memory = Memory(None)  # type: ignore[arg-type]  # it is not asked
    with capture_logs() as lines:
        for _ in range(3):
            memory.lost(EVERYTHING)
            for number in range(4):
                memory.lost((f"b{number}", "all"), full=True)
    assert [line["log_level"] for line in lines] == ["warning", "info", "info", "info"]
    assert [line["board"] for line in lines] == ["b0", "b1", "b2", "b3"]


def test_window_keeps_backing_off_after_weeks_without_room():
    memory = Memory(None)
    for _ in range(2_000):
        memory.lost(("points", "all"), full=True)
    assert memory.waiting() == [("points", "all")]
