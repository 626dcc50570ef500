"""The guides to a leaderboard screen, its payout job and removing a cheater run as written."""

import asyncio
import json
import shlex
from datetime import datetime

import pytest
from tallyring import AsyncClient, Client

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.examples import run_example
from tests.integration.fixtures.payout_rig import REMOVAL, Job, Review
from tests.unit.documents import differences, fences, page, sections
from tests.unit.shown_output import assert_shown
from tests.waiting import eventually

BLOCKS = fences(page("docs/guides/leaderboard-screen.md"))
WEEK = "week:2026-W48"
WEDNESDAY, MONDAY = "2026-11-25T12:00:00Z", "2026-11-30T13:00:00Z"
NEXT_MONDAY = "2026-12-07T13:00:00Z"
ENTRIES = "/v1/boards/xp/entries"
COUNTRIES = {"ann": "DE", "bob": "MX", "cy": "DE", "dee": "US", "eli": "US"}
LAST_WEEK = {"ann": 500, "bob": 400, "cy": 300, "dee": 200, "eli": 100}
PAID = [("ann", 100), ("bob", 20), ("cy", 20)]
PRIZES = page("docs/guides/prizes.md")
_, FINAL, FINAL_OUTPUT = fences(sections(PRIZES, 2)["Read the final standings"])


def blocks(info):
    return [each.body for each in BLOCKS if each.info == info]


def block(info):
    (body,) = blocks(info)
    return body


DEFINE, WRITE, SCREEN = blocks("python")
SCREEN_OUTPUT = block("text")
SCREEN_RESPONSE = json.loads(page("tests/integration/docs/screen_response.json"))


def screen_request():
    line, _, body = block("http").partition("\n")
    method, target = line.split()
    path, _, query = target.partition("?")
    return method, path, json.loads(body), dict([query.split("=")])


async def run_script(ring, monkeypatch, now, *parts):
    """Run examples of the guide at the agents' manual time, and return their output."""
    lines, now_s = [], datetime.fromisoformat(now).timestamp()
    names = {"print": lambda *words: lines.append(" ".join(words) + "\n")}
    with Client(ring["eu"].url, timeout_s=60, after_s=30, clock=lambda: now_s) as game:
        monkeypatch.setattr("tallyring.Client", lambda _: game)
        await asyncio.to_thread(exec, "\n".join(parts), names)
    return "".join(lines)


def entry(member, amount):
    return {"member": member, "add": amount, "groups": {"country": COUNTRIES[member]}}


async def listed(region, version):
    """Wait until a region's feed lists a version."""

    async def versions():
        return [final.version for final in await region.finals(board="xp") if final.current]

    await eventually(versions, equals=[version], poll_s=0.1)


async def set_clocks(regions, now):
    for region in regions:
        await region.request("POST", "/v1/clock", {"now": now})


@pytest.mark.asyncio(loop_scope="module")
async def test_the_script_runs_on_a_new_board(api):
    script = (DEFINE + WRITE + SCREEN).replace("http://127.0.0.1:7401", api.url)
    lines = []
    await asyncio.to_thread(exec, script, {"print": lambda *words: lines.append(words)})
    assert lines[1] == ("  1. Ann Lee: 30 (winner)",)
    assert lines[-1] == ("Last week:", "not_certified")


@pytest.fixture
async def impatient_api(tmp_path, monkeypatch):
    monkeypatch.setenv("TALLYRING_API_AFTER_WAIT_S", "0.05")
    async with running_api(tmp_path) as api:
        yield api


async def test_the_screens_are_shown_if_the_write_never_arrives(impatient_api, capsys):
    section = sections(page("docs/guides/groups.md"), 2)["Rank clans against each other"]
    clans = [each.body for each in fences(section) if each.info == "python"]
    for define, read, expected in (
        (DEFINE, SCREEN.replace('"ann"', '"zoe"'), "Not available right now"),
        (clans[0], clans[2], "bob is not ranked yet"),
    ):
        with Client(impatient_api.url, timeout_s=60, after_s=0.1) as game:
            await asyncio.to_thread(run_example, f'{define}won = writes = "1-1-1"\n{read}', game)
        assert expected in capsys.readouterr().out


