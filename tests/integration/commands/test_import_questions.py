"""What `board import` says about a file that it could misread, and what the options then do."""

import json
import shlex
import tracemalloc
from itertools import count

import aiohttp
import pytest
import pytest_asyncio

from cluster.commands.common import terminal
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.regions_rig import SETTINGS, Regions

pytestmark = pytest.mark.asyncio(loop_scope="module")
NUMBERS = count()
HEADER = "date,member,score\n"
KEPT = "keep=800d,certify=false"
DAYS = f"--window all --window day,{KEPT}"
NEW_YORK = f"--window all --window day,{KEPT},zone=America/New_York"
MIDNIGHTS = HEADER + "2039-11-01 00:00:00+00:00,ann,5\n2039-11-03 00:00:00+00:00,bob,3\n"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def cli():
    async with LocalRing(("eu",), settings=SETTINGS) as ring, aiohttp.ClientSession() as session:
        await Regions(ring, session).set_clock("2039-11-20T12:00:00Z")
        yield Cli(ring["eu"])


class Board:
    """A board of its own for each test. Commands take the texts of files, and options."""

    def __init__(self, cli, folder):
        self.name, self.cli, self._folder = f"b{next(NUMBERS)}", cli, folder

    async def define(self, options=DAYS, rule="sum"):
        await self.cli.says("board", "define", self.name, "--rule", rule, *options.split())

    def command(self, texts, options):
        files = []
        for text in [texts] if isinstance(texts, str) else texts:
            files.append(self._folder / f"{next(NUMBERS)}.txt")
            files[-1].write_text(text)
        return "board", "import", self.name, *files, *shlex.split(options)

    async def load(self, texts, options="--past"):
        return await self.cli.answers(*self.command(texts, options))

    async def refusal(self, texts, options="--past"):
        result = await self.cli.call(*self.command(texts, options), "--json")
        assert result.exit_code == 1, result.output
        return json.loads(result.stdout)["error"]

    async def follow(self, error, *answers):
        """Run the printed command, with one answer in place of each placeholder."""
        words = shlex.split(error["command"])[1:]
        assert len(questions(error)) == len(answers)
        words = [word for word in words if not word.startswith("<")]
        return await self.cli.answers(*words, *shlex.split(" ".join(answers)))

    async def scores(self, window="all"):
        file = self._folder / "export.jsonl"
        await self.cli.says("board", "export", self.name, "--window", window, "--output", file)
        rows = map(json.loads, file.read_text().splitlines())
        return {row["member"]: row["score"] for row in rows}


@pytest.fixture
def board(cli, tmp_path):
    return Board(cli, tmp_path)


def questions(error):
    """The answers of each placeholder in the printed command."""
    words = shlex.split(error["command"])
    return [word[1:-1].split(" | ") for word in words if word.startswith("<")]


def days(member, *scores, first=1):
    return "".join(f"2039-11-{day:02},{member},{n}\n" for day, n in enumerate(scores, first))


RISING = HEADER + days("ann", *range(10, 201, 10))
RESTARTED = HEADER + days("ann", 10, 20, 4, 9)
FORTNIGHTS = [
    HEADER + days("ann", *[5, 1] * 7),
    HEADER + days("ann", *[1, 5] * 6, 1, first=8),
]
SNAPSHOTS = "Team,Points,captured_time\n" + "".join(
    f"red,{10 * day},2039-11-{day:02} 21:00\n" for day in (3, 1, 4, 2)
)
TEAMS = "--member-column Team --score-column Points"
LAST_TOTAL = "--running-totals --at-column captured_time"
TOTAL_FIRST = "member,score\nTotal,150\nann,110\nbob,40\n"
LAPS = "pos,member,score\n1,ivy,61.234\n2,noor,62.1\n"


