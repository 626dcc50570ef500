"""A board's cached routes always equal freshly computed ones."""

from itertools import product

from agent.boards.definition import Definition
from agent.boards.windows.retention_marks import RetentionMarks, cell_of
from agent.boards.windows.routing import WindowRouting
from agent.boards.windows.spec import WindowSpec
from agent.crdt.cell import Row
from agent.crdt.slot import Kind
from tests.unit.core_agents import HOUR_MS, NOW_MS, three

MIDNIGHT = NOW_MS + 11 * HOUR_MS
GRACE_MS = 600_000


def daily_board():
    windows = (WindowSpec("day", grace="10m"), WindowSpec("all"))
    (agent,) = three(Definition(rule="sum", windows=windows), names="a")
    return agent.board("b")


def routes(board, marks, agent, now_ms, at_ms):
    cached = WindowRouting(board.counted, marks, agent, now_ms, board.route_cache).at(at_ms)
    assert cached == WindowRouting(board.counted, marks, agent, now_ms).at(at_ms)
    return cached


def test_later_batch_reuses_the_routes():
    board, marks = daily_board(), RetentionMarks()
    first = routes(board, marks, "a", NOW_MS, NOW_MS)
    assert routes(board, marks, "a", NOW_MS + 5, NOW_MS + 1) is first


def test_cache_follows_the_clock_and_the_entry_in_both_directions():
    board, marks = daily_board(), RetentionMarks()
    times = (NOW_MS, MIDNIGHT - 1, MIDNIGHT, MIDNIGHT + GRACE_MS - 1, MIDNIGHT + GRACE_MS)
    for steps in product(product(times, times), repeat=2):
        for now_ms, at_ms in steps:
            is_closed = at_ms < MIDNIGHT and now_ms >= MIDNIGHT + GRACE_MS
            assert len(routes(board, marks, "a", now_ms, at_ms).closed) == is_closed


def test_cache_follows_marks_that_change_in_place():
    board, marks = daily_board(), RetentionMarks()
    day = board.counted[0]
    assert not routes(board, marks, "a", NOW_MS, NOW_MS).closed
    key, value = cell_of(Kind.CLOSE, day.marks, "a", day.series.at(NOW_MS))
    marks.take(Row(*key, *value, 1, 1))
    assert routes(board, marks, "a", NOW_MS, NOW_MS).closed
    assert not routes(board, marks, "other", NOW_MS, NOW_MS).closed
