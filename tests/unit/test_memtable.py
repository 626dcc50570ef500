"""Memtables are read while other threads go on."""

from __future__ import annotations

import sys
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest

from agent.boards.catalog import Catalog
from agent.crdt.cell import Row
from agent.replica.membership import Ring
from agent.replica.state import State
from agent.store.memtable import Memtable, View

SPACE = b"space"
STATE = State("eu-1", 5, 6, 0, 0, 0, {}, {}, {}, Catalog(), Ring())
MEMBERS = 20_000


@pytest.fixture
def _hasty_threads() -> Iterator[None]:
    """Threads take turns as often as they can."""
    before = sys.getswitchinterval()
    sys.setswitchinterval(1e-6)
    yield
    sys.setswitchinterval(before)


@pytest.mark.usefixtures("_hasty_threads")
def test_a_space_is_looked_at_while_members_come() -> None:
    memtable = Memtable()
    view = View(STATE, MEMBERS, 0, (memtable,))

    def enter_members() -> None:
        for number in range(MEMBERS):
            row = Row(SPACE, b"%d" % number, b"B", 1, 0, b"", 5, 1)
            memtable.put(number, number, [row], {})

    with ThreadPoolExecutor(1) as threads:
        entered = threads.submit(enter_members)
        while not entered.done():
            view.has_cell(SPACE)
        entered.result()
    assert view.has_cell(SPACE)
    assert not view.has_cell(b"another")
