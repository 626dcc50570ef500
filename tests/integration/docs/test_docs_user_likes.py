"""The guide's list of a user's likes agrees with the likes, in two regions of two shards."""

import asyncio
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime
from itertools import count
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from tallyring import MemberErased

from agent.shards import shard_of
from cluster.testing.ring import Ring
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.examples import run_example
from tests.unit.documents import fences, page, sections

PUZZLE_IDS = count(1000)


class Crash(Exception):
    """The game's backend stopped between two writes."""


@pytest.fixture(scope="module")
def ring():
    settings = {"ring": {"shards": 2}}
    with Ring(["eu", "us"], now=datetime(2040, 1, 2, 1, tzinfo=UTC), settings=settings) as ring:
        yield ring


def guide_in(ring, region):
    """The guide's functions and `game`, for a backend in this region."""
    text, _ = page("docs/guides/counters-and-likes.md").split("## Count views per day")
    text += sections(page("docs/guides/merge-accounts.md"), 2)["Keep likes"]
    source = "".join(block.body for block in fences(text) if block.info == "python")
    names = run_example(source, ring.client(region, timeout_s=60, after_s=30))
    ring.converge()
    return SimpleNamespace(**names)


@pytest.fixture(scope="module")
def eu(ring):
    return guide_in(ring, "eu")


@pytest.fixture(scope="module")
def us(ring):
    return guide_in(ring, "us")


@pytest.fixture
def puzzles():
    """Four new puzzles in name order, on alternating shards."""
    names = map(str, PUZZLE_IDS)
    return [
        next(name for name in names if shard_of(name.encode(), 2) == shard)
        for shard in (0, 1, 0, 1)
    ]


def listed(guide, user, limit=2):
    """All pages of a user's list. Every page but the last must be full."""
    puzzles, cursor = [], None
    while True:
        rows, cursor = guide.liked_puzzles(user, limit, cursor)
        puzzles += rows
        if cursor is None:
            assert len(rows) <= limit
            return puzzles
        assert len(rows) == limit


def like_counts(guide, puzzles):
    return [row.score for row in guide.game.lookup("likes", puzzles)]


@contextmanager
def crash_after(game, writes):
    """Interrupt the block after this many likes, and fail if it ends earlier."""
    like, numbers = game.like, count(1)

    def like_and_crash(*arguments, **options):
        written = like(*arguments, **options)
        if next(numbers) == writes:
            raise Crash
        return written

    with patch.object(game, "like", like_and_crash), pytest.raises(Crash):
        yield


def test_pages_list_each_concurrent_like_once(ring, eu, us):
    user, puzzles = "team/ann ?", [f"many-{number:03}" for number in range(120)]
    assert listed(eu, user) == []
    with ThreadPoolExecutor(20) as pool:
        list(pool.map(lambda puzzle: eu.set_like(puzzle, user, True), puzzles))
        list(pool.map(lambda puzzle: eu.set_like(puzzle, user, False), puzzles[5:20]))
    ring.converge()
    for limit in (7, 110):
        assert listed(us, user, limit) == puzzles[:5] + puzzles[20:]


def test_list_agrees_with_the_buttons_after_racing_presses(ring, eu, us, puzzles):
    with ThreadPoolExecutor(20) as pool:
        presses = [
            pool.submit(guide.set_like, puzzle, "bob", is_liked)
            for puzzle in puzzles
            for is_liked in (True, False, True, False)
            for guide in (eu, us)
        ]
    assert all(press.result() for press in presses)
    ring.converge()
    liked = [puzzle for puzzle in puzzles if eu.game.is_liked("likes", puzzle, "bob")]
    assert listed(eu, "bob") == listed(us, "bob") == liked


@pytest.mark.parametrize("writes", [1, 2])
def test_interrupted_like_is_listed_only_if_it_counts(ring, eu, us, puzzles, writes):
    user = f"cy-{writes}"
    for puzzle in puzzles:
        with crash_after(eu.game, writes):
            eu.set_like(puzzle, user, True)
    assert like_counts(eu, puzzles) == [writes - 1] * 4
    assert listed(eu, user) == (puzzles if writes == 2 else [])
    for puzzle in puzzles:
        us.set_like(puzzle, user, True)
    ring.converge()
    assert like_counts(eu, puzzles) == [1] * 4
    assert listed(eu, user) == puzzles