@pytest.mark.parametrize(
    ("texts", "options", "answer", "expected"),
    [
        (RISING, "--past", "--running-totals", {"ann": 200}),
        (RISING, "--past", "--no-running-totals", {"ann": 2_100}),
        (FORTNIGHTS, "--past", "--later-wins", {"ann": 60}),
        (FORTNIGHTS, "--past", "--sum-rows", {"ann": 79}),
        (TOTAL_FIRST, "", "--total-row skip", {"ann": 110, "bob": 40}),
        (TOTAL_FIRST, "", "--total-row keep", {"Total": 150, "ann": 110, "bob": 40}),
        (
            "member,score\nann,61\nbob,63\nTotal,62\n",
            "",
            "--total-row skip",
            {"ann": 61, "bob": 63},
        ),
        (SNAPSHOTS, TEAMS, LAST_TOTAL, {"red": 40}),
        (SNAPSHOTS, f"{TEAMS} --sum-rows", "--no-running-totals", {"red": 100}),
        (LAPS, "", "--no-ranks", {"ivy": 61.234, "noor": 62.1}),
        ("member,score\nann,5\nann,5\n", "", "--sum-rows", {"ann": 10}),
        ("member,score\nann,5\nann,5\n", "", "--pages", {"ann": 5}),
        (HEADER + days("ann", 5) * 2, "--past", "--sum-rows", {"ann": 10}),
        (HEADER + days("ann", 5) * 2, "--past", "--pages", {"ann": 5}),
        (HEADER + days("ann", 900, 910), "--past --running-totals", "--baseline", {"ann": 10}),
        (HEADER + days("ann", 900, 910), "--past --running-totals", "--no-baseline", {"ann": 910}),
        (RESTARTED, "--past --running-totals", "--falls loss", {"ann": 9}),
        (RESTARTED, "--past --running-totals", "--falls restart", {"ann": 29}),
        (f"{HEADER}2039-W41,ann,1\n", "--past", "--period day", {"ann": 1}),
        (f"{HEADER}2039-08-01,ann,2\n2039-09-01,ann,1\n", "--past", "--period day", {"ann": 3}),
    ],
    ids=lambda value: value if isinstance(value, str) and value.startswith("--") else "",
)
async def test_a_doubt_is_an_error_until_it_is_answered(board, texts, options, answer, expected):
    await board.define(f"{DAYS} --decimals 3")
    error = await board.refusal(texts, options)
    (answers,) = questions(error)
    assert answer in answers
    assert await board.scores() == {}
    await board.follow(error, answer)
    assert await board.scores() == expected


@pytest.mark.parametrize("options", ["--order low", "--order low --window day"])
async def test_ranks_that_agree_with_the_scores_need_no_option(board, options):
    await board.define(f"--window all --decimals 3 {options}", rule="best")
    await board.load(f"{LAPS}1,eve,50\n2,dan,55\n", "")
    assert len(await board.scores()) == 4


async def test_a_year_and_a_number_may_be_a_week_or_a_month(board):
    await board.define(f"--window all --window year,{KEPT}")
    text = "Year week,member,score\n203902,ann,5\n203903,ann,3\n"
    error = await board.refusal(text, "--past --at-column 'Year week'")
    assert questions(error) == [["--period month", "--period week"]]
    await board.follow(error, "--period month")
    error = await board.refusal(text, "--past --at-column 'Year week' --period week")
    assert "--period month --undo" in error["hint"]
    assert await board.scores() == {"ann": 8}


async def test_weeks_as_numbers(board):
    await board.define(f"--window all --window week,{KEPT}")
    await board.load(f"{HEADER}203902,ann,5\n203940,ann,3\n", "--past --period week")
    assert await board.scores("week:2039-W02") == {"ann": 5}
    assert await board.scores("week:2039-W40") == {"ann": 3}


