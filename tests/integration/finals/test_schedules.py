"""Repeating seasons and `previous:` on a ring of processes, with one shard and two."""

from datetime import datetime

import pytest
from tallyring import AsyncClient, Entry, TallyringError, WindowClosed
from tallyring.redis import AsyncReader

from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.sharded_finals_rig import ranked, rows
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
REGIONS = ("eu", "us")
ANN, BOB, CY, DAN = (*members(0, 2), *members(1, 2))
CUP, PREVIOUS = "season:cup", "previous:season:cup"
FIRST, SECOND, THIRD = (f"{CUP}:2027-{day}" for day in ("03-20", "03-27", "04-03"))
WEEKEND = f"{CUP},start=2027-03-20T00:00:00+01:00,every=7d,duration=2d,zone=Europe/Berlin,keep=9d"


async def assert_selects(finals, board, name, window, scores):
    """In every region, the API and the direct reader resolve a name to this window and scores."""
    now_s = datetime.fromisoformat(finals.now).timestamp()
    for region in REGIONS:
        agent = finals.ring[region]
        async with (
            AsyncClient(agent.url) as client,
            AsyncReader(agent.redis_url, clock=lambda: now_s) as reader,
        ):
            for source in (client, reader):

                async def read(source=source):
                    try:
                        page = await source.top(board, window=name)
                    except TallyringError as error:
                        return getattr(error, "code", error)
                    return page.window, [(row.member, row.score) for row in page]

                expected = (window, ranked(scores)) if window else "unknown_window"
                await eventually(read, equals=expected, poll_s=0.05)


async def current(finals, board):
    (window,) = (await finals.send("eu", "GET", f"/v1/boards/{board}"))["windows"]
    return window["window"], window["next_reset"]


async def import_target(cli, file, name):
    file.write_text(f"member,score\n{BOB},0\n")
    summary = await cli.answers("board", "import", "cup", file, "--window", name, "--dry-run")
    return summary["window"]


async def test_weekend_cup_repeats_across_a_clock_change(finals, tmp_path):
    cli = Cli(finals.ring["eu"])
    await finals.set_clock("2027-03-19T12:00:00Z")
    await cli.says("board", "define", "cup", "--rule", "sum", "--window", WEEKEND)
    await finals.knows("us", "cup", 1)
    assert await finals.refuses("eu", "cup", member=ANN, add=1) == (422, "window_closed")
    assert await current(finals, "cup") == (None, "2027-03-19T23:00:00.000Z")
    await assert_selects(finals, "cup", CUP, FIRST, {})
    await assert_selects(finals, "cup", PREVIOUS, None, {})

    # The first occurrence is played on both sides of a partition.
    await finals.set_clock("2027-03-19T23:00:00Z")
    assert await current(finals, "cup") == (FIRST, "2027-03-21T23:00:00.000Z")
    async with finals.parted("us"):
        await finals.play("eu", "cup", {ANN: 5, CY: 3, "cheat": 90, "gone": 80})
        await finals.play("us", "cup", {ANN: 2, DAN: 4})
    await finals.send("eu", "PUT", "/v1/bans/cheat", {"reason": "bot"})
    await cli.says("erase", "gone")
    await settled(finals.ring)

    # In the gap, only late entries and corrections count, until the grace period ends.
    await finals.set_clock("2027-03-21T23:05:00Z")
    async with AsyncClient(finals.ring["us"].url) as game:
        with pytest.raises(WindowClosed):
            await game.add("cup", BOB, 1, at=datetime.fromisoformat(finals.now))
        late = await game.add("cup", BOB, 1, at=datetime.fromisoformat("2027-03-21T22:59:59Z"))
    assert late.score == {FIRST: 1}
    await cli.says("board", "set-score", "cup", CY, "6", "--window", PREVIOUS, "--reason", "bug")
    assert await import_target(cli, tmp_path / "in.csv", PREVIOUS) == FIRST
    first = {ANN: 7, CY: 6, DAN: 4, BOB: 1}
    for name in (CUP, PREVIOUS):
        await assert_selects(finals, "cup", name, FIRST, first)
    assert await current(finals, "cup") == (None, "2027-03-26T23:00:00.000Z")
    await finals.set_clock("2027-03-24T00:00:00Z")
    digest = await finals.assert_whole("us", "cup", FIRST, ranked(first))

    # The second occurrence starts empty, leaves shard 0 empty, and is an hour shorter.
    await finals.set_clock("2027-03-28T21:59:59Z")
    await finals.play("us", "cup", {DAN: 9})
    await assert_selects(finals, "cup", CUP, SECOND, {DAN: 9})
    await assert_selects(finals, "cup", PREVIOUS, FIRST, first)
    assert (await finals.final("eu", "cup", PREVIOUS))["certificate"]["hash"] == digest
    before = (await cli.answers("rank", "cup", DAN, "--previous"))["previous"]
    assert (before["window"], before["rank"]) == (FIRST, 3)
    for _ in range(2):  # the second call finds the file complete
        export = await cli.answers("final", "cup", PREVIOUS, "--output", tmp_path / "cup.jsonl")
        assert (export["window"], export["hash"]) == (FIRST, digest)
    await finals.set_clock("2027-03-28T22:00:00Z")
    assert await finals.refuses("eu", "cup", member=ANN, add=1) == (422, "window_closed")

    # The first occurrence expires, and its final standings remain.
    await finals.set_clock("2027-04-02T22:00:00Z")
    await finals.assert_whole("eu", "cup", SECOND, [(DAN, 9)])
    await assert_selects(finals, "cup", CUP, THIRD, {})
    await assert_selects(finals, "cup", PREVIOUS, SECOND, {DAN: 9})
    await assert_selects(finals, "cup", FIRST, None, {})
    assert (await finals.final("eu", "cup", FIRST))["certificate"]["hash"] == digest
    listed = (await finals.send("eu", "GET", "/v1/boards/cup/windows"))["windows"]
    states = [(THIRD, "open"), (SECOND, "certified"), (FIRST, "certified")]
    assert [(each["window"], each["state"]) for each in listed] == states
    for region in REGIONS:
        assert "impossible" not in str((await finals.send(region, "GET", "/v1/ring"))["alarms"])