def test_list_follows_the_winning_change_after_a_partition(ring, eu, us, puzzles):
    ring.partition("us")
    for puzzle in puzzles[:2]:
        # The retry gives the index a higher version than the like, so the unlike beats only one.
        with crash_after(eu.game, 1):
            eu.set_like(puzzle, "dee", True)
        eu.set_like(puzzle, "dee", True)
        us.set_like(puzzle, "dee", False, us.set_like(puzzle, "dee", True))
    eu.set_like(puzzles[2], "dee", True)
    us.set_like(puzzles[3], "dee", True)
    assert (listed(eu, "dee"), listed(us, "dee")) == (puzzles[:3], puzzles[3:])
    ring.heal()
    ring.converge()
    for guide in (eu, us):
        assert like_counts(guide, puzzles) == [0, 0, 1, 1]
        assert listed(guide, "dee") == puzzles[2:]


def test_position_covers_the_like_and_its_index_entry(ring, eu, us, puzzles):
    puzzle = puzzles[1 - shard_of(b"eve", 2)]
    ring.partition("us")
    position = eu.set_like(puzzle, "eve", True)
    assert {part.partition(":")[0] for part in position.split(",")} == {"0", "1"}
    assert listed(us, "eve") == []
    ring.heal()
    assert us.liked_puzzles("eve", after=position) == ([puzzle], None)


@pytest.mark.parametrize("writes", [1, 2])
def test_interrupted_sign_in_moves_each_like_once(ring, eu, us, puzzles, writes):
    guest, user = f"guest-fay-{writes}", f"fay-{writes}"
    banned, shared, undone, delayed = puzzles
    ring.partition("us")
    for puzzle in (banned, shared, undone):
        eu.set_like(puzzle, guest, True)
    eu.set_like(undone, guest, False)
    eu.set_like(shared, user, True)
    us.set_like(delayed, guest, True)
    eu.game.ban(banned, board="likes")

    eu.game.merge_member(guest, into=user)
    with crash_after(eu.game, writes):
        eu.move_likes(guest, user)
    positions = eu.move_likes(guest, user)
    assert listed(eu, user) == [shared]
    eu.game.unban(banned, board="likes")
    ring.converge()
    assert listed(eu, user) == [banned, shared]
    assert like_counts(eu, puzzles) == [1, 1, 0, 0]

    eu.set_like(shared, user, False, positions[shared])  # a repeat must not restore this like
    ring.heal()
    ring.converge()
    us.move_likes(guest, user)
    ring.converge()
    assert (listed(eu, guest), listed(eu, user)) == ([], [banned, delayed])
    assert like_counts(eu, puzzles) == [1, 0, 0, 1]


def test_erasure_deletes_the_list_and_spares_a_puzzle_with_the_same_id(ring, eu, us, puzzles):
    erased_user = puzzle = puzzles[0]
    for user in (erased_user, "gus"):
        eu.set_like(puzzle, user, True)
    eu.game.erase(erased_user)
    ring.converge()
    with pytest.raises(MemberErased):
        list(us.game.likes("liked", erased_user))
    us.set_like(puzzle, "hal", True)
    assert listed(us, "gus") == listed(us, "hal") == [puzzle]
    assert like_counts(us, [puzzle]) == [3]


def test_list_follows_a_backfill_and_a_removal_of_likes(ring, eu, puzzles):
    for puzzle in puzzles:
        eu.press(puzzle, "bot", True)
    assert listed(eu, "bot") == []
    for puzzle in puzzles:
        for user in eu.game.likes("likes", puzzle):
            eu.game.like("liked", user, actor=f"puzzle:{puzzle}")
    assert listed(eu, "bot") == puzzles
    asyncio.run(Cli().says("remove-likes", "likes", "bot", "--url", ring.url("eu")))
    assert listed(eu, "bot") == []
