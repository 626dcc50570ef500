"""An erasure changes no other member's certified rank: the table in guides/final-standings.md."""

import os
import signal
import sqlite3
from contextlib import closing

import pytest
import pytest_asyncio

from agent.boards.final_rows import pack_chunk, split_chunk, unpack_chunk
from agent.shards import shard_of
from tests.integration.finals.test_rewards import (
    REWARDS,
    assert_certified,
    lookup,
    oracle,
    paged,
    play,
    verified_rows,
)
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import process_at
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


def tie(board, size=16):
    """Tied entries in rank order."""
    names = [f"{board}-{number:x}" for number in range(size)]
    return [
        {"member": name, "add": 1, "groups": {"team": "ab"[number % 3 == 0]}}
        for number, name in enumerate(sorted(names, reverse=True))
    ]


def displacing(entries, shard):
    """The members of a shard that directly follow one of the other shard."""
    names = [entry["member"] for entry in entries]
    shards = [shard_of(name.encode(), 2) for name in names]
    return [name for at, name in enumerate(names) if at and shards[at - 1] != shards[at] == shard]


def without(rows, erased):
    return [row | {"member": None} if row["member"] in erased else row for row in rows]


def stored_names(databases):
    chunks = []
    for database in databases:
        with closing(sqlite3.connect(f"file:{database}?mode=ro", uri=True)) as db:
            chunks += db.execute("SELECT body FROM final_chunks").fetchall()
    return {row.member.decode() for (body,) in chunks for row in unpack_chunk(body) if row.member}


async def erase(finals, region, *names):
    for name in names:
        await finals.send(region, "DELETE", f"/v1/members/{name}")


async def removed(finals, region, *names):
    databases = finals.ring[region].databases
    await eventually(lambda: stored_names(databases).isdisjoint(names), poll_s=POLL_S)


async def assert_unchanged(finals, region, board, day, expected, query=""):
    await assert_certified(finals, region, board, day, expected, query)
    places = [(row, row["groups"]["team"]) for row in expected]
    assert await paged(finals, region, board, day, f"group=team:a&{query}", limit=4) == [
        {"member": row["member"], "score": 1, "rank": place["rank"], "band": place["band"]}
        for row, place in places
        if place["group"] == "team:a"
    ]


async def certified_tie(finals, board, size=16):
    entries = tie(board, size)
    await finals.board(board, **REWARDS)
    for start in range(0, size, 1_000):
        await play(finals, "eu", board, entries[start : start + 1_000])
    day = await finals.next_day()
    for region in ("eu", "us"):
        await finals.final(region, board, day)
    return entries, day


async def test_regions_that_erase_in_different_orders_agree(finals):
    entries, day = await certified_tie(finals, "order")
    names, expected = [entry["member"] for entry in entries], oracle(REWARDS, entries)
    erased = {"eu": [*displacing(entries, 0), names[0]], "us": displacing(entries, 1)}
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

    async def is_purged():
        return (await finals.send("eu", "GET", f"/v1/members/{everyone[0]}"))["purged"]

    await eventually(is_purged, poll_s=0.1)
    assert await finals.traces_of("eu", everyone[0]) == []


async def test_each_version_keeps_its_own_ranks(finals):
    entries, day = await certified_tie(finals, "revised")
    first, second = displacing(entries, 0)[0], displacing(entries, 1)[-1]
    await erase(finals, "eu", first)
    await removed(finals, "us", first)
    assert (await finals.certify("eu", "revised", day, revise=True))[0] == 200
    await finals.final("us", "revised", day, version=1)
    await erase(finals, "us", second)
    await removed(finals, "us", second)
    revised = [entry for entry in entries if entry["member"] != first]
    for version, listed in enumerate((entries, revised)):
        expected = without(oracle(REWARDS, listed), (first, second))
        await assert_unchanged(finals, "us", "revised", day, expected, f"version={version}")


async def logged(finals, region, board):
    def is_waiting():
        lines = finals.ring[region].log.read_text().splitlines()
        return any("erasure_waits_for_final" in line and board in line for line in lines)

    await eventually(is_waiting, poll_s=POLL_S)


@pytest.mark.parametrize("board", ["pending", "abandoned"])
async def test_erasure_waits_for_a_shard_that_has_not_certified(finals, board):
    entries = tie(board)
    name = displacing(entries, 1)[0]
    await finals.board(board, **REWARDS)
    await play(finals, "eu", board, entries)
    finals.cut_first_shard()
    day = await finals.next_day()
    await finals.final("eu", board, day, "shard=1")
    await erase(finals, "eu", name)
    await logged(finals, "eu", board)
    assert name not in {row["member"] for row in await paged(finals, "eu", board, day, "shard=1")}
    if board == "abandoned":
        await finals.send("eu", "POST", f"/v1/boards/{board}/reset", {"rule": "sum"})
        await removed(finals, "eu", name)
    finals.ring.heal()
    for region in ("eu", "us") if board == "pending" else ():
        await removed(finals, region, name)
        expected = without(oracle(REWARDS, entries), [name])
        await assert_unchanged(finals, region, board, day, expected)


