"""An erasure changes no other member's certified rank."""

import sqlite3
from contextlib import closing, suppress

import pytest
import pytest_asyncio

from agent.store.lists.folder import list_files, lists_folder
from agent.store.lists.list_file import ListReader
from tests.integration.finals.test_rewards import (
    REWARDS,
    assert_certified,
    oracle,
    paged,
    play,
)
from tests.integration.fixtures.sharded_finals_rig import POLL_S, running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def finals():
    async with running_finals(("eu", "us"), 2) as running:
        yield running


@pytest.fixture(autouse=True)
def _healed(finals):
    yield
    finals.ring.heal()


def tie(board):
    """Tied entries in rank order."""
    names = [f"{board}-{number:x}" for number in range(16)]
    return [
        {"member": name, "add": 1, "groups": {"team": "ab"[number % 3 == 0]}}
        for number, name in enumerate(sorted(names, reverse=True))
    ]


def names_in(entries):
    return [entry["member"] for entry in entries]


def without(rows, erased):
    return [row | {"member": None} if row["member"] in erased else row for row in rows]


def lists_of(finals, region):
    return list_files(lists_folder(finals.ring[region].databases[0]))


def stored_names(files):
    names = set()
    for file in files:
        with suppress(FileNotFoundError), closing(sqlite3.connect(":memory:")) as db:
            db.deserialize(file.read_bytes())
            names |= {row.member.decode() for row in ListReader(db).rows() if row.member}
    return names


async def erase(finals, region, *names):
    for name in names:
        await finals.send(region, "DELETE", f"/v1/members/{name}")


async def removed(finals, region, *names):
    def remaining():
        return stored_names(lists_of(finals, region)) & {*names}

    await eventually(remaining, equals=set(), poll_s=POLL_S)


async def purged(finals, region, name):
    async def is_purged():
        return (await finals.send(region, "GET", f"/v1/members/{name}"))["purged"]

    await eventually(is_purged, poll_s=0.1)


async def assert_unchanged(finals, region, board, day, expected, query=""):
    await assert_certified(finals, region, board, day, expected, query)
    places = [(row, row["groups"]["team"]) for row in expected]
    assert await paged(finals, region, board, day, f"group=team:a&{query}", limit=4) == [
        {"member": row["member"], "score": 1, "rank": place["rank"], "band": place["band"]}
        for row, place in places
        if place["group"] == "team:a"
    ]


async def certified_tie(finals, board):
    entries = tie(board)
    await finals.board(board, **REWARDS)
    await play(finals, "eu", board, entries)
    day = await finals.next_day()
    for region in finals.running:
        await finals.final(region, board, day)
        assert stored_names(lists_of(finals, region)) >= {*names_in(entries)}
    return entries, day


async def test_regions_that_erase_in_different_orders_agree(finals):
    entries, day = await certified_tie(finals, "order")
    names, expected = names_in(entries), oracle(REWARDS, entries)
    erased = {"eu": names[::3], "us": names[1::3]}
    async with finals.parted("us"):
        for region, own in erased.items():
            await erase(finals, region, *own)
            await assert_unchanged(finals, region, "order", day, without(expected, own))
            await removed(finals, region, *own)
            await assert_unchanged(finals, region, "order", day, without(expected, own))
    everyone = erased["eu"] + erased["us"]
    for region in erased:
        await removed(finals, region, *everyone)
        await assert_unchanged(finals, region, "order", day, without(expected, everyone))
    await purged(finals, "eu", everyone[0])
    assert await finals.traces_of("eu", everyone[0]) == []


async def test_each_version_keeps_its_own_ranks(finals):
    entries, day = await certified_tie(finals, "revised")
    first, second = names_in(entries)[1::8]
    await erase(finals, "eu", first)
    await removed(finals, "us", first)
    assert (await finals.certify("eu", "revised", day, revise=True))[0] == 200
    await finals.final("us", "revised", day, version=1)
    await erase(finals, "us", second)
    await removed(finals, "us", second)
    revised = [entry for entry in entries if entry["member"] != first]
    totals = {"": 16, "team:a": 10, "team:b": 6}  # bands keep the totals of version 0
    for version, listed in enumerate((entries, revised)):
        expected = without(oracle(REWARDS, listed, totals), (first, second))
        await assert_unchanged(finals, "us", "revised", day, expected, f"version={version}")


async def test_erasure_does_not_wait_for_a_pending_window(finals):
    entries = tie("pending")
    erased = names_in(entries)[::2]
    await finals.board("pending", **REWARDS)
    await play(finals, "eu", "pending", entries)
    finals.cut_first_shard()
    day = await finals.next_day()
    await finals.waits_for("eu", "pending", day, "us")
    await erase(finals, "eu", *erased)
    await eventually(lambda: not any(finals.cells_of("eu", name) for name in erased), poll_s=0.1)
    await finals.assert_absent("eu", "pending", day)
    finals.ring.heal()
    for region in ("eu", "us"):
        await assert_unchanged(finals, region, "pending", day, oracle(REWARDS, entries[1::2]))


async def test_region_that_fetches_rows_without_a_name_has_the_same_ranks(finals):
    entries = tie("fetched")
    names = names_in(entries)[1::2]
    await finals.board("fetched", **REWARDS)
    async with finals.parted("us"):
        await play(finals, "eu", "fetched", entries)
        day = await finals.next_day()
        await finals.override("eu", "fetched", day, "us")
        await finals.final("eu", "fetched", day)
        await erase(finals, "eu", *names)
        await removed(finals, "eu", *names)
    await assert_unchanged(finals, "us", "fetched", day, without(oracle(REWARDS, entries), names))


async def test_erasure_does_not_wait_for_corrupt_rows_that_no_peer_has():
    async with running_finals(("eu",), 2) as alone:
        entries, day = await certified_tie(alone, "corrupt")
        name = entries[1]["member"]
        await alone.ring.stop("eu")
        (file,) = lists_of(alone, "eu")
        with closing(sqlite3.connect(file)) as db, db:
            db.execute("UPDATE chunks SET body = substr(body, 1, length(body) - 1)")
        await alone.start("eu")
        assert (await alone.get("eu", "corrupt", day))[0] == 503
        await erase(alone, "eu", name)
        await purged(alone, "eu", name)
        assert (await alone.get("eu", "corrupt", day))[0] == 503
