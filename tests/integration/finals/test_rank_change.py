"""`compare` adds certified ranks to every kind of read, on each shard and through a reader."""

import json
from random import Random

import pytest
import pytest_asyncio

from tests.integration.fixtures.history_rig import running_history
from tests.integration.fixtures.regions_rig import at
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

ABSENT = "absent"
YESTERDAY = {"dee": 9, "bob": 7, "cy": 7, "ann": 3}
TODAY = {"ann": 8, "zoe": 6, "bob": 4, "cy": 2}
RANKS = {"ann": 4, "zoe": None, "bob": 2, "cy": 2}
UNKNOWN = dict.fromkeys(TODAY, ABSENT)


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def region(request, tmp_path_factory):
    async with running_history(tmp_path_factory.mktemp("redis"), request.param) as region:
        yield region


def ranks(response):
    if "code" in response:
        return response["code"], response["detail"].partition(":")[0]
    rows = response["entries"] if "entries" in response else [response, *response["neighbors"]]
    return {row["member"]: row.get("compared_rank", ABSENT) for row in rows}


def state_and_ranks(response):
    return response["compared"]["state"], ranks(response)


async def two_days(region, board, **options):
    await region.board(board, ties="shared", **options)
    await region.enter(board, YESTERDAY)
    day = await region.close_day(board)
    await region.enter(board, TODAY)
    return day, f"/v1/boards/{board}"


async def test_every_kind_of_read(region):
    day, board = await two_days(region, "kinds")
    for compare in ("previous", "previous:day", day):
        path = f"{board}/entries?compare={compare}"
        assert await region.everywhere(path, ranks) == RANKS
        compared = await region.everywhere(path, lambda response: response["compared"])
        assert compared == {"window": day, "state": "certified", "version": 0}
    assert await region.everywhere(f"{board}/entries/zoe?neighbors=2&compare={day}", ranks) == RANKS
    friends = {"members": ["ann", "bob", "cy", "zoe"]}
    among = await region.everywhere(f"{board}/among?compare={day}", ranks, friends)
    assert among == {"ann": 3, "zoe": None, "bob": 1, "cy": 1}
    cases = [
        ({}, RANKS),
        ({"member": "ann"}, {"ann": 4}),
        ({"member": "dee"}, ("not_ranked", "member")),
        ({"member": "zoe"}, {"zoe": None}),
        ({"member": "bob", "compare": None}, {"bob": ABSENT}),
        ({"member": "bob", "neighbors": 2}, RANKS),
        ({"members": ["ann", "dee"]}, {"ann": 2}),
        ({"member": "ann", "window": day, "final": True}, ("malformed", "compare")),
        ({"compare": ""}, ("malformed", "compare")),
    ]
    body = {"reads": [{"board": "kinds", "compare": day} | read for read, _ in cases]}
    results = await region.everywhere("/v1/ranks", lambda each: [*map(ranks, each["reads"])], body)
    assert results == [expected for _, expected in cases]
    await region.next_day(5)
    await region.enter("kinds", TODAY)
    assert (await region.ask("a", "GET", f"{board}/entries?window={day}"))[0] == 404
    assert await region.everywhere(f"{board}/entries?compare={day}", ranks) == RANKS


async def test_page_cache(region):
    _, board = await two_days(region, "points")
    tags = set()
    for query, expected in [
        ("", UNKNOWN),
        ("&compare=previous", RANKS),
        ("&compare=day", UNKNOWN),
    ] * 2:
        async with region.session.get(f"{region.urls[0]}{board}/entries?limit=9{query}") as cached:
            assert ranks(await cached.json()) == expected
            tags.add(cached.headers["ETag"])
    assert len(tags) == 3


async def test_members_scattered_over_several_chunks(region):
    members = [f"m{number}" for number in range(3_500)]
    await region.board("large", order="low")
    await region.enter("large", {member: rank for rank, member in enumerate(members, 1)})
    await region.close_day("large")
    today = Random(1).sample(members, 600)
    await region.enter("large", {member: rank for rank, member in enumerate(today, 1)})
    for limit in (3, 600):
        path = f"/v1/boards/large/entries?compare=previous&limit={limit}"
        assert await region.everywhere(path, ranks) == {m: int(m[1:]) + 1 for m in today[:limit]}


