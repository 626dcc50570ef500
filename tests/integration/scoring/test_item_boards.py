"""Acts on a user leave the item with the same ID alone, on one shard and on two."""

import pytest
from tallyring.redis import Reader

from tests.integration.fixtures.counter_rig import Regions
from tests.waiting import eventually

DAY = {"name": "day", "grace": "0s"}


@pytest.fixture(scope="module", params=[1, 2])
def ring(request):
    with Regions(request.param) as ring:
        ring.define("likes", rule="distinct", members="items")
        windows, groups = [{"name": "all"}, DAY], [{"name": "topic"}]
        ring.define("views", rule="sum", members="items", windows=windows, groups=groups)
        ring.define("hot", rule="trend", members="items")
        ring.define("xp", rule="sum", windows=windows)
        yield ring


def post(ring, name, region):
    for user in (name, "ann", "bob"):
        region("PUT", f"boards/likes/actors/{name}/{user}")
    views = {"member": name, "add": 900, "key": "first", "at": ring.now.isoformat()}
    region("POST", "boards/views/entries", views | {"groups": {"topic": name}})
    for board in ("hot", "xp"):
        region("POST", f"boards/{board}/entries", {"member": name, "add": 5})
    return views


async def shows(ring, name, **expected):
    def scores(region):
        return {board: dict(region.ranked(board)).get(name) for board in expected}

    ring.converge()
    await eventually(lambda: [*map(scores, ring.both)] == [expected] * 2)


async def erase(ring, name):
    eu, _ = ring.both
    eu("DELETE", f"members/{name}")
    await eventually(lambda: eu("GET", f"members/{name}")["complete"])


async def test_erasure_keeps_the_item_and_removes_the_actor(ring):
    eu, us = ring.both
    ring.partition("us")
    views = post(ring, "42", us)
    assert us("DELETE", "members/42", dry_run="true")["cells"].keys() == {"xp"}
    eu("DELETE", "members/42")
    eu("POST", "boards/views/entries", views)  # a retry, which must count once
    ring.heal()
    await erase(ring, "42")
    await shows(ring, "42", likes=3, views=900, hot=5, xp=None)
    for region in (eu, us):
        assert region("GET", "boards/likes/actors/42")["actors"] == ["ann", "bob"]
        assert region.send("PUT", "boards/likes/actors/7/42").code == "member_erased"
        assert region.ranked("views", group="topic:42") == [("42", 900)]
        assert region("GET", "explain/views/42")["score"] == 900
        assert region("GET", "boards/views/history/42")["periods"][-1]["score"] == 900
        region("POST", "boards/views/entries", views)
    eu("PUT", "boards/likes/actors/42/cy")
    await shows(ring, "42", likes=4, views=900)
    assert us.lookup("likes", ["42"], "42")[0].items() >= {"score": 4, "present": False}.items()
    eu("PUT", "boards/views/entries/42", {"score": 7, "reason": "bots"}, window="all")
    await shows(ring, "42", views=7)


async def test_only_a_ban_on_its_board_hides_an_item(ring):
    eu, us = ring.both
    post(ring, "43", eu)
    eu("PUT", "bans/43")
    await shows(ring, "43", likes=3, views=900, hot=5, xp=None)
    assert not us("GET", "boards/likes/bans/43")["hidden"]
    ban = eu("PUT", "boards/likes/bans/43")
    assert (ban["board"], ban["hidden"], ban["scored"]) == ("likes", True, True)
    assert [ban["board"] for ban in eu("GET", "explain/likes/43")["bans"]] == ["likes"]
    await erase(ring, "43")
    await shows(ring, "43", likes=None, views=900)
    assert [ban["board"] for ban in us("GET", "bans", member="43")["bans"]] == ["likes"]
    us("DELETE", "boards/likes/bans/43")
    us("PUT", "boards/views/windows/all/disqualifications/43")
    await shows(ring, "43", likes=3, views=None)


def test_item_does_not_show_the_profile_of_its_namesake(ring):
    eu, _ = ring.both
    post(ring, "47", eu)
    eu("PUT", "profiles/47", {"name": "Ann"})
    ring.converge()
    reads = [{"board": board, "member": "47"} for board in ("xp", "likes")]
    player, item = eu("POST", "ranks", {"reads": reads}, profiles="true")["reads"]
    assert (player["profile"]["name"], item["profile"]) == ("Ann", None)
    page = eu("GET", "boards/likes/entries", profiles="true")
    assert {row["profile"] for row in page["entries"]} == {None}
    with Reader(ring.redis_url("eu")) as reader:
        assert reader.rank("xp", 47, profiles=True).profile.name == "Ann"
        assert reader.rank("likes", 47, profiles=True).profile is None


def test_members_is_fixed_at_creation(ring):
    eu, _ = ring.both
    definition = eu("GET", "boards/likes")["definition"]
    assert not eu("PUT", "boards/likes", definition)["changed"]
    assert eu.send("PATCH", "boards/xp", {"members": "items"}).code == "board_conflict"
    assert (
        eu.send("PUT", "boards/likes", {"rule": "distinct", "members": "players"}).code
        == "board_conflict"
    )
    assert (
        eu.send("POST", "boards/likes/reset", {"rule": "distinct", "members": "players"}).code
        == "board_conflict"
    )


async def test_final_standings_of_a_retired_item_board_have_no_profiles(ring):
    eu, path = ring.both[0], f"boards/old/windows/day:{ring.now.date()}/final"
    ring.define("old", rule="sum", members="items", windows=[DAY])
    eu("POST", "boards/old/entries", {"member": "48", "add": 1})
    eu("PUT", "profiles/48", {"name": "Ann"})
    ring.advance(days=1)
    await eventually(lambda: eu.send("GET", path).status == 200)
    eu("DELETE", "boards/old")
    rows = *eu("GET", path, profiles="true")["entries"], eu("GET", f"{path}/48", profiles="true")
    assert [row["profile"] for row in rows] == [None, None]
