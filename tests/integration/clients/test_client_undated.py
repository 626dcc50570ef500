"""An entry with a caller's key and no `at` counts once within `key_retention`."""

from datetime import timedelta

import pytest
from tallyring import Entry, KeyConflict

from cluster.testing.ring import Ring


@pytest.fixture(scope="module")
def ring():
    with Ring(("eu", "us")) as running:
        yield running


def create(ring, board, **definition):
    game = ring.client("eu")
    game.create(board, **{"rule": "sum", **definition})
    ring.converge()
    return game


@pytest.mark.parametrize(
    ("board", "options", "minutes"),
    [
        ("seconds", {}, 0.1),
        ("minutes", {}, 31),
        ("hour", {}, 59),
        ("days", {"key_retention": "3d"}, 4_000),
        ("kept", {"results": "keep", "windows": ["year"]}, 31),
        ("mean", {"rule": "mean"}, 31),
    ],
)
def test_a_repeated_call_counts_once(ring, board, options, minutes):
    game = create(ring, board, **options)
    first = game.add(board, "ann", 5, key="order-77")
    ring.advance(minutes=minutes)
    second = game.add(board, "ann", 5, key="order-77")
    assert (second.duplicate, second.score) == (True, first.score)
    with pytest.raises(KeyConflict):
        game.add(board, "ann", 6, key="order-77")


def test_a_key_is_new_after_its_retention(ring):
    game = create(ring, "again")
    game.add("again", "ann", 5, key="bonus")
    ring.advance(minutes=61)
    assert game.add("again", "ann", 5, key="bonus").score == {"all": 10}


def test_two_entries_of_one_write_count_once(ring):
    game = create(ring, "batch")
    entries = [Entry("batch", "ann", add=5, key="k", groups={}) for _ in range(2)]
    assert [each.score for each in game.write(*entries)] == [{"all": 5}] * 2


@pytest.mark.parametrize("options", [{}, {"results": "keep"}], ids=["records", "results"])
def test_a_repeat_after_midnight_adds_nothing_to_the_new_day(ring, options):
    board = f"night{len(options)}"
    game = create(ring, board, windows=["day"], **options)
    ring.set_time(ring.now.replace(hour=23, minute=50) + timedelta(days=1))
    first = game.add(board, "ann", 5, key="order-77")
    ring.advance(minutes=31)
    second = game.add(board, "ann", 5, key="order-77")
    assert (second.duplicate, second.score) == (True, first.score)
    assert game.top(board, after=second).total == 0


def test_both_sides_of_a_partition_count_once(ring):
    eu, us = create(ring, "split"), ring.client("us")
    ring.partition("us")
    eu.add("split", "ann", 5, key="order-77")
    ring.advance(minutes=45)
    assert not us.add("split", "ann", 5, key="order-77").duplicate
    ring.heal()
    ring.converge()
    ring.converge()
    assert [game.rank("split", "ann").score for game in (eu, us)] == [5, 5]
