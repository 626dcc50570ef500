"""Final standings of a sharded ring are whole or absent."""

import asyncio
import re
from datetime import datetime
from functools import partial

import pytest
import pytest_asyncio

from agent.retention.cutoff import ATTEMPTS_MAX, GRID_MAX_S
from agent.store import manual_clock
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import ranked, rows, running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
FIRST = {name: 20 + number for number, name in enumerate(members(0, 4))}
SECOND = {name: 10 + number for number, name in enumerate(members(1, 4))}
SCORES = FIRST | SECOND


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def finals():
    async with running_finals(("eu", "us"), 2) as running:
        yield running


@pytest.fixture(autouse=True)
def _healed(finals):
    yield
    finals.ring.heal()


async def scans_of_first_shard(finals, name):
    async with finals.session.get(f"{finals.ring[name].url}/metrics") as response:
        return float(re.search(r"\ntallyring_finals_scans_total (\S+)", await response.text())[1])


async def test_stream_of_moderation_does_not_starve_certification(finals):
    """Slow links keep the regions' bans and erasures different, so only a cutoff ends the retries.

    This test comes first, so that no other window is scanned.
    """
    scores = {f"stream-{number}": number for number in range(1, 1_001)}
    untouched, erased, regions = [*scores], set(), ("eu", "us")
    await finals.board("stream")
    await finals.play("eu", "stream", scores)
    proxies = [proxy for name in regions for proxy in finals.ring[name].proxies]

    async def moderate(name):
        cheater, leaver = untouched.pop(), untouched.pop()
        erased.add(leaver)
        await finals.send(name, "PUT", f"/v1/bans/{cheater}", {})
        await finals.send(name, "DELETE", f"/v1/members/{leaver}")

    async def is_starved():
        await asyncio.gather(*map(moderate, regions))
        return (
            min([await scans_of_first_shard(finals, name) for name in regions]) > ATTEMPTS_MAX + 2
        )

    async def statuses():
        await asyncio.gather(*map(moderate, regions))
        return {(await finals.get(name, "stream", day))[0] for name in regions}

    day, finals.days = finals.today, finals.days + 1
    # A cutoff on the coarsest grid outlasts the test, however slow the machine is.
    cutoff_s = -int(datetime.fromisoformat(at(days=finals.days)).timestamp()) % GRID_MAX_S
    try:
        for proxy in proxies:
            proxy.delay(0.2)
        await asyncio.gather(*map(moderate, regions))
        await finals.set_clock(at(days=finals.days, seconds=cutoff_s - 1))
        await eventually(is_starved, poll_s=0.2)
        at_cutoff = ranked({name: scores[name] for name in untouched})
        await finals.set_clock(at(days=finals.days, seconds=cutoff_s))
        await eventually(statuses, equals={200}, poll_s=0.2)
    finally:
        for proxy in proxies:
            proxy.delay(0)

    async def served(name):
        return rows(await finals.final(name, "stream", day, "limit=1000"))

    expected = [(None if name in erased else name, score) for name, score in at_cutoff]
    for name in regions:
        await eventually(partial(served, name), equals=expected, poll_s=0.1)
        assert not (await finals.final(name, "stream", day))["conflict"]


async def test_partitioned_shard_is_unknown_even_after_reset_or_retirement(finals):
    boards = ("healed", "reset", "retired")
    for board in boards:
        await finals.board(board)
    finals.cut_first_shard()
    for board in boards:
        await finals.play("us", board, SCORES)
    day = await finals.next_day()
    for board in boards:
        for name, other in (("eu", "us"), ("us", "eu")):
            await finals.waits_for(name, board, day, other)
            await finals.assert_absent(name, board, day)
            await finals.assert_absent(name, board, day, "shard=1")
    await finals.send("eu", "POST", "/v1/boards/reset/reset")
    await finals.send("eu", "DELETE", "/v1/boards/retired")
    finals.ring.heal()
    hashes = {
        await finals.assert_whole(name, "healed", day, ranked(SCORES)) for name in ("eu", "us")
    }
    assert len(hashes) == 1
    for board, code in (("reset", "unknown_window"), ("retired", "unknown_board")):
        assert (await finals.get("eu", board, day, query="generation=0"))[1]["code"] == code


