"""`compare=yesterday` in every kind of read, on each shard and through a reader."""

import json
from random import Random

import pytest
import pytest_asyncio

from agent.ranks.estimates import EXACT_RANKS
from tests.integration.docs.test_docs_recipes import Terminal
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.history_rig import running_history
from tests.integration.fixtures.regions_rig import at
from tests.unit.documents import differences, fences, page
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

ABSENT = "absent"
MONDAY = {"ann": 100, "bob": 50, "cy": 10}
WEDNESDAY = {"ann": (1, 1), "cy": (2, 3), "bob": (3, 2)}


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def running(request, tmp_path_factory):
    async with running_history(tmp_path_factory.mktemp("redis"), request.param) as region:
        yield region


@pytest_asyncio.fixture(loop_scope="module")
async def region(running):
    """At noon on a Monday."""
    await running.next_day(7 - running.days % 7)
    return running


def keeping(name, **options):
    return {"name": name, "keep_yesterday": True, **options}


def moves(response):
    if "code" in response:
        return response["code"], response["detail"].partition(":")[0]
    rows = response["entries"] if "entries" in response else [response, *response["neighbors"]]
    return {row["member"]: (row["rank"], row.get("compared_rank", ABSENT)) for row in rows}


def state(response):
    return response["compared"]["state"], response["compared"].get("taken_at")


def midnight(region, hours=0):
    return at(days=region.days, hours=hours - 12)


async def three_days(region, board, *windows, **options):
    await region.define(board, rule="sum", windows=windows or [keeping("week")], **options)
    await region.enter(board, MONDAY)
    await region.next_day()
    await region.enter(board, {"ann": 1, "bob": 2, "cy": 3})
    await region.next_day()
    await region.enter(board, {"cy": 60})
    return f"/v1/boards/{board}"


async def test_every_kind_of_window(region):
    season = keeping("season:cup", start=region.now, end=at(days=region.days + 30))
    rounds = keeping("season:round", start=region.now, every="5d")
    windows = [*map(keeping, ("week", "all", "month", "last:7d", "last:72h")), season, rounds]
    board = await three_days(region, "windows", *windows)
    for window in windows:
        path = f"{board}/entries?window={window['name']}&compare=yesterday"

        async def shard_0(path=path):
            return moves(await region.send("a", "GET", path))

        await eventually(shard_0, equals=WEDNESDAY)  # a sliding window is computed on a timer
        assert await region.everywhere(path, moves) == WEDNESDAY
        assert await region.everywhere(path, state) == ("taken", midnight(region))


async def test_every_kind_of_read(region):
    board = await three_days(region, "reads")
    await region.enter("reads", {"zoe": 1})
    for what, body, expected in [
        ("entries?", None, WEDNESDAY | {"zoe": (4, None)}),
        ("entries?offset=2&limit=1&", None, {"bob": (3, 2)}),
        ("entries?offset=9&", None, {}),
        ("entries/cy?neighbors=1&", None, WEDNESDAY),
        ("among?", {"members": ["bob", "cy", "nobody"]}, {"cy": (1, 2), "bob": (2, 1)}),
    ]:
        assert await region.everywhere(f"{board}/{what}compare=yesterday", moves, body) == expected
    body = {"reads": [{"board": "reads", "member": "cy", "compare": "yesterday"}]}
    combined = await region.everywhere("/v1/ranks", lambda each: moves(each["reads"][0]), body)
    assert combined == {"cy": (2, 3)}

    async with region.session.get(f"{region.urls[-1]}{board}/live?compare=yesterday") as stream:

        async def next_page():
            await stream.content.readuntil(b"data: ")
            return moves(json.loads(await stream.content.readline()))

        await eventually(next_page, equals=WEDNESDAY | {"zoe": (4, None)})
        await region.next_day()
        await region.enter("reads", {"zoe": 1})
        unmoved = {name: (rank, rank) for rank, name in enumerate(("ann", "cy", "bob", "zoe"), 1)}
        await eventually(next_page, equals=unmoved)


