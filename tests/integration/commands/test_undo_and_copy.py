"""`board import --past --undo` and `board export --past`, against agents with a manual clock."""

import json
from collections import Counter
from datetime import UTC, datetime, timedelta
from unittest.mock import patch

import aiohttp
import pytest
import pytest_asyncio
from tallyring import AsyncClient

from cluster.commands.common.api import Api
from cluster.local_ring.ring import LocalRing
from tests.integration.commands.test_past_command import Board, causes
from tests.integration.docs.test_docs_recipes import Terminal, scripts
from tests.integration.fixtures.regions_rig import SETTINGS, Regions
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
TIERS = [{"name": "low", "promote": 2}, {"name": "high"}]
LEAGUE = {"name": "league", "size": 10, "window": "week", "tiers": TIERS}


class Ring:
    """One region. Each test starts at noon on a Wednesday of its own."""

    def __init__(self, ring, regions, game):
        self.agent, self.game, self._regions = ring["eu"], game, regions
        self._now = datetime(2040, 3, 7, 12, tzinfo=UTC)

    async def advance(self, **delta):
        self._now += timedelta(**delta)
        await self._regions.set_clock(self._now.isoformat())

    async def start_test(self):
        self._now = self._now.replace(hour=12, minute=0)
        await self.advance(days=7 + (2 - self._now.weekday()) % 7)

    async def add(self, board, member, amount):
        await self.game.add(board, member, amount, at=self._now)

    async def score(self, board, member, score, **options):
        await self.game.score(board, member, score, at=self._now, **options)

    def day(self, age):
        return f"{self._now - timedelta(days=age):%F}"


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def running(request):
    settings = SETTINGS | {"ring": SETTINGS["ring"] | {"shards": request.param}}
    async with (
        LocalRing(("eu",), settings=settings) as ring,
        aiohttp.ClientSession() as session,
        AsyncClient(ring["eu"].url) as game,
    ):
        yield Ring(ring, Regions(ring, session), game)


@pytest_asyncio.fixture(loop_scope="module")
async def ring(running):
    await running.start_test()
    return running


@pytest.fixture
def board(ring, tmp_path):
    return Board(ring.agent, tmp_path)


async def certified(board, window):
    async def exit_code():
        return (await board.cli.call("final", board.name, window)).exit_code

    await eventually(exit_code, equals=0)


async def division_sizes(board):
    listed = await board.cli.answers("groups", board.name, "league", "--window", "week")
    return sorted(each["size"] for each in listed["groups"])


async def test_names_instead_of_ids_leave_no_rank_seat_or_promotion(ring, board, tmp_path):
    twin = Board(ring.agent, tmp_path)
    header = "date,id,name,score\n"
    rows = "".join(
        f"{ring.day(age)},u{number},Name {number},{number + 1}\n"
        for number in range(6)
        for age in (0, 1, 2)
    )
    for each in (board, twin):
        await ring.game.define(each.name, rule="sum", windows=["all", "week"], groups=[LEAGUE])
        await ring.add(each.name, "u0", 100)
    await board.load(rows, "--member-column", "name", header=header)
    for each in (board, twin):
        await each.load(rows, "--member-column", "id", header=header)

    undo = "--member-column", "name", "--undo"
    assert (await board.load(rows, *undo, "--dry-run", header=header))["undone"] == 18
    assert (await ring.game.top(board.name)).total == 12
    summary = await board.load(rows, *undo, header=header)
    assert (summary["undone"], summary["imported"], summary["warnings"]) == (18, 0, [])
    assert "history was undone" in await board.cli.says("explain", board.name, "Name 1")
    assert "nothing was undone" in (await board.refusal(rows, *undo, header=header))["detail"]
    for each in (board, twin):
        await ring.add(each.name, "late", 1)
    expected = {f"u{number}": 3 * (number + 1) for number in range(6)} | {"u0": 103, "late": 1}
    for each in (board, twin):
        await each.shows("all", **expected)
        await each.shows("week", **expected)
    await eventually(lambda: division_sizes(board), equals=await division_sizes(twin))

    await ring.advance(days=5)

    async def results(name):
        final = await ring.game.final_top(name, "previous:week")
        return [(row.member, row.score, row.groups["league"].move) for row in final.entries]

    for each in (twin, board):
        await certified(each, "previous:week")
    assert await results(board.name) == await results(twin.name)
    await board.cli.says("audit")


