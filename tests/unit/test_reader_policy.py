"""The erasures that shard 0 sends to a reader."""

from agent.boards.erasures import Erasures, id_of, key_cell, tombstone_cell
from agent.crdt.cell import Row

KEY = b"k" * 16


def with_erased(erasures, name):
    cells = [key_cell(KEY), (tombstone_cell(id_of(name, KEY)), (1, 5, name))]
    return erasures.with_rows(Row(*key, *value, 1, 1) for key, value in cells)


def test_reader_recognizes_erased_names_without_receiving_them():
    source, copy = Erasures(), Erasures()
    for name in (b"first", b"second"):
        before, source = source, with_erased(source, name)
        changes = source.hashes_since(before)
        assert name.decode() not in repr(changes)
        assert not copy.closed(name)
        copy = copy.with_hashes(changes)
    assert [copy.closed(name) for name in (b"first", b"second", b"other")] == [True, True, False]
    assert source.hashes_since(source) is None
