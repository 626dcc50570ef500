"""A feed cursor never skips an entry, in whichever region it is used."""

import sqlite3
from contextlib import ExitStack, closing
from random import Random

import pytest

from agent.errors import Malformed
from agent.finals.feed_cursor import FeedCursor, parse_feed_cursor, read_feed
from agent.store.lists.feed import FeedEntry, append, feed_id
from agent.store.schema import DERIVED


@pytest.fixture
def feeds():
    with ExitStack() as stack:
        regions = [stack.enter_context(closing(sqlite3.connect(":memory:"))) for _ in range(3)]
        for db in regions:
            db.executescript(f"CREATE TABLE finals (space, hash); {DERIVED}")
        yield regions


def add(db, numbers):
    append(db, (FeedEntry(feed_id(b"w", n), "ab"[n % 2], str(n).encode()) for n in numbers))


def read(db, text, board=None, limit=1_000):
    bodies, cursor = read_feed(db, parse_feed_cursor(text, board), board, limit)
    return [*map(int, bodies)], cursor.text(board)


@pytest.mark.parametrize("board", [None, "a"])
@pytest.mark.parametrize("seed", range(20))
def test_reader_that_changes_regions_receives_everything(feeds, seed, board):
    rng, received, cursor = Random(seed), set(), None
    for step in range(150):
        db = rng.choice(feeds)
        add(db, rng.choices(range(max(0, step // 2 - 6), step // 2 + 1), k=rng.randrange(4)))
        if rng.random() < 0.05:  # restored from a backup
            db.execute("DELETE FROM final_feed WHERE number > ?", (rng.randrange(step + 1),))
        db, limit = rng.choice(feeds), rng.choice((1, 3, 100))
        numbers, cursor = read(db, cursor, board, limit)
        received.update(numbers)
        if len(numbers) < limit:
            assert received >= set(read(db, None, board)[0])
    assert len(received) > 20
    assert board is None or all(number % 2 == 0 for number in received)


def test_one_region_repeats_nothing(feeds):
    db, received, cursor = feeds[0], [], None
    for start in range(0, 60, 5):
        add(db, range(start + 5))
        numbers, cursor = read(db, cursor, limit=4)
        received += numbers
    assert received + read(db, cursor)[0] == list(range(60))


def test_failover_repeats_only_what_follows_a_common_set(feeds):
    first, second, _ = feeds
    add(first, [*range(500), 500, 502])
    add(second, [*reversed(range(500)), 501, 500, 502])
    _, cursor = read(first, None)
    numbers, cursor = read(second, cursor)
    assert numbers == [501, 500, 502]
    add(first, [503])
    assert read(first, cursor)[0] == [503]


def test_a_version_that_is_certified_again_after_a_restore_is_listed_again(feeds):
    db = feeds[0]
    add(db, range(3))
    append(db, [FeedEntry(feed_id(b"w", 3), "a", b"3", b"paid")])
    _, cursor = read(db, None)
    db.execute("DELETE FROM final_feed WHERE number > 3")
    append(db, [FeedEntry(feed_id(b"w", 3), "a", b"3", b"other")])
    assert read(db, cursor)[0][-1:] == [3]


@pytest.mark.parametrize("text", ["", "x", "é", "A" * 300, FeedCursor().text("other")])
def test_invalid_cursor_is_rejected(text):
    with pytest.raises(Malformed, match="cursor"):
        parse_feed_cursor(text, None)