async def test_an_exported_date_that_has_not_begun_names_the_exact_times(board):
    await board.define()
    text = "date,member,score,scored_at\n2039-11-21,ann,5,2039-11-20T11:00:00Z\n"
    assert "--at-column scored_at" in (await board.refusal(text))["errors"][0]
    await board.load(text, "--past --at-column scored_at")
    assert await board.scores() == {"ann": 5}


async def test_an_import_in_which_no_row_counts_fails(board):
    await board.define("--window day", rule="best")
    error = await board.refusal(HEADER + days("ann", 5), "--results")
    assert "--past" in error["errors"][0]


async def test_a_total_below_the_imported_history_needs_an_option(board):
    await board.define()
    await board.load(HEADER + days("ann", 700) + days("bob", 9))
    await board.load("member,score\nbob,20\n", "")
    error = await board.refusal("member,score\nann,30\n", "")
    assert await board.scores() == {"ann": 700, "bob": 20}
    await board.follow(error, "--update")
    assert await board.scores() == {"ann": 30, "bob": 20}


async def test_running_totals_that_start_high_fall_and_continue(board):
    await board.define(f"{DAYS} --decimals 2")
    text = HEADER + days("ann", 9000.1, 9000.3, 9000.3, 9000.2)
    summary = await board.load(text, "--past --running-totals --baseline --falls loss")
    assert (summary["rows"], summary["imported"], summary["no_gain"]) == (4, 2, 2)
    assert await board.scores("day:2039-11-03") == {}
    following = HEADER + days("ann", 9000.2, 9005, first=4)
    await board.load(following, "--past --running-totals --baseline")
    assert await board.scores() == {"ann": 4.9}


async def test_running_totals_of_columns(board):
    await board.define(f"{DAYS} --column wins,min=0,max=999 --column goals,min=0,max=999")
    text = "date,member,wins,goals\n2039-11-01,ann,1,9\n2039-11-02,ann,3,17\n"
    await board.load(text, "--past --running-totals")
    assert await board.scores() == {"ann": {"wins": 3, "goals": 17}}


async def test_replace_repairs_running_totals_on_days_without_a_gain_too(board):
    await board.define(f"--window day,{KEPT} --window month,{KEPT}")
    text = HEADER + "2039-10-30,ann,12\n2039-10-31,ann,24\n" + days("ann", 24, 24)
    await board.load(text)
    await board.load(text, "--past --running-totals --baseline --replace")
    assert await board.scores("month:2039-10") == {"ann": 12}
    assert await board.scores("month:2039-11") == {"ann": 0}


async def test_a_running_total_without_a_gain_can_change_a_group(board):
    await board.define(f"{DAYS} --group country")
    text = "date,member,score,groups.country\n" + days("ann", "5,de", "9,de", "9,fr")
    await board.load(text, "--past --running-totals")
    page = await board.cli.answers("top", board.name, "--group", "country:fr")
    assert [(row["member"], row["score"]) for row in page["entries"]] == [("ann", 9)]


async def test_hourly_running_totals_across_a_clock_change(board):
    await board.define(NEW_YORK)
    totals = (("00", 10), ("01", 20), ("01", 30))
    text = HEADER + "".join(f"2039-11-06 {hour}:00,ann,{n}\n" for hour, n in totals)
    await board.load(text, "--past --running-totals --timezone America/New_York")
    assert await board.scores() == {"ann": 30}


async def test_a_latest_board_rejects_a_repeated_hour(board):
    await board.define(NEW_YORK, rule="latest")
    text = f"{HEADER}2039-11-06 01:45,ann,10\n2039-11-06 01:15,ann,20\n"
    error = await board.refusal(text, "--past --timezone America/New_York")
    await board.follow(error, "--clock-change later")
    assert await board.scores() == {"ann": 10}


