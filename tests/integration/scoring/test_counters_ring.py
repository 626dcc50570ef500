"""Counters, feeds and histories in two regions, on one shard and on four."""

from datetime import timedelta
from random import Random

import pytest
from redis import Redis

from tests.integration.fixtures.counter_rig import Regions


@pytest.fixture(scope="module", params=[1, 4])
def started(request):
    with pytest.MonkeyPatch.context() as patch:
        # The suite's wait exceeds the timeout between shards, which would end it with `busy`.
        patch.setenv("TALLYRING_API_AFTER_WAIT_S", "8")
        with Regions(request.param) as ring:
            yield ring


@pytest.fixture
def ring(started):
    yield started
    started.heal()


def values(ring, name):
    ring.converge()
    return [region("GET", f"counters/{name}")["value"] for region in ring.both]


def test_import_adds_to_earlier_increments_once(ring):
    eu, us = ring.both
    eu("POST", "counters/home", {"by": 2})
    for region in (eu, us):
        region(
            "POST", "boards/counters/import/scores", {"entries": [{"member": "home", "score": 110}]}
        )
    assert values(ring, "home") == [112, 112]


def test_concurrent_resets_subtract_once_and_keep_later_increments(ring):
    eu, us = ring.both
    eu("POST", "counters", {"quiet": 10, "busy": 10})
    ring.converge()
    ring.partition("us")
    for region in (eu, us):
        for name in ("quiet", "busy"):
            change = region("PUT", f"counters/{name}", {"value": 0})
            assert (change["previous"], change["value"]) == (10, 0)
        region("POST", "counters/busy", {"by": 1})
    assert values(ring, "busy") == [1, 1]
    ring.heal()
    assert (values(ring, "quiet"), values(ring, "busy")) == ([0, 0], [2, 2])


def test_retry_of_a_reset_keeps_the_increments_since(ring):
    eu, _ = ring.both
    reset = {"value": 5, "key": "reset-1", "at": ring.now.isoformat()}
    eu("PUT", "counters/retried", reset)
    eu("POST", "counters/retried", {"by": 1})
    assert not eu("PUT", "counters/retried", reset)["changed"]
    assert values(ring, "retried") == [6, 6]
    assert eu.send("PUT", "counters/retried", {"value": 2**53}).body["detail"].startswith("value:")


def test_deleted_counter_is_unlisted_until_it_counts_again(ring):
    eu, us = ring.both
    with Redis.from_url(ring.redis_url("us")) as redis:
        eu("POST", "counters/gone", {"by": 7})
        assert values(ring, "gone") == [7, 7]
        (key,) = redis.keys("*gone")
        assert eu("DELETE", "counters/gone")["previous"] == 7
        assert values(ring, "gone") == [0, 0]
        assert (us("GET", "counters", prefix="gone")["counters"], redis.get(key)) == ([], None)
        us("POST", "counters/gone", {"by": 3})
        assert (values(ring, "gone"), redis.get(key)) == ([3, 3], b"3")
    assert eu("GET", "counters", prefix="gone")["counters"] == [{"name": "gone", "value": 3}]


def test_key_retention_of_counters_can_be_raised(ring):
    eu, us = ring.both
    old = {"by": 5, "key": "k", "at": (ring.now - timedelta(minutes=90)).isoformat()}
    assert eu.send("POST", "counters/downloads", old).code == "key_expired"
    eu("PATCH", "boards/counters", {"key_retention": "1d"})
    ring.converge()
    delayed = old | {"at": ring.now.isoformat()}
    ring.advance(minutes=90)
    for region in (eu, us):
        region("POST", "counters/downloads", delayed)
    assert values(ring, "downloads") == [5, 5]
    for patch in ({"windows": [{"name": "day"}]}, {"members": "items"}, {"grow_only": True}):
        assert eu.send("PATCH", "boards/counters", patch).code == "board_conflict"


def test_list_by_prefix_skips_nothing_while_counters_change(ring):
    eu, random = ring.both[0], Random(1)
    names = ["page:", "page:é", *(f"page:{n}" for n in range(1500))]
    eu("POST", "counters", dict.fromkeys([*names, "page", "page9é", "page;"], 1))
    eu("PUT", "boards/counters/bans/page:7")  # hides a rank, but no value
    listed = []
    for number, page in enumerate(eu.pages("counters", prefix="page:", limit=130)):
        assert len(page["counters"]) <= 130
        listed += [row["name"] for row in page["counters"]]
        eu("POST", "counters", dict.fromkeys([*random.sample(names, 50), f"page:{number}+"], 9))
    assert listed == sorted(set(listed))
    assert [name for name in listed if "+" not in name] == sorted(names)
    assert eu.lookup("counters", ["page:7", "page", "never"]) == [
        {"member": "page:7", "score": eu("GET", "counters/page:7")["value"]},
        {"member": "page", "score": 1},
        {"member": "never", "score": 0},
    ]


