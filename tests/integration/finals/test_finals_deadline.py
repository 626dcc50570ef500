"""Final standings during an outage: by deadline, and by `certify --all`."""

import asyncio
import json

import pytest
import pytest_asyncio
from click.testing import CliRunner

from cluster.cli import main
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import ranked, rows, running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
MAJORITY, EVERYONE = ("ap", "eu"), ("ap", "eu", "us")
BOTH = {name: 10 + number for number, name in enumerate(members(1, 3) + members(0, 3))}
SECOND = {name: BOTH[name] for name in members(1, 3)}  # leaves shard 0 empty
LATE = {members(0, 4)[-1]: 99}
DEADLINE = {"certify_after": "6h"}


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=(1, 2), ids="{} shards".format)
async def finals(request):
    async with running_finals(EVERYONE, request.param) as running:
        yield running


async def pending(finals, name):
    windows = (await finals.send(name, "GET", "/v1/finals/pending"))["windows"]
    return {(each["board"], each["window"]): each for each in windows}


async def await_pending(finals, name, expected):
    async def listed():
        return set(await pending(finals, name))

    await eventually(listed, equals=set(expected), poll_s=0.1)


async def cli(finals, *words):
    arguments = [*words, "--url", finals.ring["eu"].url]
    return await asyncio.to_thread(CliRunner().invoke, main, arguments)


async def test_majority_certifies_every_overdue_day_and_the_absent_region_adopts_it(finals):
    played = {"both": BOTH, "second": SECOND}
    for board in played:
        await finals.board(board, window=DEADLINE)
    finals.ring.cut_off("us")
    days = []
    for _ in range(2):
        for board, scores in played.items():
            await finals.play("eu", board, scores)
            await finals.play("us", board, LATE)
        days.append(finals.today)
        finals.days += 1
        await finals.set_clock(at(days=finals.days, hours=-7))  # five hours after midnight
    hashes = {}

    async def assert_certified(name, board, day):
        digest = await finals.assert_whole(name, board, day, ranked(played[board]))
        assert hashes.setdefault((board, day), digest) == digest
        final = await finals.final(name, board, day)
        certificate = final["certificate"]
        assert (certificate["mode"], certificate["without"]) == ("deadline", ["us"])
        assert (certificate["agents"], final["conflict"]) == (list(MAJORITY), False)

    for board in played:
        await assert_certified("eu", board, days[0])
        await finals.assert_absent("eu", board, days[1])
    await await_pending(finals, "eu", [(board, days[1]) for board in played])
    waiting = (await pending(finals, "eu"))["both", days[1]]
    assert waiting["waits_for"] == ["us"]
    assert waiting["deadline"] == at(days=finals.days, hours=-6, minutes=10)

    await finals.next_day(4)  # beyond `keep`
    windows = [(board, day) for board in played for day in days]
    for board, day in windows:
        for name in MAJORITY:
            await assert_certified(name, board, day)
        await finals.assert_absent("us", board, day)
    assert "majority without us" in (await cli(finals, "final", "both", days[0])).output

    finals.ring.heal()
    for board, day in windows:
        for name in EVERYONE:
            await finals.has_late(name, board, day, 1)
            await assert_certified(name, board, day)
    assert (await finals.certify("us", "second", days[0], revise=True))[0] == 200
    await finals.assert_whole("eu", "second", days[0], ranked(SECOND | LATE), version=1)
    for name in EVERYONE:
        await await_pending(finals, name, [])
        assert (await finals.send(name, "GET", "/v1/ring"))["finals"]["conflicts"] == 0


async def test_healthy_ring_is_unanimous_even_after_the_deadline(finals):
    await finals.board("healthy", window=DEADLINE)
    await finals.play("us", "healthy", SECOND)
    day = await finals.next_day()
    for name in EVERYONE:
        await finals.assert_whole(name, "healthy", day, ranked(SECOND))
        certificate = (await finals.final(name, "healthy", day))["certificate"]
        assert (certificate["mode"], certificate["without"]) == ("unanimous", [])