@pytest.mark.parametrize(
    ("first", "texts", "option"),
    [
        (days("ann", 12, 24, 37), [days("ann", 12, 24, 37)], "--running-totals"),
        (days("ann", 5, 1), [days("ann", 5, 1), days("ann", 4, 2, first=2)], "--later-wins"),
    ],
)
async def test_kept_results_do_not_count_again_in_another_shape(board, first, texts, option):
    await board.define(f"--window month,{KEPT} --keep-results")
    await board.load(HEADER + first, "--past --no-running-totals")
    before = await board.scores("month")
    error = await board.refusal([HEADER + text for text in texts], f"--past {option}")
    assert "new board" in error["hint"]
    assert await board.scores("month") == before


@pytest.mark.parametrize("replace", ["", "--replace"])
async def test_corrected_midnights_do_not_add_to_an_import_as_times(board, replace):
    await board.define(NEW_YORK)
    await board.load(MIDNIGHTS, "--past --midnights times")
    corrected = MIDNIGHTS.replace(",5", ",6").replace(",3", ",4")
    options = f"--past --midnights dates {replace}"
    assert "--undo" in (await board.refusal(corrected, options))["hint"]
    await board.load(MIDNIGHTS, "--past --midnights times --undo")
    await board.load(MIDNIGHTS, options)
    await board.load(corrected, "--past --midnights dates --replace")
    assert await board.scores() == {"ann": 6, "bob": 4}


async def test_totals_of_an_earlier_import_must_be_undone_first(board):
    await board.define()
    text = HEADER + days("Total", 8, 3) + days("ann", 5, 2) + days("bob", 3, 1)
    await board.load(text, "--past --total-row keep")
    error = await board.refusal(text + days("ann", 1, first=3), "--past --total-row skip")
    assert await board.scores() == {"Total": 11, "ann": 7, "bob": 4}
    await board.load(text, "--past " + error["hint"].partition("command with ")[2])
    for _ in range(2):
        assert len((await board.load(text, "--past --total-row skip"))["warnings"]) == 1
    assert await board.scores() == {"ann": 7, "bob": 4}


async def test_a_year_beside_its_months_is_rejected(board):
    await board.define("--window all")
    error = await board.refusal(
        "member,2039-09,2039-10,2039\nann,5,3,8\n", "--past --columns dates"
    )
    assert "'2039' is a year, and overlaps a month" in error["errors"][0]
    await board.load("member,2038,2039-09\nann,5,3\n", "--past --columns dates")
    assert await board.scores() == {"ann": 8}


async def test_two_running_totals_of_one_time_need_an_option(board):
    await board.define()
    text = HEADER + days("ann", 1, 5) + days("ann", 2, 8)
    error = await board.refusal(text, "--past --running-totals")
    assert questions(error) == [["--later-wins", "--sum-rows"]]
    for option, total in (("--sum-rows", 13), ("--later-wins", 8)):
        preview = await board.load(text, f"--past --running-totals --dry-run {option}")
        assert preview["largest"] == [{"member": "ann", "score": total}]


@pytest.mark.parametrize(
    ("text", "options", "expected"),
    [
        (HEADER + days("ann", 12, 24, 37), "--running-totals", {"ann": 37}),
        (HEADER + days("ann", 12, 24, 37), "--running-totals --baseline", {"ann": 25}),
        ("member\nann\nbob\nann\n(3 rows)\n", "--count-rows", {"ann": 2, "bob": 1}),
        (
            "date,ann,bob\n2039-11-01,5,3\n2039-11-02,,4\n",
            "--columns members --sum-rows",
            {"ann": 5, "bob": 7},
        ),
        ("member,score\nTotal,8\nann,5\nbob,3\n", "--total-row skip", {"ann": 5, "bob": 3}),
        ("member,score\nEurope,8\nann,5\n", "--skip-member Europe", {"ann": 5}),
    ],
)
async def test_shapes_apply_to_an_import_of_totals(board, text, options, expected):
    await board.define()
    await board.load(text, options)
    assert await board.scores() == expected