async def test_erasure_waits_for_a_shard_that_does_not_respond(finals):
    entries, day = await certified_tie(finals, "paused")
    name = displacing(entries, 0)[0]
    paused = process_at(finals.ring["eu"].port + 1)
    os.kill(paused, signal.SIGSTOP)
    try:
        await erase(finals, "us", name)
        await logged(finals, "eu", "paused")
        assert name in stored_names(finals.ring["eu"].databases[:1])  # the other may be locked
    finally:
        os.kill(paused, signal.SIGCONT)
    await removed(finals, "eu", name)
    await assert_unchanged(finals, "eu", "paused", day, without(oracle(REWARDS, entries), [name]))


async def test_region_that_fetches_rows_without_a_name_has_the_same_ranks(finals):
    entries = tie("fetched")
    names = displacing(entries, 0) + displacing(entries, 1)
    await finals.board("fetched", **REWARDS)
    async with finals.parted("us"):
        await play(finals, "eu", "fetched", entries)
        day = await finals.next_day()

        async def overridden():
            return (await finals.certify("eu", "fetched", day, without=["us"]))[0] == 200

        await eventually(overridden, poll_s=0.1)
        await finals.final("eu", "fetched", day)
        await erase(finals, "eu", *names)
        await removed(finals, "eu", *names)
    await assert_unchanged(finals, "us", "fetched", day, without(oracle(REWARDS, entries), names))


async def test_erasure_does_not_wait_for_corrupt_rows_that_no_peer_has():
    async with running_finals(("eu",), 2) as alone:
        entries = tie("corrupt")
        name = displacing(entries, 0)[0]
        await alone.board("corrupt", **REWARDS)
        await play(alone, "eu", "corrupt", entries)
        day = await alone.next_day()
        await alone.final("eu", "corrupt", day)
        await alone.ring.stop("eu")
        with closing(sqlite3.connect(alone.ring["eu"].databases[1])) as db, db:
            db.execute("UPDATE final_chunks SET body = x'00'")
        await alone.start("eu")
        assert (await alone.get("eu", "corrupt", day))[0] == 503
        await erase(alone, "eu", name)

        async def is_purged():
            return (await alone.send("eu", "GET", f"/v1/members/{name}"))["purged"]

        await eventually(is_purged, poll_s=0.1)
        assert name not in stored_names(alone.ring["eu"].databases[:1])


def remove_as_older_versions_did(database, names):
    with closing(sqlite3.connect(database)) as db, db:
        for rowid, body in db.execute("SELECT rowid, body FROM final_chunks").fetchall():
            rows = [row.erased() if row.member in names else row for row in unpack_chunk(body)]
            chunk = pack_chunk(rows, split_chunk(body)[0])
            db.execute("UPDATE final_chunks SET body = ? WHERE rowid = ?", (chunk, rowid))


async def test_only_ranks_next_to_names_that_an_older_version_erased_are_uncertain(finals):
    entries, day = await certified_tie(finals, "older", 2_400)
    erased = [*displacing(entries, 0)[-2:], *displacing(entries, 1)[-2:]]
    await erase(finals, "eu", *erased)
    await removed(finals, "eu", *erased)
    expected = without(oracle(REWARDS, entries), erased)
    await assert_certified(finals, "eu", "older", day, expected)

    await finals.ring.stop("eu")
    lost = {entry["member"].encode() for entry in entries[1_000:1_800]}
    remove_as_older_versions_did(finals.ring["eu"].databases[0], lost)
    await finals.start("eu")
    rows = await paged(finals, "eu", "older", day)
    assert await verified_rows(finals, "eu", "older", day) == rows
    marked = [row["member"] for row in rows if row.get("rank_uncertain")]
    assert 390 < len(marked) < 410
    for row, right in zip(rows, expected, strict=True):
        assert row == right or row["member"] in (None, *marked)
    for name in (marked[0], marked[-1]):
        assert (await lookup(finals, "eu", "older", day, name))[1]["rank_uncertain"]
    url = ("--url", finals.ring["eu"].url)
    assert (
        "rank uncertain"
        in (await Cli().call("final", "older", day, "--member", marked[0], *url)).output
    )
    verified = await Cli().call("final", "verify", str(finals.ring.folder / "rewards.jsonl"))
    assert f"{len(marked)} uncertain ranks" in verified.output
