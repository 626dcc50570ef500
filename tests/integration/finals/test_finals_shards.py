"""Final standings of a sharded ring are whole or absent."""

import json
from datetime import datetime

import pytest
import pytest_asyncio

from agent.store import manual_clock
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import ranked, running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
SCORES = {name: 10 + number for number, name in enumerate(members(1, 4) + members(0, 4))}
SECOND = {name: SCORES[name] for name in members(1, 4)}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def finals():
    async with running_finals(("eu", "us"), 2) as running:
        yield running


async def test_partitioned_shard_is_unknown_even_after_reset_or_retirement(finals):
    boards = ("healed", "reset", "retired")
    for board in boards:
        await finals.board(board)
    finals.cut_first_shard()
    for board in boards:
        await finals.play("us", board, SCORES)
    day = await finals.next_day()
    for board in boards:
        for name in ("eu", "us"):
            await finals.final(name, board, day, "shard=1")
            await finals.assert_absent(name, board, day)
    await finals.send("eu", "POST", "/v1/boards/reset/reset")
    await finals.send("eu", "DELETE", "/v1/boards/retired")
    await finals.assert_absent("eu", "reset", day, "generation=0")
    assert (await finals.get("eu", "retired", day))[1]["code"] == "not_certified"
    finals.ring.heal()
    hashes = {
        await finals.assert_whole(name, "healed", day, ranked(SCORES)) for name in ("eu", "us")
    }
    assert len(hashes) == 1
    await finals.assert_absent("eu", "reset", day, "generation=0")
    assert (await finals.get("eu", "retired", day))[1]["code"] == "not_certified"


async def test_empty_shard_is_final_after_expiry_and_a_reset_to_another_order(finals):
    await finals.board("idle", "best")
    await finals.play("us", "idle", SECOND, "score")
    day = await finals.next_day()
    digest = await finals.assert_whole("eu", "idle", day, ranked(SECOND))
    await finals.next_day(4)
    await eventually(lambda: not finals.cells_in("eu", "idle", day), poll_s=0.1)
    assert await finals.assert_whole("eu", "idle", day, ranked(SECOND)) == digest
    definition = {"rule": "best", "order": "low", "ties": "member", "windows": [{"name": "day"}]}
    await finals.send("eu", "POST", "/v1/boards/idle/reset", definition)
    assert await finals.assert_whole("eu", "idle", day, ranked(SECOND), "generation=0") == digest


async def test_override_of_an_empty_shard_keeps_its_hash_until_revised(finals):
    await finals.board("late")
    finals.cut_first_shard()
    await finals.play("eu", "late", SECOND)
    await finals.play("us", "late", {name: SCORES[name] for name in members(0, 4)})
    day = await finals.next_day()
    await finals.final("eu", "late", day, "shard=1")
    await finals.assert_absent("eu", "late", day)

    async def overridden():
        return (await finals.certify("eu", "late", day, without=["us"]))[0] == 200

    await eventually(overridden, poll_s=0.1)
    digest = await finals.assert_whole("eu", "late", day, ranked(SECOND), version=1)
    url = f"{finals.ring['eu'].url}/v1/boards/late/windows/{day}/final?format=jsonl"
    async with finals.session.get(url) as response:
        header = json.loads((await response.read()).splitlines()[0])
    assert header["shards"][0] is None  # as released verifiers expect
    finals.ring.heal()

    async def late():
        return (await finals.get("us", "late", day, "late"))[1].get("late")

    await eventually(late, equals=4, poll_s=0.1)
    assert await finals.assert_whole("us", "late", day, ranked(SECOND)) == digest
    assert (await finals.certify("eu", "late", day, revise=True))[0] == 200
    await finals.assert_whole("eu", "late", day, ranked(SCORES), version=2)


async def test_override_is_rejected_until_every_shard_has_closed_the_window(finals):
    await finals.board("uneven")
    await finals.play("eu", "uneven", SCORES)
    day = finals.today
    await finals.kill("us")
    await finals.ring.stop("eu")
    tomorrow = datetime.fromisoformat(at(days=finals.days + 1))
    clock = finals.ring["eu"].databases[1].with_name(manual_clock.FILE)
    clock.write_text(str(round(tomorrow.timestamp() * 1000)))
    await finals.ring.start("eu")

    async def closed_in_one_shard():
        _, problem = await finals.get("eu", "uneven", day, query="shard=1")
        return "closed on this agent; waiting for us" in problem["detail"]

    await eventually(closed_in_one_shard, poll_s=0.1)
    status, problem = await finals.certify("eu", "uneven", day, without=["us"])
    assert (status, problem.get("code")) == (409, "final_conflict")
    await finals.next_day()

    async def overridden():
        return (await finals.certify("eu", "uneven", day, without=["us"]))[0] == 200

    await eventually(overridden, poll_s=0.1)
    await finals.assert_whole("eu", "uneven", day, ranked(SCORES), version=1)
    await finals.start("us")