async def test_a_player_who_waits_for_a_division_is_not_invited_to_play(monkeypatch):
    in_grace = "2026-11-30T00:05:00Z"  # last week cannot be certified yet
    async with (
        LocalRing(("eu",), settings={"agent": {"clock": "manual"}}) as ring,
        AsyncClient(ring["eu"].url, timeout_s=60) as eu,
    ):
        await set_clocks((eu,), WEDNESDAY)
        await run_script(ring, monkeypatch, WEDNESDAY, DEFINE, WRITE)
        await set_clocks((eu,), in_grace)
        only_bob = WRITE.replace('"ann"', '"bob"')
        screen = await run_script(ring, monkeypatch, in_grace, DEFINE, only_bob, SCREEN)
        assert "Division\n  Play a match to join\n" in screen
        screen = await run_script(ring, monkeypatch, in_grace, DEFINE, WRITE, SCREEN)
        assert "Division\n  Your division is being formed\n" in screen


async def test_the_screen_and_the_payout_job(tmp_path, monkeypatch):
    screen = screen_request()
    async with (
        LocalRing(("eu", "us"), settings={"agent": {"clock": "manual"}}) as ring,
        AsyncClient(ring["eu"].url, timeout_s=60) as eu,
        AsyncClient(ring["us"].url, timeout_s=60) as us,
    ):
        await set_clocks((eu, us), WEDNESDAY)
        await settled(ring)
        await run_script(ring, monkeypatch, WEDNESDAY, DEFINE)
        for member, name in (("bob", "Bob Diaz"), ("cy", "Cy Weber")):
            await eu.request("PUT", f"/v1/profiles/{member}", {"name": name})
        entries = [entry(name, score) for name, score in LAST_WEEK.items()]
        await eu.request("POST", ENTRIES, {"entries": entries})
        job = Job(tmp_path, ring["eu"].url, ring["us"].url)
        await job.run()
        await settled(ring)

        async def screen_errors():
            return [read.get("code") for read in (await us.request(*screen))["reads"]]

        await eventually(screen_errors, equals=[None] * 5 + ["not_certified"], poll_s=0.1)

        # Ann plays before her new tier is known.
        await set_clocks((eu, us), MONDAY)
        await eu.request("POST", ENTRIES, entry("ann", 10))
        await listed(eu, 0)
        await listed(us, 0)
        cli = Cli(ring["eu"])
        assert_shown(FINAL_OUTPUT.body, await cli.says(*shlex.split(FINAL.body)[1:]))

        await job.crash("INSERT ON payments WHEN new.member = 'cy'")
        assert job.payments() == PAID[:2]
        await job.crash("INSERT ON progress WHEN new.key LIKE '%/cy'")  # after its payment
        await job.run()
        assert job.payments() == PAID

        for member, amount in (("bob", 50), ("cy", 20)):
            await eu.request("POST", ENTRIES, entry(member, amount))

        async def seated():
            return sum([each.size async for each in eu.groups("xp", "league")])

        await eventually(seated, equals=3, poll_s=0.1)
        await settled(ring)
        assert await run_script(ring, monkeypatch, MONDAY, DEFINE, WRITE, SCREEN) == SCREEN_OUTPUT

        async def screen_differences():
            return differences(SCREEN_RESPONSE, await us.request(*screen))

        await eventually(screen_differences, equals=[], poll_s=0.1)

        # The winner signs in. Last week and its payment keep her first ID.
        merged = await eu.merge_member("ann", into="user")
        as_user = SCREEN.replace('"ann"', '"user"').replace("won", repr(merged.position))
        shown = await run_script(ring, monkeypatch, MONDAY, DEFINE, as_user)
        assert shown == SCREEN_OUTPUT.replace("Last week: winner", "Last week: not_ranked")
        assert (await eu.final_rank("xp", "previous:week", "ann")).band == "winner"

        # The winner is disqualified, and the job's region fails before it has seen the revision.
        outputs = await Review(ring["eu"].url).run(REMOVAL, "ann")
        assert "was merged into another member" in outputs[0]
        assert "1 leave" in outputs[1]
        await listed(us, 1)
        ring.kill("eu")
        for _ in range(2):
            await job.run()
            assert job.payments() == [*PAID, ("bob", 80), ("dee", 20), ("ann", -100)]
        await ring.start("eu")
        await review_the_next_week(ring, (eu, us), job)


async def review_the_next_week(ring, regions, job):
    """Bob leads with 50, and is found to be a cheater before anything is paid."""
    review, paid = Review(ring["us"].url), job.payments()
    await review.hold()
    await settled(ring)
    await set_clocks(regions, NEXT_MONDAY)
    assert [row.member for row in await review.held_rows()] == ["bob", "user", "cy"]
    await job.run()
    assert job.payments() == paid
    await review.remove_and_approve("bob")
    await settled(ring)
    await job.run()
    assert job.payments() == [*paid, ("user", 100), ("cy", 20)]