async def test_list_with_an_empty_shard_outlives_expiry_reset_and_retirement(finals):
    played, hashes = {"first": FIRST, "second": SECOND}, {}
    for board, scores in played.items():
        await finals.board(board, "best")
        await finals.play("us", board, scores, "score")
    day = await finals.next_day()

    async def assert_unchanged(board):
        digest = await finals.assert_whole("eu", board, day, ranked(played[board]), "generation=0")
        assert hashes.setdefault(board, digest) == digest

    for board in played:
        await assert_unchanged(board)
    await finals.next_day(4)
    low = {"rule": "best", "order": "low", "ties": "member", "windows": [{"name": "day"}]}
    for board, scores in played.items():
        await eventually(lambda board=board: not finals.cells_in("eu", board, day), poll_s=0.1)
        await assert_unchanged(board)
        await finals.send("eu", "POST", f"/v1/boards/{board}/reset", low)
        await assert_unchanged(board)
        await finals.send("eu", "DELETE", f"/v1/boards/{board}")
        assert (await finals.final("eu", board, day, "generation=0"))["total"] == len(scores)


async def test_override_of_an_empty_shard_keeps_its_hash_until_revised(finals):
    await finals.board("late")
    finals.cut_first_shard()
    await finals.play("eu", "late", SECOND)
    await finals.play("us", "late", FIRST)
    day = await finals.next_day()
    await finals.override("eu", "late", day, "us")
    digest = await finals.assert_whole("eu", "late", day, ranked(SECOND), version=1)
    finals.ring.heal()
    await finals.has_late("us", "late", day, len(FIRST))
    assert await finals.assert_whole("us", "late", day, ranked(SECOND)) == digest
    assert (await finals.certify("eu", "late", day, revise=True))[0] == 200
    await finals.assert_whole("eu", "late", day, ranked(SCORES), version=2)


async def test_override_waits_until_every_shard_has_closed_the_window(finals):
    await finals.board("uneven")
    await finals.play("eu", "uneven", FIRST)
    day = finals.today
    await finals.kill("us")
    await finals.ring.stop("eu")
    tomorrow = datetime.fromisoformat(at(days=finals.days + 1))
    clock = finals.ring["eu"].databases[0].with_name(manual_clock.FILE)
    clock.write_text(str(round(tomorrow.timestamp() * 1000)))
    await finals.ring.start("eu")
    await finals.override("eu", "uneven", day, "us")
    await finals.waits_for("eu", "uneven", day, "eu")
    await finals.assert_absent("eu", "uneven", day)
    for member, score in SECOND.items():
        await finals.write("eu", "uneven", member=member, add=score, at=finals.now)
    await finals.next_day()
    await finals.assert_whole("eu", "uneven", day, ranked(SCORES), version=1)
    await finals.start("us")


async def test_pending_revision_leaves_the_certified_version_in_place(finals):
    await finals.board("revised")
    await finals.play("eu", "revised", SCORES)
    day = await finals.next_day()
    digest = await finals.assert_whole("eu", "revised", day, ranked(SCORES))
    assert await finals.assert_whole("us", "revised", day, ranked(SCORES)) == digest
    finals.cut_first_shard()
    assert (await finals.certify("eu", "revised", day, revise=True))[0] == 200
    assert (await finals.final("eu", "revised", day))["pending"]["version"] == 1
    for name in ("eu", "us"):
        assert (await finals.final(name, "revised", day))["certificate"]["version"] == 0
        assert (await finals.get(name, "revised", day, query="version=1"))[0] == 404
    finals.ring.heal()
    await finals.assert_whole("us", "revised", day, ranked(SCORES), version=1)


async def test_shard_whose_members_are_all_banned_exports_a_valid_file(finals):
    await finals.board("banned")
    cheater = members(0, 5)[-1]
    await finals.play("eu", "banned", SECOND | {cheater: 99})
    await finals.send("eu", "PUT", f"/v1/bans/{cheater}", {})
    day = await finals.next_day()
    await finals.assert_whole("eu", "banned", day, ranked(SECOND))


async def test_shard_that_expired_uncertified_is_not_empty(finals):
    await finals.board("toggled")
    finals.cut_first_shard()
    await finals.play("us", "toggled", SCORES)
    day = await finals.next_day()
    await finals.waits_for("eu", "toggled", day, "us")
    windows = [{"name": "day", "keep": "2d", "certify": False}, {"name": "all"}]
    for name in ("eu", "us"):
        body = {"rule": "sum", "ties": "member", "windows": windows}
        await finals.send(name, "PATCH", "/v1/boards/toggled", body)
    finals.ring.heal()
    await finals.next_day(4)
    await eventually(lambda: not finals.cells_in("us", "toggled", day), poll_s=0.1)
    await finals.assert_absent("us", "toggled", day)


async def waits_for_seed(finals, board, day, seed):
    async def is_awaited():
        return seed.advertise in (await finals.get("eu", board, day))[1].get("detail", "")

    await eventually(is_awaited, poll_s=0.1)