@pytest.mark.parametrize(
    ("field", "definition", "combine"),
    [
        ("add", {"rule": "sum"}, sum),
        ("score", {"rule": "best", "order": "low"}, min),
        ("score", {"rule": "latest"}, lambda scores: scores[-1]),
        ("add", {"rule": "mean"}, lambda scores: sum(scores) / len(scores)),
    ],
)
async def test_ranks_match_an_oracle(region, field, definition, combine):
    board, random, played = f"oracle-{definition['rule']}", Random(74), {}
    sign = -1 if definition.get("order") else 1
    await region.define(board, windows=[keeping("all")], ties="shared", **definition)

    def ranks():
        scores = {member: sign * combine(each) for member, each in played.items()}
        return {m: 1 + sum(other > own for other in scores.values()) for m, own in scores.items()}

    for _ in range(3):
        before = ranks()
        await region.next_day()
        scores = {f"m{random.randrange(400)}": 6 * random.randrange(1, 40) for _ in range(300)}
        await region.enter(board, scores, field)
        for member, score in scores.items():
            played.setdefault(member, []).append(score)
        path = f"/v1/boards/{board}/entries?limit=1000&compare=yesterday"
        expected = {member: (rank, before.get(member)) for member, rank in ranks().items()}
        assert await region.everywhere(path, moves) == expected


async def test_ranks_within_a_group(region):
    groupings = [{"name": "clan"}, {"name": "pool", "size": 30}]
    await region.define("clans", rule="sum", windows=[keeping("week")], groups=groupings)
    red, blue = ({"clan": color, "pool": color} for color in ("red", "blue"))
    await region.enter("clans", MONDAY, groups={"ann": blue, "bob": red, "cy": red})
    await region.next_day()
    await region.enter("clans", {"ann": 1, "cy": 60}, groups={"ann": red, "cy": red})
    path = "/v1/boards/clans/entries%s&compare=yesterday"
    expected = {"ann": (1, None), "cy": (2, 2), "bob": (3, 1)}
    for what in ("?group=clan:red", "?group=clan&group_of=cy", "/cy?group=clan&neighbors=2"):
        assert await region.everywhere(path % what, moves) == expected
    in_division = await region.everywhere(path % "/cy?group=pool&neighbors=2", moves)
    assert in_division == {"cy": (1, 2), "bob": (2, 1)}


async def test_a_day_starts_by_the_zone_and_reset_hour(region):
    window = keeping("all", zone="Asia/Tokyo", reset_hour=4)  # 19:00 UTC
    await region.define("tokyo", rule="sum", windows=[window])
    await region.enter("tokyo", MONDAY)
    await region.set_clock(at(days=region.days, hours=7))
    started = midnight(region, 19)
    await region.next_day()
    await region.enter("tokyo", {"cy": 60})
    path = "/v1/boards/tokyo/entries?compare=yesterday"
    assert await region.everywhere(path, moves) == WEDNESDAY
    assert await region.everywhere(path, state) == ("taken", started)


async def test_the_first_day_of_a_window_and_one_that_has_ended(region):
    path = await three_days(region, "edges") + "/entries?compare=yesterday"
    await region.next_day(5)
    await region.enter("edges", {"ann": 1})
    assert await region.everywhere(path, moves) == {"ann": (1, None)}
    assert await region.everywhere(path, state) == ("taken", midnight(region))
    path += "&window=previous:week"
    assert await region.everywhere(path, state) == ("not_taken", None)
    assert (await region.everywhere(path, moves))["ann"] == (1, ABSENT)


async def test_ranks_that_are_taken_late_say_when(region):
    path = await three_days(region, "late", {"name": "week"}) + "/entries?compare=yesterday"
    assert await region.everywhere(path, moves) == ("malformed", "compare")
    await region.define("late", rule="sum", windows=[keeping("week")])

    async def shard_0():
        return state(await region.send("a", "GET", path))

    await eventually(shard_0, equals=("late", midnight(region, 12)))
    await region.enter("late", {"bob": 100})
    assert await region.everywhere(path, moves) == {"bob": (1, 3), "ann": (2, 1), "cy": (3, 2)}