async def test_counters_get_one_command_too(board, tmp_path):
    (file := tmp_path / "hits.txt").write_text('page,hits\n/a,"1,200"\n/b,3\nTotal,"1,203"\n')
    result = await board.cli.call("counters", "import", file, "--json")
    columns = "--member-column page", "--score-column hits --decimal-mark . --total-row skip"
    await board.follow(json.loads(result.stdout)["error"], *columns)
    listed = await board.cli.answers("counters", "list")
    assert {row["name"]: row["value"] for row in listed["counters"]} == {"/a": 1200, "/b": 3}


@pytest.mark.parametrize("keeps", ["", "--keep-results"])
async def test_overlapping_exports_name_the_option(board, keeps):
    await board.define(f"--window month,{KEPT} {keeps}")
    files = [HEADER + days("ann", 5, 3, 1), HEADER + days("ann", 3, 4, 2, first=2)]
    assert "--later-wins" in (await board.refusal(files))["errors"][0]
    summary = await board.load(files, "--past --later-wins")
    assert (summary["rows"], summary["imported"], summary["overwritten"]) == (6, 4, 2)
    assert (await board.load(files, "--past --later-wins"))["unchanged"] == 4
    assert await board.scores("month") == {"ann": 14}


async def test_a_later_export_alone_names_a_command_that_works(board):
    await board.define()
    files = [HEADER + days("ann", 5, 3, 1), HEADER + days("ann", 3, 4, 2, first=2)]
    await board.load(files[0])
    assert "--later-wins --replace" in (await board.refusal(files[1]))["errors"][0]
    await board.load(files, "--past --later-wins --replace")
    assert await board.scores() == {"ann": 14}
    summary = await board.load(
        [files[1], files[1]], "--past --later-wins --dry-run --member-column member --prefix x"
    )
    assert (summary["imported"], summary["overwritten"]) == (3, 3)


@pytest.mark.parametrize("windows", [NEW_YORK, f"{DAYS},reset_hour=4"])
async def test_midnights_that_would_move_need_an_option(board, windows):
    await board.define(windows)
    error = await board.refusal(MIDNIGHTS)
    assert await board.scores() == {}
    await board.follow(error, "--midnights dates")
    assert await board.scores("day:2039-11-01") == {"ann": 5}


async def test_midnights_that_stay_on_their_date_need_no_option(board):
    await board.define(f"{DAYS},zone=Europe/Berlin --window hour,keep=90d,certify=false")
    assert (await board.load(MIDNIGHTS))["warnings"] == []
    assert await board.scores("day:2039-11-01") == {"ann": 5}


async def test_midnights_of_utc_with_another_offset_are_dates_too(board):
    await board.define(NEW_YORK)
    text = f"{HEADER}2039-11-01 05:30+05:30,ann,5\n2039-11-01 07:00+05:30,bob,3\n"
    await board.load(text, "--past --midnights dates --timezone America/New_York")
    assert await board.scores("day:2039-11-01") == {"ann": 5}


async def test_the_midnight_of_an_hourly_export_needs_an_option(board):
    await board.define(NEW_YORK)
    await board.follow(
        await board.refusal(MIDNIGHTS.replace("11-03", "11-01")), "--midnights times"
    )
    assert await board.scores("day:2039-10-31") == {"ann": 5, "bob": 3}


@pytest.mark.parametrize(
    ("choice", "hour"), [("earlier", "2039-11-06T05"), ("later", "2039-11-06T06")]
)
async def test_a_repeated_local_time_matters_only_to_hours(board, choice, hour):
    await board.define(f"{NEW_YORK} --window hour,keep=90d,certify=false")
    text, options = HEADER + "2039-11-06 01:30,ann,5\n", "--past --timezone America/New_York"
    (error,) = (await board.refusal(text, options))["errors"]
    assert "windows of hour; pass --clock-change" in error
    await board.load(text, f"{options} --clock-change {choice}")
    assert await board.scores(f"hour:{hour}") == {"ann": 5}