async def test_seed_that_never_responded_delays_the_final(finals):
    absent = await finals.ring.add("ap", start=False)
    await finals.ring.stop("eu")
    finals.ring.change("eu", "ring", "seeds", [finals.ring["us"].advertise, absent.advertise])
    await finals.start("eu")
    await finals.board("seeded")
    await finals.play("eu", "seeded", SCORES)
    day = await finals.next_day()
    await waits_for_seed(finals, "seeded", day, absent)
    await finals.assert_absent("eu", "seeded", day)
    await finals.start("ap")
    await finals.assert_whole("eu", "seeded", day, ranked(SCORES))


async def test_seed_that_runs_only_another_shard_does_not_delay_the_final(finals):
    ring = finals.ring
    ring.use_redis("us-2", ring["us"].redis_url)
    partial = await ring.add("us-2", start=False)
    ring.change("us-2", "agent", "region", "us")
    ring.change("us-2", "agent", "run", "1")
    ring.change("us-2", "ring", "machines", [ring["us"].url, partial.url])
    await finals.board("partial")
    await finals.start("us-2")
    await ring.stop("eu")
    ring.change("eu", "ring", "seeds", [ring["us"].advertise, partial.advertise])
    await finals.start("eu")
    await finals.play("eu", "partial", SCORES)
    day = await finals.next_day()
    await finals.assert_whole("eu", "partial", day, ranked(SCORES))


async def start_as_separate_ring(finals, name):
    """Start an empty agent that serves without having reached its seeds."""
    seeds = finals.ring[name].settings["ring"]["seeds"]
    finals.ring.change(name, "ring", "seeds", [])
    await finals.start(name)
    await finals.ring.stop(name)
    finals.ring.change(name, "ring", "seeds", seeds)
    await finals.start(name)


async def test_shard_that_has_not_met_a_region_waits_for_it():
    async with running_finals(("eu",), 2) as finals:
        boards = ("empty-here", "played-here")
        for board in boards:
            await finals.board(board)
        us = await finals.ring.add("us", start=False)
        finals.cut_first_shard()
        await start_as_separate_ring(finals, "us")
        windows = [{"name": "day", "keep": "2d"}, {"name": "all"}]
        for board in boards:
            definition = {"rule": "sum", "ties": "member", "windows": windows}
            await finals.send("us", "PUT", f"/v1/boards/{board}", definition)
            await finals.play("us", board, SCORES)
        local = {members(0, 5)[-1]: 99}
        await finals.play("eu", "played-here", local)

        async def has_second_shard():
            status, page = await finals.ask("eu", "GET", "/v1/boards/played-here/entries")
            return status == 200 and page["total"] == 5

        await eventually(has_second_shard, poll_s=0.1)
        day = await finals.next_day()
        await waits_for_seed(finals, "played-here", day, us)
        for board in boards:
            await finals.assert_absent("eu", board, day)
        finals.ring.heal()
        await finals.assert_whole("eu", "empty-here", day, ranked(SCORES))
        await finals.assert_whole("eu", "played-here", day, ranked(SCORES | local))


async def test_shard_that_was_empty_before_a_region_joined_is_unknown_again():
    async with running_finals(("eu",), 2) as finals:
        await finals.board("cup")
        await finals.board("alone")  # final once shard 0 of eu has acknowledged the day alone
        us = await finals.ring.add("us", start=False)
        proxies = (*finals.ring["eu"].proxies, *us.proxies)
        for proxy in proxies:
            proxy.cut()
        await start_as_separate_ring(finals, "us")
        windows = [{"name": "day", "keep": "2d"}, {"name": "all"}]
        definition = {"rule": "sum", "ties": "member", "windows": windows}
        await finals.send("us", "PUT", "/v1/boards/cup", definition)
        await finals.play("us", "cup", SCORES)
        await finals.play("eu", "alone", SECOND)
        await finals.send("us", "PUT", "/v1/boards/alone", definition)
        await finals.play("us", "alone", FIRST)
        day = await finals.next_day()
        assert not (await finals.final("eu", "alone", day))["conflict"]
        for agent in (finals.ring["eu"], us):
            agent.proxies[1].heal()
        await eventually(lambda: finals.cells_in("eu", "cup", day), poll_s=0.1)
        await waits_for_seed(finals, "cup", day, us)
        await finals.assert_absent("eu", "cup", day)
        finals.ring.heal()
        await finals.assert_whole("eu", "cup", day, ranked(SCORES))

        async def has_alarm():
            ring = await finals.send("eu", "GET", "/v1/ring")
            return any("finals_conflict" in alarm for alarm in ring["alarms"])

        await eventually(has_alarm, poll_s=0.1)
        assert (await finals.final("eu", "alone", day))["conflict"]
        assert (await finals.certify("eu", "alone", day, revise=True))[0] == 200
        await finals.assert_whole("eu", "alone", day, ranked(SCORES), version=1)
        assert not (await finals.final("eu", "alone", day))["conflict"]
        await eventually(has_alarm, equals=False, poll_s=0.1)