async def test_a_ban_leaves_the_earlier_ranks_and_an_erasure_removes_the_name(region):
    await region.define("fair", rule="sum", windows=[keeping("week")])
    await region.enter("fair", {"mallory": 900, "eve": 800, "ann": 1})
    await region.next_day()
    path = "/v1/boards/fair/entries?compare=yesterday"
    await region.send("a", "PUT", "/v1/boards/fair/bans/mallory", {})
    await region.enter("fair", {"ann": 1, "mallory": 1})
    assert await region.everywhere(path, moves) == {"eve": (1, 2), "ann": (2, 3)}
    await region.send("a", "DELETE", "/v1/members/eve")

    async def through_reader():
        return moves((await region.at_url(region.urls[-1], path))[1])

    await eventually(through_reader, equals={"ann": (1, 2)})


@pytest.mark.parametrize(
    ("definition", "field"),
    [
        ({"windows": [keeping("day")]}, "keep_yesterday"),
        ({"windows": [keeping("hour")]}, "keep_yesterday"),
        ({"windows": [keeping("all")], "rule": "trend"}, "keep_yesterday"),
        ({"windows": [keeping("last:24h", reset_hour=4)]}, "reset_hour"),
        ({"windows": [keeping("all", zone="Tokyo")]}, "zone"),
        ({"windows": [{"name": "all", "zone": "Asia/Tokyo"}]}, "zone"),
    ],
)
async def test_invalid_definitions(running, definition, field):
    _, error = await running.ask("a", "PUT", "/v1/boards/bad", {"rule": "sum"} | definition)
    assert moves(error) == ("malformed", f"windows[0].{field}")


async def test_the_guide_and_the_command_line(region, tmp_path):
    define, read, response = (each.body for each in fences(page("docs/guides/rank-change.md")))
    terminal, cli = Terminal(tmp_path, region.urls[0]), Cli(region.ring["a"])
    await terminal.run(define)
    await region.knows("a", "weekly", 1)
    await region.enter("weekly", MONDAY)
    await region.next_day()
    await region.enter("weekly", {"cy": 60, "zoe": 5})
    await terminal.run(f"exec > page.json\n{read}")
    assert differences(json.loads(response), json.loads((tmp_path / "page.json").read_text())) == []
    for command in (["top"], ["rank", "cy"], ["among", "ann", "bob", "cy", "zoe"]):
        output = await cli.says(command[0], "weekly", *command[1:])
        rows = [" ".join(line.split()[:-1]) for line in output.splitlines()[-4:]]
        assert rows == ["1 ann 100", "2 ▲1 cy 70", "3 ▼1 bob 50", "4 new zoe 5"], output

    async def top():
        lines = (await cli.says("top", "weekly")).splitlines()[-3:]
        return [" ".join(line.split()[:-1]) for line in lines]

    await cli.says("merge", "cy", "--into=dee")  # a new account
    await cli.says("merge", "zoe", "--into=bob")
    await eventually(top, equals=["1 ann 100", "2 new dee 70", "3 ▼1 bob 55"])


async def test_an_estimated_rank_is_not_compared(tmp_path):
    async with running_history(tmp_path, 2) as region:
        await region.define("large", rule="sum", windows=[keeping("week")])
        for start in range(0, 2 * EXACT_RANKS, 500):
            await region.enter("large", {f"m{n}": n + 1 for n in range(start, start + 500)})
        await region.next_day()

        async def compared(exact):
            path = f"/v1/boards/large/entries/m99?compare=yesterday&exact={exact}"
            own = await region.send("a", "GET", path)
            return own["exact"], own["compared"]["state"], own.get("compared_rank", ABSENT)

        await eventually(lambda: compared("true"), equals=(True, "taken", 2 * EXACT_RANKS - 99))
        await eventually(lambda: compared("false"), equals=(False, "unavailable", ABSENT))