async def test_certify_all_overrides_each_pending_window_and_survives_a_failure(finals):
    played = {"cup": BOTH, "league": SECOND}
    for board in played:
        await finals.board(board)
    finals.ring.cut_off("us")
    days = []
    for _ in range(2):
        for board, scores in played.items():
            await finals.play("eu", board, scores)
        days.append(await finals.next_day(3))  # beyond `keep`
    windows = [(board, day) for board in played for day in days]
    await await_pending(finals, "eu", windows)

    async def outcomes(*options):
        result = await cli(finals, "certify", "--all", "--json", *options)
        reports = json.loads(result.stdout)["windows"]
        return result.exit_code, [(r["board"], r["window"], r["outcome"]) for r in reports]

    preview = 0, [(*window, "would_start") for window in windows]
    await eventually(lambda: outcomes("--without", "us", "--dry-run"), equals=preview, poll_s=0.2)
    assert await outcomes("--without", "mars") == (1, [(*each, "failed") for each in windows])
    assert set(await pending(finals, "eu")) == set(windows)

    # Without ap this version stays pending, so repeating its override is rejected.
    finals.ring.cut_off("ap")
    assert (await finals.certify("eu", *windows[0], without=["us"]))[0] == 200
    assert await outcomes("cup", "--without", "us") == (
        1,
        [(*windows[0], "failed"), (*windows[1], "started")],
    )
    result = await cli(finals, "certify", "league", "--all", "--without", "us", "--reason", "fire")
    assert result.exit_code == 0, result.output
    assert f"league {days[0]}: version 1 started without us" in result.output
    finals.ring.heal()
    for board, day in windows:
        await finals.assert_whole("ap", board, day, ranked(played[board]), version=1)
    await await_pending(finals, "eu", [])
    assert await outcomes("--without", "us") == (0, [])


async def test_deadline_excludes_an_agent_that_only_shard_0_cannot_reach(finals):
    await finals.board("partial", window=DEADLINE)
    finals.ring.cut_off("us", shards=1)
    await finals.play("eu", "partial", SECOND)
    await finals.play("us", "partial", LATE)
    day = await finals.next_day()
    digest = await finals.assert_whole("eu", "partial", day, ranked(SECOND))
    assert (await finals.final("eu", "partial", day))["certificate"]["mode"] == "deadline"
    await finals.assert_absent("us", "partial", day)
    finals.ring.heal()
    assert await finals.assert_whole("us", "partial", day, ranked(SECOND)) == digest
    assert not (await finals.final("us", "partial", day))["conflict"]


async def test_cli_sets_shows_and_removes_the_option(finals):
    await finals.board("edited")
    for value, is_shown in (("90m", True), ("never", False)):
        window = f"day,certify_after={value}"
        assert (await cli(finals, "board", "update", "edited", "--window", window)).exit_code == 0
        shown = json.loads((await cli(finals, "board", "show", "edited", "--json")).stdout)
        assert shown["definition"]["windows"][0].get("certify_after") == (
            value if is_shown else None
        )
        assert (
            "certify_after" in (await cli(finals, "board", "show", "edited")).output
        ) == is_shown


async def test_region_is_excluded_when_the_only_machine_of_its_second_shard_is_dead():
    async with running_finals(MAJORITY, 2) as finals:
        ring, lost, late = finals.ring, ["us-1", "us-2"], {members(1, 4)[-1]: 99}
        first = await ring.add("us-1", start=False)
        ring.use_redis("us-2", first.redis_url)
        await ring.add("us-2", start=False)
        for shard, name in enumerate(lost):
            ring.change(name, "agent", "region", "us")
            ring.change(name, "agent", "run", str(shard))
            ring.change(name, "ring", "machines", [ring[each].url for each in lost])
        await asyncio.gather(*map(ring.start, lost))
        await finals.set_clock(finals.now)
        modes = {"deadline": DEADLINE, "override": {}}
        for board, window in modes.items():
            await finals.board(board, window=window)
            await finals.play("us-1", board, BOTH)
        await finals.holds({board: {finals.today: BOTH} for board in modes}, *MAJORITY)
        ring.cut_off("us-2")
        for board in modes:
            await finals.play("us-2", board, late)
        await finals.kill("us-2")
        day, finals.days = finals.today, finals.days + 1
        finals.now = at(days=finals.days)
        await finals.set_clock(finals.now, *MAJORITY)
        await finals.ask("us-1", "POST", "/v1/clock", {"now": finals.now})  # reaches only shard 0

        await finals.waits_for("eu", "override", day, "us-2")
        await finals.assert_absent("eu", "override", day)
        assert (await finals.certify("us-1", "override", day, without=["us-2"]))[0] == 503
        await finals.override("eu", "override", day, "us-2")
        hashes = {}

        async def assert_certified(name, board):
            final = await finals.final(name, board, day)
            certificate = final["certificate"]
            assert (rows(final), final["conflict"]) == (ranked(BOTH), False)
            assert (certificate["mode"], certificate["without"]) == (board, lost)
            assert certificate["hash"] == hashes.setdefault(board, certificate["hash"])

        for board in modes:
            for name in (*MAJORITY, "us-1"):
                await assert_certified(name, board)
        ring.heal()
        await finals.start("us-2")
        for board in modes:
            for name in ("eu", "us-2"):
                await finals.has_late(name, board, day, 1)
                await assert_certified(name, board)
            assert (await finals.certify("us-2", board, day, revise=True))[0] == 200
        for version, board in enumerate(modes, 1):
            await finals.assert_whole("us-1", board, day, ranked(BOTH | late), version=version)
