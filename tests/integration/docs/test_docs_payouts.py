"""The guide's payout job pays each prize once, through stops, revisions, bans and failovers."""

import pytest
import pytest_asyncio
from tallyring import AsyncClient

from tests.integration.api.test_api_auth import call, token
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.payout_rig import CLEAN_UP, Job
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
REGIONS = ("eu", "us")
SCORES = {"ann": 30, "bob": 20, "cy": 10}
WINNER = [{"name": "winner", "top": 1}]


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=(1, 2), ids="{} shards".format)
async def finals(request):
    async with running_finals(REGIONS, request.param) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def game(finals):
    async with AsyncClient(finals.ring["eu"].url, timeout_s=60) as client:
        yield client


async def new_job(finals, folder, board, **definition):
    await finals.board(board, window={"keep": "30d"}, bands=WINNER, **definition)
    job = Job(folder, *(finals.ring[name].url for name in REGIONS), board=board, window="day")
    await job.run()
    return job


async def certified_day(finals, board):
    await finals.play("eu", board, SCORES)
    await settled(finals.ring)
    day = await finals.next_day()
    await finals.final("eu", board, day)
    return day


async def revise(finals, game, board, day):
    await finals.final("eu", board, day, version=(await game.revise(board, day)).version)


@pytest.mark.parametrize(("cheater", "expected"), [("cy", (100, 0)), ("ann", (0, 100))])
async def test_stop_after_a_payment_and_a_revision(finals, game, tmp_path, cheater, expected):
    job = await new_job(finals, tmp_path, board := f"stop-{cheater}")
    day = await certified_day(finals, board)
    await job.crash("INSERT ON progress WHEN new.key LIKE '%/ann'")
    assert job.payments() == [("ann", 100)]
    await game.disqualify(board, day, cheater)
    await revise(finals, game, board, day)
    await job.run()
    assert tuple(job.balances().get(member, 0) for member in ("ann", "bob")) == expected


@pytest.mark.parametrize("paid_before", [False, True])
async def test_temporary_ban_does_not_change_a_prize(finals, game, tmp_path, paid_before):
    job = await new_job(finals, tmp_path, board := f"ban-{paid_before:d}")
    day = await certified_day(finals, board)
    if paid_before:
        await job.run()
        await revise(finals, game, board, day)
    terms = {"until": at(days=finals.days, hours=1)}
    await finals.send("eu", "PUT", f"/v1/boards/{board}/bans/ann", terms)

    async def banned():
        return (await game.final_top(board, day)).entries[0].banned

    await eventually(banned)
    await job.run()
    assert job.payments() == [("ann", 100)]


async def test_revision_is_paid_at_the_first_prices(finals, game, tmp_path):
    job = await new_job(finals, tmp_path, "prices")
    day = await certified_day(finals, "prices")
    await job.run()
    job.edit('"winner": 100', '"winner": 500')
    await game.merge_member("ann", into="user", boards=["prices"])  # her payment stays under "ann"
    await game.disqualify("prices", day, "ann")
    await revise(finals, game, "prices", day)
    await job.run()
    assert job.balances() == {"ann": 0, "bob": 100}
    await certified_day(finals, "prices")
    await job.run()
    assert job.balances() == {"ann": 500, "bob": 100}


async def test_job_pays_only_its_window_from_the_first_one(finals, tmp_path):
    windows = [{"name": "day", "keep": "30d"}, {"name": "hour"}]
    await finals.define("named", "eu", rule="sum", windows=windows, bands=WINNER)
    await certified_day(finals, "named")
    urls = (finals.ring[name].url for name in REGIONS)
    job = Job(tmp_path, *urls, board="named", window="day", first=finals.today)
    await certified_day(finals, "named")

    async def listed():
        return len((await finals.send("eu", "GET", "/v1/finals?board=named"))["finals"])

    await eventually(listed, equals=4)
    await job.run()
    assert job.payments() == [("ann", 100)]


async def test_league_bands_are_paid(finals, tmp_path):
    tiers = [{"name": "gold", "bands": [{"name": "champion", "top": 1}]}]
    league = {"name": "league", "size": 30, "tiers": tiers}
    job = await new_job(finals, tmp_path, "league", groups=[league])
    await certified_day(finals, "league")
    await job.run()
    assert job.balances()["ann"] == 150


async def test_clean_up_and_failover_to_a_lagging_region(finals, tmp_path):
    job = await new_job(finals, tmp_path, "lag")
    first = await certified_day(finals, "lag")
    await finals.final("us", "lag", first)
    # The cursor has no mark five items back (STEPS_BACK), so `us` starts from the beginning.
    async with finals.parted("us"):
        for _ in range(5):
            await finals.play("eu", "lag", SCORES)
            day = await finals.next_day()
            await finals.override("eu", "lag", day, "us")
            await finals.final("eu", "lag", day)
        await job.run()
        assert job.balances() == {"ann": 600}
        job.sql(CLEAN_UP.replace("xp/0/week:2026-W48", f"lag/0/{first}"))
        assert job.sql("SELECT key FROM progress WHERE instr(key, ?)", first) == [
            (f"tallyring/window/lag/0/{first}",)
        ]
        job.sql("DELETE FROM payments")  # archived, so its keys no longer prevent a repeat

        ((cursor,),) = job.sql("SELECT value ->> '$' FROM progress WHERE key LIKE '%/cursor/%'")
        repeated = await finals.send("us", "GET", f"/v1/finals?board=lag&cursor={cursor}")
        assert [each["window"] for each in repeated["finals"]] == [first]
        await finals.kill("eu")
        await job.run()
        assert job.payments() == []
        await finals.start("eu")


async def test_job_needs_only_a_read_token(tmp_path, monkeypatch):
    (tmp_path / "tokens.toml").write_text(token("boss", "admin") + token("payer", "read", "xp"))
    async with running_api(tmp_path, tokens_file="tokens.toml") as api:
        assert (await call(api, "boss", "PUT", "/v1/boards/xp", {"rule": "sum"})).status == 200
        job = Job(tmp_path, api.url, api.url)
        await job.run(error="Unauthorized")
        monkeypatch.setenv("TALLYRING_TOKEN", "payer")
        await job.run()