@pytest.mark.parametrize(
    "cells",
    [
        ["2041-01-01"],
        ["2240000000"],
        ["2039110124", "2039110123"],
        ["2039-02-30"],
        ["2039-10"],
        ["01/02/2039"],
        ["2039-11-05"],
    ],
)
async def test_every_error_about_a_time_quotes_its_cell(board, cells):
    season = "season:cup,start=2039-11-05T18:00:00Z,end=2039-11-06T18:00:00Z,certify=false"
    await board.define(f"{DAYS} --window {season}")
    error = await board.refusal(HEADER + "".join(f"{cell},ann,1\n" for cell in cells))
    assert repr(cells[0]) in error["errors"][0]


@pytest.mark.parametrize("cell", ["2039-10", "10/2039", "Oct 2039", "2039M10", "Oct-39"])
async def test_spellings_of_a_month(board, cell):
    await board.define(f"--window month,{KEPT},zone=Asia/Tokyo,reset_hour=4")
    await board.load(f"{HEADER}{cell},ann,5\n", "--past --timezone UTC")
    assert await board.scores("month:2039-10") == {"ann": 5}


@pytest.mark.parametrize(
    ("cell", "names"),
    [("2039-08", "week, last:7d"), ("2039-Q3", "month, week, last:7d, season:autumn")],
)
async def test_a_period_names_the_windows_that_would_be_wrong(board, cell, names):
    season = "season:autumn,start=2039-09-01T00:00:00Z,end=2039-12-01T00:00:00Z"
    windows = ["all", "year", "month", "week", "last:7d", season]
    await board.define(" ".join(f"--window {each}" for each in windows))
    (error,) = (await board.refusal(f"{HEADER}{cell},ann,5\n"))["errors"]
    named = error.partition("the windows of ")[2].partition(" would")[0]
    assert sorted(named.split(", ")) == sorted(names.split(", "))


async def test_shorter_windows_can_be_added_after_an_import_of_months(board):
    await board.define(f"--window all --window month,{KEPT}")
    await board.load(f"{HEADER}2039-10,ann,5\n2039-11,ann,2\n")
    await board.cli.says("board", "update", board.name, "--window", "day")
    await board.cli.says("add", board.name, "ann", 1)
    assert (await board.scores("month"), await board.scores()) == ({"ann": 3}, {"ann": 8})


@pytest.mark.parametrize(
    ("rows", "options"),
    [
        ("Total,30\nann,5\nbob,3\n", ""),
        ("All,15\na,1\nb,2\nc,3\nd,4\ne,5\n", ""),
        (",8\nann,5\nbob,3\n", ""),
        ("ann,5\nbob,3\nEU total,8\ncy,1\ndi,3\nUS total,4\nGrand total,12\n", ""),
        (days("Total", 90, 80) + days("ann", 5, 2) + days("Total War", 7, 1), "--past"),
        (days("ann", 5, 2) + ",ann Total,7\n" + days("bob", 1) + ",bob Total,1\n", "--past"),
        (days("ann", 5, 2) + days("bob", 3, 1) + days("", 8, 3) + ",,11\n", "--past"),
        (days("ann", 5, 2) + days("bob", 3, 1) + days("Total", 8, 3), "--sum-rows"),
        (days("ann", 5, 2) + days("bob", 3, 4) + days("All", 8, 6), "--past"),
        (days("ann", 500, 200, 9) + days("bob", 3, 4, 400) + days("Site", 503, 205, 409), "--past"),
        (days("ann", 5, 2) + ",ann,7\n" + days("bob", 3, 1) + ",bob,4\n,,11\n", "--past"),
        (days("ann", 5, 2) + "All,ann,7\n", "--past"),
    ],
)
async def test_totals_are_skipped_anywhere(board, rows, options):
    await board.define()
    await board.load(
        (HEADER if options else "member,score\n") + rows, f"{options} --total-row skip"
    )
    expected = {}
    for line in rows.splitlines():
        *day, member, score = line.split(",")
        is_member = member in ("ann", "bob", "cy", "di", "Total War") or len(member) == 1
        if is_member and day not in ([""], ["All"]):
            expected[member] = expected.get(member, 0) + int(score)
    assert await board.scores() == expected


