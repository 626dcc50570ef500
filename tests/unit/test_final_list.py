"""A list finds each member's row, wherever it is in a chunk."""

import sqlite3
from contextlib import closing

import pytest

from agent.boards.finals.rows import NO_HEADER, FinalRow, PartPlace, pack_chunk, row_in
from agent.store.lists.list_file import ListReader, write_list


def row_of(number):
    groups = {"country": "DE"} if number % 3 else None
    part = PartPlace(0, number, is_uncertain=True) if number % 5 == 0 else None
    return FinalRow(number + 1, -number, number or None, b"m%d" % number, bytes(16), groups, part)


@pytest.mark.parametrize("members", [1, 20, 21, 35, 36, 60])
def test_every_member_is_found(members):
    rows = [row_of(number) for number in range(members)]
    with closing(sqlite3.connect(":memory:", isolation_level=None)) as db:
        write_list(db, b"window", NO_HEADER, rows, chunk_rows=20)
        reader = ListReader(db)
        assert [reader.find(row.member) for row in rows] == rows
        assert reader.find(b"nobody") is None
        assert ListReader(db, lambda _name: True).find(rows[-1].member) is None


@pytest.mark.parametrize("rows", [2, 20])
def test_a_row_beyond_the_end_of_a_chunk_is_corrupt(rows):
    with pytest.raises(ValueError, match="missing"):
        row_in(pack_chunk([row_of(number) for number in range(rows)]), rows)