async def test_an_undo_of_several_requests_refills_the_divisions(ring, board):
    await ring.game.define(board.name, rule="sum", windows=["week"], groups=[LEAGUE])
    wrong = "".join(f"{ring.day(age)},w{n},1\n" for n in range(1_500) for age in (0, 1, 2))
    for start in range(0, 90, 30):  # real players between the wrong ones
        await board.load("".join(f"{ring.day(0)},r{n},1\n" for n in range(start, start + 30)))
        await board.load("".join(wrong.splitlines(keepends=True)[: 51 * start + 21]))
    await board.load(wrong)
    assert (await board.load(wrong, "--undo"))["undone"] == 4_500
    await board.shows("week", "--limit", 100, **{f"r{n}": 1 for n in range(90)})
    sizes = await division_sizes(board)
    assert sum(sizes) == 90
    assert Counter(sizes)[10] >= len(sizes) - ring.agent.shards


async def test_a_certified_day_keeps_its_rows_but_a_day_in_grace_does_not(ring, board):
    await board.define("--rule sum --window all --window day --window last:7d")
    rows = {name: f"{ring.day(1)},{name},1\n{ring.day(0)},{name},2\n" for name in ("x", "y")}
    await board.cli.says("add", board.name, "ann", 5)
    await board.load(rows["x"] + rows["y"])
    await ring.advance(hours=12, minutes=5)
    assert (await board.load(rows["x"], "--undo"))["undone"] == 2
    await ring.advance(hours=1)
    await certified(board, "previous:day")

    assert causes(await board.refusal(rows["y"], "--undo")) == [("day", "certified", 1)]
    await board.shows("all", ann=5, y=3)
    assert (await board.load(rows["y"], "--undo", "--partial"))["undone"] == 2
    for window in ("all", "last:7d"):
        await board.shows(window, ann=5)
    final = await ring.game.final_top(board.name, "previous:day")
    assert [(row.member, row.score) for row in final.entries] == [("ann", 5), ("y", 2)]
    assert "nothing was undone" in (await board.refusal(rows["x"], "--undo"))["detail"]
    await board.cli.says("audit")


async def test_an_undo_names_the_guests_whose_merge_must_be_repeated(ring, board):
    await board.define("--rule sum --window all --window day --window last:7d")
    guest, rows = f"guest-{board.name}", f"{ring.day(2)},guest-{board.name},7\n"
    await board.load(rows)
    await ring.game.merge_member(guest, into="user", boards=[board.name])
    (warning,) = (await board.load(rows, "--undo"))["warnings"]
    assert guest in warning
    await ring.game.merge_member(guest, into="user", boards=[board.name])
    for window in ("all", "last:7d", f"day:{ring.day(2)}"):
        await board.shows(window)
    assert "no longer counts" in await board.cli.says("explain", board.name, "user")


@pytest.mark.parametrize("rule", ["best", "sum --keep-results"])
async def test_a_board_that_cannot_undo_says_so_first(ring, board, rule):
    await board.define(f"--rule {rule} --window week")
    rows = f"{ring.day(1)},ann,7\n"
    assert "cannot be undone" in (await board.load(rows, "--dry-run"))["warnings"][0]
    with patch("cluster.commands.common.terminal.is_interactive", return_value=True):
        refused = await board.cli.call(*board.command(rows, "--past"))
        assert (refused.exit_code, "cannot be undone" in refused.output) == (1, True)
        assert (await board.load(rows, "--yes"))["imported"] == 1
    assert "cannot undo" in (await board.refusal(rows, "--undo"))["detail"]
    await board.shows("week", ann=7)


async def test_the_recipe_copies_a_board_to_another_zone(ring, board, tmp_path):
    define, copy, retire = scripts("docs/guides/export.md", "Copy a board")
    game, terminal = ring.game, Terminal(tmp_path, ring.agent.url)
    await game.define("steps", rule="sum", windows=["all", {"name": "day", "keep": "2d"}])
    for _ in range(5):
        await ring.advance(days=1)
        await ring.add("steps", "ann", 10)
        await ring.add("steps", "=bob", 1)
    await terminal.run(define)
    await ring.add("steps-2", "ann", 100)
    await terminal.run(copy + copy + retire)
    board.name = "steps-2"
    await board.shows("all", **{"ann": 150, "=bob": 5})
    await board.shows("day", **{"ann": 110, "=bob": 1})
    await board.shows(f"day:{ring.day(2)}", **{"ann": 10, "=bob": 1})

    summary = await board.cli.answers(
        "board", "export", "steps", "--past", "--output", tmp_path / "x.csv"
    )
    assert summary["last"] == f"day:{ring.day(0)}"