@pytest.mark.parametrize(
    "rows",
    [
        days("Total", 1, 9, 2) + days("ann", 5, 2, 7) + days("bob", 3, 1, 1),
        days("cy", 8, 3) + days("ann", 5, 2, 7) + days("bob", 3, 1, 1),
        days("/blog/total-war", 2) + days("ann", 1, 9, 4) + days("bob", 1, 3, 2),
        days("Soma", 50, 20, 40) + days("ann", 5, 2, 7) + days("bob", 3, 1, 1),
    ],
)
@pytest.mark.parametrize("option", ["", "--total-row skip"])
async def test_members_that_resemble_totals_stay(board, rows, option):
    await board.define()
    assert (await board.load(HEADER + rows, f"--past {option}"))["warnings"] == []
    assert len(await board.scores()) == 3


PSQL = """\
 date       | member | score
------------+--------+-------
 2039-11-01 | "ann"  |     5
 2039-11-02 | 林     |     3
(2 rows)

Time: 0.4 ms
"""
PSQL_UNALIGNED = 'date|member|score\n2039-11-01|"""ann"""|5\n2039-11-02|林|3\n(2 rows)\n'
MYSQL = """\
+------------+--------+-------+
| date       | member | score |
+------------+--------+-------+
| 2039-11-01 | "ann"  |     5 |
| 2039-11-02 | 林     |     3 |
+------------+--------+-------+
2 rows in set (0.00 sec)
"""
MARKDOWN = """\
# Views

|date|member|score|
|---|:--|--:|
|2039-11-01|"ann"|5|
|2039-11-02|林|3|
"""


async def test_unaligned_psql_output(board):
    await board.define()
    assert (await board.load(PSQL_UNALIGNED))["warnings"] == []
    assert await board.scores() == {'"ann"': 5, "林": 3}


@pytest.mark.parametrize("text", [PSQL, MYSQL, MARKDOWN], ids=["psql", "mysql", "Markdown"])
async def test_printed_tables_are_rejected(board, text):
    await board.define()
    assert "psql --csv" in (await board.refusal(text, ""))["errors"][0]


async def test_one_message_has_every_question_and_no_token(board):
    await board.define(NEW_YORK)
    rows = '11/1/2039, /home,"1,234"\n11/2/2039,/a,2\n11/3/2039,/a,many\nTotal,,"1,236"\n'
    error = await board.refusal(HEADER + rows, "--past --token do-not-print")
    options = {answers[0].split()[0] for answers in questions(error)}
    assert options == {"--spaces", "--decimal-mark", "--date-order", "--timezone", "--total-row"}
    assert "'many' is not a number" in "".join(error["errors"])
    assert "do-not-print" not in json.dumps(error)


@pytest.mark.parametrize(
    ("text", "options", "first_values", "asked"),
    [
        (
            "Id,RecordedAt,Clock,StepCount\n7,2039-11-01,09:00,50\n7,2039-11-02,10:00,30\n",
            "--past",
            "'Clock' starts with '09:00', '10:00'",
            {"--member-column COLUMN", "--score-column COLUMN", "--at-column COLUMN"},
        ),
        (
            "Rank,Name,Games,Final\n1,ann,3,90\n",
            "",
            "'Final' starts with '90'",
            {"--member-column COLUMN", "--score-column COLUMN"},
        ),
        (
            "date,page,score\n11/1/2039,/a,3\n",
            "--past",
            "'page' starts with '/a'",
            {"--member-column COLUMN", "--date-order dmy"},
        ),
    ],
)
async def test_columns_are_shown_and_not_guessed(board, text, options, first_values, asked):
    await board.define()
    error = await board.refusal(text, options)
    assert first_values in "".join(error["notes"])
    assert {answers[0] for answers in questions(error)} == asked
    unedited = await board.cli.call(*shlex.split(error["command"])[1:])
    assert (unedited.exit_code, await board.scores()) == (2, {})


