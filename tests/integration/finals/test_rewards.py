"""Certified lookups, bands and groups against the oracle, with one shard and with several."""

import asyncio
import json
import subprocess
import sys
from collections import Counter
from math import inf
from random import Random
from urllib.parse import quote

import pytest
import pytest_asyncio

from cluster.commands.finals.export import verify
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import POLL_S, running_finals
from tests.oracles.rewards import expected_rewards
from tests.oracles.scores import Rules, ranked
from tests.unit.documents import fences, page
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
BANDS = [{"name": "gold", "top": 3}, {"name": "silver", "top_percent": 12.5}]
TEAM_BANDS = [{"name": "up", "top": 2}, {"name": "down", "bottom_percent": 30}]
REWARDS = {"bands": BANDS, "groups": [{"name": "team", "bands": TEAM_BANDS}, {"name": "country"}]}
ROW_FIELDS = ("rank", "member", "score", "band", "groups", "rank_uncertain")


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def finals(request):
    async with running_finals(("eu", "us"), request.param) as running:
        yield running


def fields(row):
    return {name: row[name] for name in ROW_FIELDS if name in row}


def oracle(definition, entries, totals=None):
    """The certified rows of a board on which each member has one entry."""
    rules = Rules("sum", definition.get("order", "high"), definition.get("ties", "member"))
    standings = {each["member"]: (each["add"], 60_000 * each.get("minute", 0)) for each in entries}
    lines = ranked(rules, standings, tie_max=inf)
    ranks = {line.member: line.rank for line in lines}
    groups = {entry["member"]: entry.get("groups", {}) for entry in entries}
    rewards = expected_rewards(definition, ranks, groups, totals)
    return [
        {"rank": line.rank, "member": line.member, "score": line.score, **rewards[line.member]}
        for line in lines
    ]


async def play(finals, region, board, entries):
    body = [
        {name: value for name, value in entry.items() if name != "minute"}
        | {"at": at(days=finals.days, minutes=entry.get("minute", 0) - 60)}
        for entry in entries
    ]
    await finals.send(region, "POST", f"/v1/boards/{board}/entries", {"entries": body})


async def lookup(finals, region, board, day, member, query=""):
    return await finals.get(region, board, day, f"final/{quote(member, safe='')}", query)


async def paged(finals, region, board, day, query="", limit=700):
    rows = []
    while True:
        page = await finals.final(region, board, day, f"offset={len(rows)}&limit={limit}&{query}")
        rows += map(fields, page["entries"])
        if len(page["entries"]) < limit:
            assert page["total"] == len(rows)
            return rows


async def exported(finals, region, board, day, query=""):
    url = f"{finals.ring[region].url}/v1/boards/{board}/windows/{day}/final?format=jsonl&{query}"
    async with finals.session.get(url) as response:
        assert response.status == 200
        return await response.read()


async def verified_rows(finals, region, board, day, query=""):
    file = finals.ring.folder / "rewards.jsonl"
    file.write_bytes(await exported(finals, region, board, day, query))
    verify(file)
    return [fields(json.loads(line)) for line in file.read_bytes().splitlines()[1:-1]]