async def test_groups_and_divisions(region):
    groupings = [{"name": "clan"}, {"name": "pool", "size": 30}]
    await region.board("clans", groups=groupings)
    red, blue = ({"clan": color, "pool": color} for color in ("red", "blue"))
    await region.enter("clans", YESTERDAY, groups={"dee": blue, "bob": blue, "cy": red, "ann": red})
    await region.close_day("clans")
    await region.board("clans", groups=[*groupings, {"name": "city"}])
    await region.enter("clans", TODAY, groups=dict.fromkeys(TODAY, red | {"city": "Rome"}))

    def read(what):
        path = f"/v1/boards/clans/entries{what}&compare=previous"
        return region.everywhere(path, state_and_ranks)

    for what in ("?group=clan:red", "?group=clan&group_of=cy", "/zoe?group=clan&neighbors=2"):
        assert await read(what) == ("certified", {"ann": 2, "zoe": None, "bob": None, "cy": 1})
    assert await read("?group=city:Rome") == ("not_certified", UNKNOWN)
    assert await read("/cy?group=pool") == ("certified", {"cy": 1})
    assert await read("/bob?group=pool") == ("certified", {"bob": None})


async def test_moderation_changes_ranks_only_through_a_revision(region):
    await region.board("fair")
    await region.enter("fair", {"cheat": 9, "gone": 8, "ann": 1})
    day = await region.close_day("fair")
    await region.enter("fair", {"ann": 1})
    await region.send("a", "PUT", "/v1/bans/cheat", {})
    path = "/v1/boards/fair/entries?compare=previous"
    assert await region.everywhere(path, ranks) == {"ann": 3}
    assert (await region.certify("a", "fair", day, revise=True, reason="a bot"))[0] == 200
    await region.final("a", "fair", day, version=1)
    assert await region.everywhere(path, lambda each: each["compared"]["version"]) == 1
    friends = {"members": ["ann", "gone"]}
    assert await region.everywhere(path.replace("entries", "among"), ranks, friends) == {"ann": 2}
    await region.send("a", "DELETE", "/v1/members/gone")
    assert await region.everywhere(path, ranks) == {"ann": 2}
    assert await region.everywhere(path.replace("entries", "among"), ranks, friends) == {"ann": 1}


async def test_stream_gains_ranks_once_the_window_is_certified(region):
    await region.board("late", ties="shared", window={"grace": "13h"})
    await region.enter("late", YESTERDAY)
    await region.next_day()
    await region.enter("late", TODAY)
    waiting = await region.everywhere("/v1/boards/late/entries?compare=previous", state_and_ranks)
    assert waiting == ("not_certified", UNKNOWN)
    signed = (await region.send("a", "POST", "/v1/boards/late/live?compare=previous"))["url"]
    async with region.session.get(region.urls[-1] + signed) as stream:

        async def next_page():
            await stream.content.readuntil(b"data: ")
            return state_and_ranks(json.loads(await stream.content.readline()))

        assert await next_page() == waiting
        await region.set_clock(at(days=region.days, hours=2))
        await eventually(next_page, equals=("certified", RANKS))


async def test_windows_without_history(region):
    await region.next_day()
    season = {"name": "season:cup", "start": region.now, "every": "7d", "duration": "2d"}
    windows = [{"name": name} for name in ("day", "all", "last:24h")]
    windows += [{"name": "week", "certify": False}, season]
    await region.define("none", rule="sum", windows=windows)
    await region.enter("none", TODAY)
    path = "/v1/boards/none/entries?compare="
    for query in (
        *("all", "last:24h", "previous:week", "x" * 300),
        *("previous&window=all", "previous:day&window=all", "previous&window=last:24h"),
    ):
        assert await region.everywhere(path + query, ranks) == ("malformed", "compare"), query
    assert await region.everywhere(path + "tomorrow", ranks) == ("unknown_window", "compare")
    for query in ("previous", "previous:season:cup", "previous&window=season:cup"):
        assert await region.everywhere(path + query, state_and_ranks) == ("not_certified", UNKNOWN)
    assert (await region.ask("a", "GET", "/v1/boards/none/live?compare=all"))[0] == 400


async def test_ranks_are_unknown_while_shard_0_is_down(region):
    _, board = await two_days(region, "outage")
    path = f"{board}/entries?compare=previous"
    assert await region.everywhere(path, ranks) == RANKS
    await region.ring.stop("a")
    try:
        _, response = await region.at_url(region.urls[-1], path)
        assert state_and_ranks(response) == ("unavailable", UNKNOWN)
    finally:
        await region.start("a")
