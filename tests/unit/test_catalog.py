"""The windows that versions of a catalog share."""

from agent.boards.catalog import Catalog
from agent.boards.definition import COUNTERS
from agent.crdt.adjustment import MARKED, REMOVALS_MARKER


def test_catalogs_share_a_cached_window_only_while_its_board_is_equal():
    original = Catalog()
    space = original.board(COUNTERS).space
    writer, projector = (
        original.with_changes({COUNTERS: {REMOVALS_MARKER: MARKED}}) for _ in range(2)
    )
    assert writer.window_of(space) is projector.window_of(space)
    assert writer.window_of(space).board.has_removals
    assert not original.window_of(space).board.has_removals