@pytest.mark.parametrize(
    ("header", "ending"),
    [("Time (UTC)", "--timezone UTC"), ("Time (UTC+2)", "'<--timezone ZONE>'")],
)
async def test_the_command_has_only_a_zone_that_the_file_states(board, header, ending):
    await board.define(NEW_YORK)
    text = f"{header},member,score\n2039-11-02 01:00,ann,5\n"
    error = await board.refusal(text, f"--past --at-column '{header}'")
    assert error["command"].endswith(ending)


@pytest.mark.parametrize(
    ("text", "options", "advice"),
    [
        ("date,page,score\n2039-11-01,a,5\n", "--member page", "--member-column"),
        ("date,a,day\n2039-11-01,5,Tue\n", "--columns members", "--skip-member"),
        ("date,a,a\n2039-11-01,5,3\n", "--columns members", "duplicate column 'a'"),
        ("member,Jan,Feb\nann,5,3\n", "--columns dates", "'Jan'"),
        (HEADER + days("ann", 5), "--running-totals --baseline", "no row"),
        (HEADER + days("ann", 5), "--member-column pgae", "'pgae'"),
        (HEADER + days("Europe", 5), "--skip-member europe", "'europe'"),
    ],
)
async def test_a_mistaken_option_is_explained(board, text, options, advice):
    await board.define()
    error = await board.refusal(text, f"--past {options}")
    assert advice in error["errors"][0]


async def test_a_misspelled_date_among_the_headers_is_rejected(board):
    await board.define()
    text = "member,Lat,2039-11-01,2039-11-31\nann,1.5,5,3\n"
    error = await board.refusal(text, "--past --columns dates")
    assert "not dates: '2039-11-31'" in error["errors"][0]
    await board.follow(error, "--skip-member 2039-11-31")
    assert await board.scores() == {"ann": 5}


async def test_a_terminal_rejects_a_doubtful_file_like_a_script(board, monkeypatch):
    await board.define()
    monkeypatch.setattr(terminal, "is_interactive", lambda _as_json: True)
    command = board.command(HEADER + days("ann", 12, 24, 37), "--past")
    for options in [], ["--yes"]:
        result = await board.cli.call(*command, *options)
        assert (result.exit_code, "Continue?" in result.stdout) == (1, False)
    assert await board.scores() == {}


@pytest.mark.parametrize("options", ["--past", "--past --columns members"])
@pytest.mark.parametrize(
    "text", ["date,member,score\n2039-11-01,%sx,5\n", "date,a\n2039-11-01,%sx\n"]
)
async def test_a_long_cell_of_spaces_is_rejected(board, text, options):
    await board.define()
    assert (await board.refusal(text % (" " * 600_000), options))["count"] > 0


async def test_memory_does_not_grow_with_the_file(board, monkeypatch):
    # With more, the peak depends on whether two threads happen to encode their batches at once.
    monkeypatch.setattr("cluster.commands.transfer.importing.IN_FLIGHT", 1)
    await board.define("--window all")
    header = "member," + ",".join(f"2039-11-{day:02}" for day in range(1, 11)) + "\n"
    peaks = []
    for members in 1_300, 2_600:
        rows = "".join(f"m{n},{','.join(map(str, range(1, 11)))}\n" for n in range(members))
        command = board.command(header + rows, "--past --columns dates --running-totals --dry-run")
        tracemalloc.start()
        try:
            await board.cli.says(*command)
            peaks.append(tracemalloc.get_traced_memory()[1])
        finally:
            tracemalloc.stop()
    assert peaks[1] < 1.2 * peaks[0]