BOARDS = {
    "sum": ({"rule": "sum", "decimals": 1}, lambda n: {"add": (n - 4) / 2}),
    "best": ({"rule": "best", "order": "low"}, lambda n: {"score": n, "data": {"car": n}}),
    "mean": ({"rule": "mean", "min_entries": 2}, lambda n: {"add": n}),
    "distinct": ({"rule": "distinct", "members": "players"}, lambda n: {"actor": f"a{n}"}),
    "unique": ({"rule": "unique", "members": "players"}, lambda n: {"actor": f"a{n}"}),
    "trend": ({"rule": "trend", "members": "players", "half_life": "1h"}, lambda n: {"add": n}),
    "sliding": ({"rule": "sum", "windows": [{"name": "last:7d"}]}, lambda n: {"add": n}),
    "divided": ({"rule": "sum", "groups": [{"name": "league", "size": 9}]}, lambda n: {"add": n}),
}


@pytest.mark.parametrize("board", BOARDS)
def test_listed_and_looked_up_scores_equal_the_ranked_ones(ring, board):
    (definition, entry), eu, random = BOARDS[board], ring.both[0], Random(2)
    ring.define(board, **definition)
    eu("PUT", f"boards/{board}/bans/m3")
    entries = [{"member": f"m{n % 700}"} | entry(random.randint(1, 9)) for n in range(1200)]
    after = eu("POST", f"boards/{board}/entries", {"entries": entries})["position"]
    pages = eu.pages(f"boards/{board}/entries", limit=1000, after=after)
    ranked = [row for page in pages for row in page["entries"]]
    listed = [
        row for page in eu.pages(f"boards/{board}/scores", limit=600) for row in page["scores"]
    ]
    listed.sort(key=lambda row: (row["sort_key"], row["member"]), reverse=board != "best")
    fields = "member", "score", "reached_at", "data"
    assert len(ranked) > 90
    assert [[*map(row.get, fields)] for row in listed] == [
        [*map(row.get, fields)] for row in ranked
    ]
    rows = eu.lookup(board, [*(row["member"] for row in ranked[:90]), "m3", "never"], after=after)
    empty = None if board in ("best", "mean", "trend") else 0
    assert [row["score"] for row in rows] == [*(row["score"] for row in ranked[:90]), empty, empty]
    assert [row["member"] for row in rows if row.get("hidden")] == ["m3"]


@pytest.mark.parametrize("window", ["all", "last:7d"])
def test_feed_has_counts_and_the_likes_of_one_user(ring, window):
    (eu, us), random, board = ring.both, Random(3), f"feed-{window[:3]}"
    ring.define(board, rule="distinct", members="players", windows=[{"name": window}])
    likes = {str(item): set() for item in range(100)}
    for _ in range(2):
        ring.advance(days=1)
        entries = []
        for _ in range(400):
            item, user, is_like = (
                str(random.randrange(90)),
                random.choice("abc"),
                random.random() < 0.7,
            )
            (likes[item].add if is_like else likes[item].discard)(user)
            entries.append({"member": item, "actor": user, "present": is_like})
        after = eu("POST", f"boards/{board}/entries", {"entries": entries})["position"]
        rows = us.lookup(board, [*likes], "a", after=after)
        assert [(row["member"], row["score"], row["present"]) for row in rows] == [
            (item, len(users), "a" in users) for item, users in likes.items()
        ]
    assert us.lookup(board, []) == []
    too_many = us.send("POST", f"boards/{board}/lookup", {"members": ["1"] * 101})
    assert (too_many.code, "100" in too_many.body["detail"]) == ("too_large", True)
    assert us.send("POST", "boards/counters/lookup", {"members": [], "actor": "a"}).status == 400


def test_unlike_with_after_follows_a_like_from_another_region(ring):
    eu, us = ring.both
    ring.define("undo", rule="distinct", members="players")
    paths = [f"boards/undo/actors/{item}/ann" for item in range(20)]
    ring.partition("us")
    after = eu("PUT", paths[0])["position"]
    assert us.send("DELETE", paths[0], after=after).code == "too_stale"
    ring.heal()
    ring.converge()
    for path in paths:
        us("DELETE", path, after=eu("PUT", path)["position"])
    ring.converge()
    assert {score for _, score in eu.ranked("undo")} == {0}


def test_history_has_zero_for_an_empty_day_and_null_for_an_expired_one(ring):
    eu, us = ring.both
    windows = [{"name": "all"}, {"name": "day", "keep": "3d", "zone": "America/New_York"}]
    ring.define("views", rule="sum", windows=[*windows, {"name": "hour"}])
    first = ring.now.date()
    for views in (9, 1, 0, 3, 4):
        if views:
            eu("POST", "boards/views/entries", {"member": "7", "add": views})
        ring.converge()
        ring.advance(days=1)

    def scores(**query):
        return [row["score"] for row in us("GET", "boards/views/history/7", **query)["periods"]]

    assert scores(start=first) == [None, None, 0, 3, 4, 0]
    assert scores(start=f"day:{first}", end="2050-01-01", limit=2) == [4, 0]
    yesterday = first + timedelta(days=4)
    assert scores(start=yesterday, end=yesterday) == [4]
    assert sorted(scores(window="hour", start=yesterday, end=yesterday)) == [0] * 23 + [4]
    assert (len(scores()), scores(start="2050-01-01")) == (30, [])
    for query, code in (
        ({"start": "0001-01-01"}, "too_large"),
        ({"start": yesterday, "end": first}, "malformed"),
        ({"start": "2040-02-31"}, "malformed"),
        ({"end": "yesterday"}, "malformed"),
        ({"window": "all"}, "unknown_window"),
    ):
        assert us.send("GET", "boards/views/history/7", **query).code == code