async def test_the_recipe_copies_a_date_that_has_not_begun_in_the_new_zone(ring, board, tmp_path):
    _, copy, _ = scripts("docs/guides/export.md", "Copy a board")
    twin, zone = Board(ring.agent, tmp_path), "America/Los_Angeles"
    await board.define("--rule sum --window all --window day")
    await twin.define(f"--rule sum --window all --window day,zone={zone}")
    await ring.add(board.name, "ann", 10)
    await ring.advance(hours=14)  # 02:00 UTC
    await ring.add(board.name, "ann", 5)
    copy = copy.replace("steps-2", twin.name).replace("steps", board.name)
    await Terminal(tmp_path, ring.agent.url).run(copy + copy)
    for window in ("all", "day"):
        await twin.shows(window, ann=15)


async def copy_of(ring, board, folder, definition):
    """Follow the guide's recipe twice."""
    twin = Board(ring.agent, folder)
    await twin.define(definition)
    _, copy, _ = scripts("docs/guides/export.md", "Copy a board")
    copy = copy.replace("steps-2", twin.name).replace("steps", board.name)
    await Terminal(folder, ring.agent.url).run(copy + copy)
    return twin


@pytest.mark.parametrize(
    ("rule", "first_day", "total"),
    [("sum", 130, 135), ("best", 100, 100), ("best --order low", 10, 5), ("latest", 20, 5)],
)
async def test_the_recipe_follows_a_chain_of_merges(ring, board, tmp_path, rule, first_day, total):
    definition = f"--rule {rule} --window all --window day --window week --window last:7d"
    guest, device, ann, bob = (f"{name}-{board.name}" for name in ("guest", "device", "ann", "bob"))
    write = ring.add if rule == "sum" else ring.score
    await board.define(definition)
    for member, score in ((ann, 10), (bob, 7), (guest, 100), (device, 20)):
        await ring.advance(minutes=1)
        await write(board.name, member, score)
    await ring.advance(days=1)
    await ring.game.merge_member(guest, into=device)
    await ring.game.merge_member(device, into=ann, boards=[board.name])
    await write(board.name, ann, 5)

    twin = await copy_of(ring, board, tmp_path, definition)
    for window in ("all", "week", "last:7d"):
        for each in (board, twin):
            await each.shows(window, **{ann: total, bob: 7})
    await twin.shows(f"day:{ring.day(1)}", **{ann: first_day, bob: 7})


async def past_rows(board, folder, *options):
    file = folder / "past.jsonl"
    await board.cli.says("board", "export", board.name, "--past", "--output", file, *options)
    rows = map(json.loads, file.read_text().splitlines())
    return [(row["member"], row["score"]) for row in rows]


async def test_an_export_follows_only_the_merges_of_its_board(ring, board, tmp_path):
    """Only a sliding window has the merge, and the transfers take several pages."""
    other, guest, ann = Board(ring.agent, tmp_path), f"guest-{board.name}", f"ann-{board.name}"
    for each in (board, other):
        await each.define("--rule sum --decimals 1 --window day,keep=90d --window last:7d")
        await each.load("".join(f"{ring.day(age)},bob,1\n" for age in range(1, 61)))
        await ring.add(each.name, guest, 0.1)
        await ring.add(each.name, ann, 0.2)
    await ring.advance(days=1)
    await ring.game.merge_member(guest, into=ann, boards=[board.name])
    older, unmerged = [("bob", 1)] * 60, [(ann, 0.2), (guest, 0.1)]
    assert await past_rows(board, tmp_path) == [*older, (ann, 0.3)]
    assert await past_rows(board, tmp_path, "--keep-guests") == older + unmerged
    assert await past_rows(other, tmp_path) == older + unmerged
    await board.cli.says("ban", ann)
    assert await past_rows(board, tmp_path) == older


async def test_an_export_accepts_a_guest_in_a_season_that_has_ended(ring, board, tmp_path):
    guest, ann = f"guest-{board.name}", f"ann-{board.name}"
    bounds = {"start": f"{ring.day(0)}T00:00:00Z", "end": f"{ring.day(-1)}T00:00:00Z"}
    windows = ["all", "day", {"name": "season:cup", **bounds}]
    await ring.game.define(board.name, rule="sum", windows=windows)
    await ring.add(board.name, guest, 100)
    await ring.advance(days=1)
    await ring.game.merge_member(guest, into=ann)
    assert await past_rows(board, tmp_path) == [(ann, 100)]