async def assert_certified(finals, region, board, day, expected, query=""):
    """Pages, the export and lookups all return these rows."""
    assert await paged(finals, region, board, day, query) == expected
    assert await verified_rows(finals, region, board, day, query) == expected
    for row in expected[:: len(expected) // 25 + 1] + expected[-1:]:
        if row["member"] is not None:
            status, own = await lookup(finals, region, board, day, row["member"], query)
            assert (status, fields(own)) == (200, {"band": None} | row)
            assert own["total"] == len(expected)


async def feed(finals, region, board, cursor=None):
    query = f"board={board}" + (f"&cursor={cursor}" if cursor else "")
    page = await finals.send(region, "GET", f"/v1/finals?{query}")
    return page["finals"], page["next"]


@pytest.mark.parametrize(
    ("ties", "order", "size"),
    [
        ("shared", "high", 2_600),
        ("first", "low", 2_600),
        ("member", "high", 60),
        ("last", "high", 60),
    ],
)
async def test_every_route_matches_the_oracle(finals, ties, order, size):
    board, chance = f"{ties}-{order}", Random(size)
    definition = REWARDS | {"ties": ties, "order": order}
    entries = [
        {
            "member": f"p/{number}é",
            "add": chance.randrange(1, 6),
            "minute": chance.randrange(3),
            "groups": {"country": chance.choice(["DE"] * 5 + ["a:b"])}
            | ({"team": f"t{chance.randrange(size // 10)}"} if number % 7 else {}),
        }
        for number in range(size)
    ]
    await finals.board(board, **definition)
    await play(finals, "eu", board, entries[::2])
    await play(finals, "us", board, entries[1::2])
    day, expected = await finals.next_day(), oracle(definition, entries)
    await assert_certified(finals, "us", board, day, expected)
    whole = await exported(finals, "us", board, day)
    await finals.final("eu", board, day)
    assert await exported(finals, "eu", board, day) == whole
    resumed = await exported(finals, "eu", board, day, f"offset={size // 2}")
    assert resumed.splitlines() == whole.splitlines()[1 + size // 2 :]
    assert await verified_rows(finals, "eu", board, day, "shard=0") == expected
    for group in ("country:DE", "country:a:b", "team:t1"):
        name = group.partition(":")[0]
        places = [(row, row["groups"][name]) for row in expected if name in row["groups"]]
        places = [(row, place) for row, place in places if place["group"] == group]
        assert await paged(finals, "eu", board, day, f"group={group}") == [
            fields({"member": row["member"], "score": row["score"]} | place)
            for row, place in places
        ]
        row, place = places[-1]
        _, own = await lookup(finals, "eu", board, day, row["member"], f"group={name}")
        assert {key: own[key] for key in (*place, "band")} == {"band": None} | place
    assert await paged(finals, "eu", board, day, "group=team:nobody") == []
    assert (await finals.final("eu", board, day, f"offset={10**9}"))["entries"] == []


async def test_certified_rows_outlive_bans_erasures_expiry_and_the_definition(finals):
    names = [f"kept-{number}" for number in range(9)]
    entries = [
        {"member": name, "add": 20 - number, "groups": {"team": "ab"[number % 2]}}
        for number, name in enumerate(names)
    ]
    await finals.board("kept", **REWARDS)
    await play(finals, "eu", "kept", entries)
    await finals.send("eu", "PUT", f"/v1/bans/{names[8]}", {})
    await settled(finals.ring)
    day, expected = await finals.next_day(), oracle(REWARDS, entries[:8])
    await assert_certified(finals, "eu", "kept", day, expected)
    await finals.final("us", "kept", day)
    assert (await lookup(finals, "eu", "kept", day, names[8]))[1]["code"] == "not_ranked"

    await finals.send("eu", "PUT", f"/v1/bans/{names[0]}", {})
    await finals.send("eu", "DELETE", f"/v1/members/{names[2]}")
    await finals.send("eu", "PATCH", "/v1/boards/kept", {"bands": [{"name": "new", "top": 9}]})
    await settled(finals.ring)
    expected[2]["member"] = None
    assert (await lookup(finals, "us", "kept", day, names[0]))[1]["banned"]
    assert (await lookup(finals, "us", "kept", day, names[2]))[1]["code"] == "not_ranked"
    await assert_certified(finals, "us", "kept", day, expected)

    await finals.next_day(4)
    await eventually(lambda: not finals.cells_in("eu", "kept", day), poll_s=0.1)
    await assert_certified(finals, "eu", "kept", day, expected)
    await finals.send("eu", "POST", "/v1/boards/kept/reset", {"rule": "best", "order": "low"})
    await assert_certified(finals, "eu", "kept", day, expected, "generation=0")


async def test_revision_adds_late_groups_and_the_feed_lists_both_versions(finals):
    ann, bob = members(0, 2)
    cy, dee = members(1, 2)
    entries = [
        {"member": name, "add": score, "groups": {"team": "a"}}
        for name, score in ((ann, 4), (bob, 3), (cy, 2))
    ]
    await finals.board("late", **REWARDS)
    await play(finals, "eu", "late", entries)
    await settled(finals.ring)
    listed, start = await feed(finals, "eu", "late")
    assert listed == []
    late = [{"member": dee, "add": 9, "groups": {"team": "a"}}]
    async with finals.parted("us"):
        moved = {"member": bob, "add": 0, "minute": 5, "groups": {"team": "b"}}
        await play(finals, "us", "late", [*late, moved])
        day = await finals.next_day()
        assert (await lookup(finals, "eu", "late", day, ann))[1]["code"] == "not_certified"
        assert (await feed(finals, "eu", "late", start))[0] == []
        await finals.override("eu", "late", day, "us")
        await assert_certified(finals, "eu", "late", day, oracle(REWARDS, entries))
        (first,), cursor = await feed(finals, "eu", "late", start)
    await assert_certified(finals, "us", "late", day, oracle(REWARDS, entries))

    async def changes():
        _, page = await finals.get("eu", "late", day, "late")
        return {each["member"]: each.get("live_groups") for each in page.get("entries", ())}

    await eventually(changes, equals={bob: {"team": "b"}, dee: None}, poll_s=POLL_S)
    assert (await finals.certify("eu", "late", day, revise=True))[0] == 200
    entries[1]["groups"] = {"team": "b"}
    for region in ("eu", "us"):
        digest = (await finals.final(region, "late", day, version=2))["certificate"]["hash"]
        await assert_certified(finals, region, "late", day, oracle(REWARDS, entries + late))
        (second,), end = await feed(finals, region, "late", cursor)
        assert (second["version"], second["hash"], second["current"]) == (2, digest, True)
        assert (await feed(finals, region, "late"))[0] == [first | {"current": False}, second]
        assert (await feed(finals, region, "late", end))[0] == []
    assert (await lookup(finals, "eu", "late", day, ann, "version=1"))[1]["rank"] == 1


async def test_bands_that_change_while_a_window_is_pending_apply_to_every_shard(finals):
    names = members(0, 2) + members(1, 2)
    entries = [{"member": name, "add": n, "groups": {"team": "a"}} for n, name in enumerate(names)]
    changed = {"bands": [{"name": "new", "top_percent": 50.5}], "groups": REWARDS["groups"]}
    await finals.board("changed", **REWARDS)
    finals.cut_first_shard()
    await play(finals, "eu", "changed", entries)
    day = await finals.next_day()
    await finals.waits_for("eu", "changed", day, "us")
    await finals.send("eu", "PATCH", "/v1/boards/changed", changed)
    finals.ring.heal()
    for region in ("eu", "us"):
        await assert_certified(finals, region, "changed", day, oracle(changed, entries))
        assert not (await finals.final(region, "changed", day))["conflict"]
    blocks = fences(page("docs/reference/final-standings.md"))
    (script,) = (block.body for block in blocks if block.info == "python")
    command = [sys.executable, "-c", script, finals.ring.folder / "rewards.jsonl"]
    assert (await asyncio.to_thread(subprocess.check_output, command)).strip() == b"True"


async def test_divisions_are_certified(finals):
    league = {"name": "league", "size": 3, "bands": TEAM_BANDS}
    groups = {"league": "t" * 64}
    entries = [{"member": f"seat-{n}", "add": n, "groups": groups} for n in range(1, 11)]
    await finals.board("seats", groups=[league])
    await play(finals, "eu", "seats", entries)
    day = await finals.next_day()
    rows = await paged(finals, "us", "seats", day)
    seats = {row["member"]: row["groups"]["league"]["group"] for row in rows}
    assert max(Counter(seats.values()).values()) == 3
    for entry in entries:
        entry["groups"] = {"league": seats[entry["member"]].removeprefix("league:")}
    await assert_certified(finals, "us", "seats", day, oracle({"groups": [league]}, entries))
    division = await paged(finals, "us", "seats", day, f"group={seats['seat-1']}")
    assert {row["member"] for row in division} == {n for n in seats if seats[n] == seats["seat-1"]}


async def test_lookups_and_the_feed_wait_for_a_partitioned_shard(finals):
    (near,), (far,) = members(0, 1), members(1, 1)
    await finals.board("unknown")
    await finals.board("one-sided")
    finals.cut_first_shard()
    await finals.play("us", "unknown", {near: 9, far: 1})
    await finals.play("us", "one-sided", {far: 1})
    day = await finals.next_day()
    cursors = {}
    for board in ("unknown", "one-sided"):
        if finals.ring["eu"].shards > 1:  # otherwise eu does not know of any entry
            await finals.waits_for("eu", board, day, "us")
        assert (await lookup(finals, "eu", board, day, far))[1]["code"] == "not_certified"
        listed, cursors[board] = await feed(finals, "eu", board)
        assert listed == []
    finals.ring.heal()
    for board, rank in (("unknown", 2), ("one-sided", 1)):
        await finals.final("eu", board, day)
        assert (await lookup(finals, "eu", board, day, far))[1]["rank"] == rank
        (listed,), cursors[board] = await feed(finals, "eu", board, cursors[board])
        assert (listed["window"], listed["members"]) == (day, rank)
    assert (await lookup(finals, "eu", "one-sided", day, near))[1]["code"] == "not_ranked"
    await finals.kill("eu")
    await finals.start("eu")
    assert (await feed(finals, "eu", "unknown", cursors["unknown"]))[0] == []
    assert (await lookup(finals, "eu", "unknown", day, far))[1]["rank"] == 2
