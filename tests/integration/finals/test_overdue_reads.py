"""A window that is retained beyond its `keep` can be investigated, through every shard."""

from agent.shards import shard_of
from tests.integration.fixtures.history_rig import running_history
from tests.waiting import eventually

HONEST = {f"p{number}": 100 + number for number in range(24)}
SHARDS = 2


def column(field, name="entries"):
    return lambda page: [row[field] for row in page[name]] if name in page else page


async def play_day(region, scores):
    result = {"key": region.today, "at": region.now}
    entries = [result | {"member": name, "add": score} for name, score in scores.items()]
    written = await region.send("a", "POST", "/v1/boards/xp/entries", {"entries": entries})
    await region.send("a", "GET", f"/v1/boards/xp/entries?after={written['position']}")
    return await region.close_day("xp")


async def approve(region, day):
    request = {"hash": (await region.final("a", "xp", day))["certificate"]["hash"]}
    await region.send("a", "POST", f"/v1/boards/xp/windows/{day}/approve", request)


async def assert_readable(region, day):
    assert {shard_of(name.encode(), SHARDS) for name in HONEST} == {0, 1}
    for member, score in HONEST.items():
        explained = await region.send("a", "GET", f"/v1/explain/xp/{member}?window={day}")
        assert (explained["score"], explained["why"]) == (score, None)
    for name, expected in {
        f"results/eve?window={day}": ("results", [9_000]),
        f"outliers?window={day}": ("entries", [9_000]),
        f"jumps?window={day}": ("entries", [9_000]),
    }.items():
        rows, scores = expected
        assert await region.everywhere(f"/v1/boards/xp/{name}", column("score", rows)) == scores
    lookup = f"/v1/boards/xp/lookup?window={day}", column("score", "scores"), {"members": ["eve"]}
    assert await region.everywhere(*lookup) == [9_000]


async def test_held_and_later_windows_are_readable_until_they_are_collected(tmp_path):
    async with running_history(tmp_path, SHARDS) as region:
        windows = [{"name": "day", "keep": "2d"}]
        await region.define("xp", "a", rule="sum", windows=windows, results="keep", review="manual")
        released = await play_day(region, HONEST | {"eve": 90})
        await approve(region, released)
        held = await play_day(region, HONEST | {"eve": 9_000})
        live = await region.send("a", "GET", f"/v1/boards/xp/outliers?window={held}")
        later = await play_day(region, HONEST | {"eve": 9_000})
        await approve(region, later)
        await region.next_day(10)

        async def status(day):
            return (await region.ask("a", "GET", f"/v1/explain/xp/eve?window={day}"))[0]

        await eventually(lambda: status(released), equals=404)
        _, problem = await region.ask("a", "GET", f"/v1/boards/xp/entries?window={held}")
        assert problem["code"] == "unknown_window"
        await assert_readable(region, held)
        assert await status(later) == 200
        certified = await region.send("a", "GET", f"/v1/boards/xp/outliers?window={held}")
        assert (certified["rule"], certified["entries"]) == (live["rule"], live["entries"])

        await approve(region, held)  # which starts its `keep` again
        await assert_readable(region, held)
        await region.next_day(3)
        await eventually(lambda: status(held), equals=404)