@pytest.mark.parametrize("cause", ["repeat its merge", "kept another", "was erased"])
async def test_an_export_rejects_a_merge_that_a_copy_would_get_wrong(ring, board, tmp_path, cause):
    guest, ann, file = f"guest-{board.name}", f"ann-{board.name}", tmp_path / "days.csv"
    await board.define("--rule latest --window all --window day")
    if cause == "kept another":
        await ring.score(board.name, ann, 1)
    await ring.advance(minutes=1)
    await ring.score(board.name, guest, 100)
    await ring.advance(days=1)
    await ring.game.merge_member(guest, into=ann)
    if cause == "repeat its merge":
        await ring.score(board.name, guest, 3)
    if cause == "was erased":
        await ring.game.erase(ann)
    message = await board.cli.fails("board", "export", board.name, "--past", "--output", file)
    assert (guest in message, cause in message, file.exists()) == (True, True, False)
    await board.cli.says("ban", guest)
    assert await past_rows(board, tmp_path) == [(ann, 1)] * (cause == "kept another")


async def test_an_export_of_an_earlier_generation_reads_only_its_stored_days(ring, board, tmp_path):
    await board.define("--rule sum --window day,keep=400d")
    await board.load(f"{ring.day(300)},ann,1\n{ring.day(20)},bob,2\n")
    generation = (await board.cli.answers("board", "show", board.name))["generation"]
    await board.cli.says("board", "reset", board.name, "--yes")
    with patch.object(Api, "get", autospec=True, side_effect=Api.get) as get:
        rows = await past_rows(board, tmp_path, "--generation", generation)
    assert rows == [("ann", 1), ("bob", 2)]
    assert get.call_count == 9  # three for the board, and two each for today and the stored days


@pytest.mark.parametrize(("hour_keep", "window"), [("1d", "day"), ("30d", "hour")])
async def test_an_export_of_the_past_skips_hours_that_expire_before_days(
    ring, board, tmp_path, hour_keep, window
):
    await board.define(f"--rule sum --window hour,keep={hour_keep} --window day,keep=30d")
    await ring.add(board.name, "ann", 700)
    await ring.advance(days=3)
    await ring.add(board.name, "ann", 1)
    command = "board", "export", board.name, "--past", "--output", tmp_path / "past.csv"
    summary = await board.cli.answers(*command)
    assert (summary["window"], summary["rows"]) == (window, 2)


@pytest.mark.parametrize("suffix", ["csv", "jsonl"])
@pytest.mark.parametrize(
    ("options", "score"),
    [
        ({"rule": "best", "decimals": 2, "groups": [{"name": "clan"}]}, 1.25),
        (
            {"rule": "sum", "columns": [{"name": n, "min": 0, "max": 99} for n in "ab"]},
            {"a": 1, "b": 2},
        ),
    ],
)
@pytest.mark.parametrize(
    "window",
    [{"name": "hour"}, {"name": "week", "zone": "America/New_York", "reset_hour": 4}],
    ids=lambda window: window["name"],
)
async def test_an_exported_past_imports_unchanged(
    ring, board, tmp_path, suffix, options, score, window
):
    twin, game = Board(ring.agent, tmp_path), ring.game
    for each in (board, twin):
        await game.define(each.name, windows=[window], **options)
    extra = {"data": {"lap": "=1"}, "groups": {"clan": "+owls"}} if "groups" in options else {}
    for number in range(3):
        for member in ("'ann", " b,ob ", "007")[: number + 1]:
            await (ring.add if options["rule"] == "sum" else ring.score)(
                board.name, member, score, **extra
            )
        await ring.advance(**{f"{window['name']}s": 1}, minutes=15 * (number == 2))

    async def export(source):
        file = tmp_path / f"{source.name}.{suffix}"
        summary = await source.cli.answers(
            "board", "export", source.name, "--past", "--output", file
        )
        assert (summary["rows"], summary["windows"]) == (6, 3)
        return file

    file = await export(board)
    arguments = file, "--past", "--at-column", "scored_at"
    await twin.cli.says("board", "import", twin.name, *arguments)
    assert (await export(twin)).read_bytes() == file.read_bytes()


async def test_an_export_of_the_past_needs_a_repeating_window(board, tmp_path):
    await board.define("--rule sum --window all --window last:7d")
    command = "board", "export", board.name, "--past", "--output", tmp_path / "days.csv"
    assert "no repeating window" in await board.cli.fails(*command)
    await board.cli.says("board", "update", board.name, "--window", "week")
    assert "use week" in await board.cli.fails(*command, "--window", "all")
