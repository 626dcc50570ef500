"""The stored names of a family's members never change."""

import pytest

from agent import pairs


@pytest.mark.parametrize(
    ("version", "stored", "generation"),
    [(0, b"ann\x008f3a", 0), (2, b"ann\x008f3a#00000002", 1), (26, b"ann\x008f3a#0000001a", 13)],
)
def test_encoding_is_frozen(version, stored, generation):
    assert pairs.pair_of(b"ann", pairs.label_of("8f3a", version)) == stored
    label = pairs.label_in(stored)
    assert pairs.member_of(stored) == b"ann"
    assert pairs.subboard_name("track.*", label) == "track.8f3a"
    assert pairs.generation_in(label) == generation


def test_labels_sort_by_name_and_then_by_version():
    boards = [("a", 0), ("a", 2), ("a", 16), ("a-", 0), ("a.b", 0), ("a0", 0), ("aa", 0)]
    assert sorted(boards, key=lambda board: pairs.label_of(*board)) == boards