async def test_previous_week_works_on_every_read_route(finals, tmp_path):
    week, name = "week:2027-W18", "previous:week"
    await finals.set_clock("2027-05-05T12:00:00Z")
    windows = [{"name": "week", "keep": "2d"}]
    await finals.define("xp", "eu", rule="sum", results="keep", windows=windows)
    await finals.define("fans", "eu", rule="distinct", members="players", windows=windows)
    await finals.write("eu", "xp", member=CY, add=3, key="k", at=finals.now)
    await finals.write("eu", "fans", member=CY, actor=ANN)
    await finals.set_clock("2027-05-11T12:00:00Z")
    await assert_selects(finals, "xp", name, week, {CY: 3})
    await assert_selects(finals, "fans", name, week, {CY: 1})
    await finals.final("eu", "xp", name)
    for path in (
        f"boards/xp/entries/{CY}?",
        "boards/xp/rank?score=1&",
        "boards/xp/outliers?",
        f"boards/xp/results/{CY}?",
        f"boards/fans/actors/{CY}?",
        f"explain/xp/{CY}?",
    ):
        assert (await finals.send("eu", "GET", f"/v1/{path}window={name}"))["window"] == week
    assert (await finals.get("eu", "xp", name, "late"))[1]["window"] == week
    reads = [{"board": "xp", "window": name} | each for each in ({}, {"members": [ANN, CY]})]
    results = (await finals.send("eu", "POST", "/v1/ranks", {"reads": reads}))["reads"]
    assert [(each["window"], each["total"]) for each in results] == [(week, 1)] * 2
    async with AsyncClient(finals.ring["eu"].url) as game:
        stream = game.live("xp", window=name)
        assert (await anext(stream)).window == week
        await stream.aclose()
    cli, file = Cli(finals.ring["eu"]), tmp_path / "week.csv"
    for command in (
        ("top", "xp"),
        ("rank", "xp", CY),
        ("among", "xp", CY),
        ("board", "export", "xp", "--output", file),
        ("board", "export", "xp", "--output", file, "--final"),
    ):
        assert (await cli.answers(*command, "--window", name))["window"] == week
    await finals.set_clock("2027-05-13T12:00:00Z")
    await assert_selects(finals, "xp", name, None, {})
    assert (await finals.final("eu", "xp", name))["window"] == week


async def test_only_window_gets_an_end_and_later_writes_skip_its_board(finals):
    season = "season:cup,start=2027-06-05T00:00:00Z,every=7d,duration=2d,keep=20d"
    first, cli = f"{CUP}:2027-06-05", Cli(finals.ring["eu"])
    await finals.set_clock("2027-06-05T10:00:00Z")
    await cli.says("board", "define", "last", "--rule", "sum", "--window", season)
    await finals.define("coins", "eu", rule="sum")
    await finals.play("us", "last", {ANN: 5, CY: 3})
    past = await cli.call(
        "board", "update", "last", "--window", f"{season},end=2027-06-05T09:00:00Z"
    )
    assert "windows[0].end" in past.stderr

    # The end cuts the running occurrence short, which keeps its scores.
    await cli.says("board", "update", "last", "--window", f"{season},end=2027-06-06T00:00:00Z")
    await settled(finals.ring)
    await finals.play("us", "last", {CY: 4})
    await assert_selects(finals, "last", CUP, first, {CY: 7, ANN: 5})
    assert await current(finals, "last") == (first, "2027-06-06T00:00:00.000Z")
    await finals.set_clock("2027-06-06T01:00:00Z")
    assert rows(await finals.final("us", "last", first)) == [(CY, 7), (ANN, 5)]

    await finals.set_clock("2027-06-12T10:00:00Z")
    await assert_selects(finals, "last", CUP, first, {CY: 7, ANN: 5})
    now_s = datetime.fromisoformat(finals.now).timestamp()
    async with AsyncClient(finals.ring["us"].url, clock=lambda: now_s) as game:
        for member in ANN, CY:
            with pytest.raises(WindowClosed):
                await game.write(Entry("coins", member, add=1), Entry("last", member, add=1))
            written = await game.write(
                Entry("last", member, add=1, skip_closed=True),
                Entry("coins", member, add=2, skip_closed=True),
            )
            outcomes = [(each.board_closed, each.score) for each in written]
            assert outcomes == [(True, {}), (False, {"all": 2})]
    assert "skipped" in await cli.says("add", "last", ANN, "1", "--skip-closed")