async def test_revision_is_served_only_when_all_shards_have_certified_it(finals):
    await finals.board("revised")
    await finals.play("eu", "revised", SCORES)
    day = await finals.next_day()
    digest = await finals.assert_whole("eu", "revised", day, ranked(SCORES))
    assert await finals.assert_whole("us", "revised", day, ranked(SCORES)) == digest
    finals.cut_first_shard()
    assert (await finals.certify("eu", "revised", day, revise=True))[0] == 200
    for name in ("eu", "us"):  # shard 0 of us has not heard of the revision
        await finals.final(name, "revised", day, "shard=1", version=1)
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
    await finals.final("eu", "toggled", day, "shard=1")
    windows = [{"name": "day", "keep": "2d", "certify": False}, {"name": "all"}]
    for name in ("eu", "us"):
        body = {"rule": "sum", "ties": "member", "windows": windows}
        await finals.send(name, "PUT", "/v1/boards/toggled", body)
    finals.ring.heal()
    await finals.next_day(4)
    await eventually(lambda: not finals.cells_in("us", "toggled", day), poll_s=0.1)
    await finals.assert_absent("us", "toggled", day)


async def test_seed_that_never_responded_delays_the_final(finals):
    absent = await finals.ring.add("ap", start=False)
    await finals.ring.stop("eu")
    finals.ring.change("eu", "ring", "seeds", [finals.ring["us"].advertise, absent.advertise])
    await finals.start("eu")
    await finals.board("seeded")
    await finals.play("eu", "seeded", SCORES)
    day = await finals.next_day()

    async def waits_for_seed():
        return absent.advertise in (await finals.get("eu", "seeded", day))[1].get("detail", "")

    await eventually(waits_for_seed, poll_s=0.1)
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
    await ring.start("us-2")
    await ring.stop("eu")
    ring.change("eu", "ring", "seeds", [ring["us"].advertise, partial.advertise])
    await finals.start("eu")
    await finals.play("eu", "partial", SCORES)
    day, finals.days = finals.today, finals.days + 1
    await finals.set_clock(
        at(days=finals.days), *(name for name in finals.running if name != "us-2")
    )
    async with finals.session.post(
        f"{partial.urls[-1]}/v1/clock", json={"now": at(days=finals.days)}
    ) as response:
        assert response.status == 200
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

        async def is_awaited():
            _, problem = await finals.get("eu", "played-here", day, query="shard=0")
            return us.advertise in problem.get("detail", "")

        async def has_second_shard():
            status, page = await finals.ask("eu", "GET", "/v1/boards/played-here/entries")
            return status == 200 and page["total"] == 5

        await eventually(has_second_shard, poll_s=0.1)
        day = await finals.next_day()
        await eventually(is_awaited, poll_s=0.1)
        for board in boards:
            await finals.final("eu", board, day, "shard=1")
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
        await finals.play("us", "alone", {name: SCORES[name] for name in members(0, 4)})
        day = await finals.next_day()
        assert not (await finals.final("eu", "alone", day))["conflict"]
        for agent in (finals.ring["eu"], us):
            agent.proxies[1].heal()
        await finals.final("eu", "cup", day, "shard=1")
        await finals.assert_absent("eu", "cup", day)
        finals.ring.heal()
        await finals.assert_whole("eu", "cup", day, ranked(SCORES))
        await finals.final("eu", "alone", day, "shard=0")
        assert (await finals.final("eu", "alone", day))["conflict"]

        async def has_alarm():
            ring = await finals.send("eu", "GET", "/v1/ring")
            return any("finals_conflict" in alarm for alarm in ring["alarms"])

        await eventually(has_alarm, poll_s=0.1)
        assert (await finals.certify("eu", "alone", day, revise=True))[0] == 200
        assert not (await finals.final("eu", "alone", day, version=1))["conflict"]
        await eventually(has_alarm, equals=False, poll_s=0.1)
