"""What `board import` says about a file that it could misread, and what the options then do."""

import json
import shlex
import tracemalloc
from itertools import count

import aiohttp
import pytest
import pytest_asyncio

from cluster.commands import board_import_run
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

    async def follow(self, error):
        return await self.cli.answers(*shlex.split(error["command"])[1:])

    async def scores(self, window="all"):
        file = self._folder / "export.jsonl"
        await self.cli.says("board", "export", self.name, "--window", window, "--output", file)
        rows = map(json.loads, file.read_text().splitlines())
        return {row["member"]: row["score"] for row in rows}


@pytest.fixture
def board(cli, tmp_path):
    return Board(cli, tmp_path)


def days(member, *scores, first=1):
    return "".join(f"2039-11-{day:02},{member},{n}\n" for day, n in enumerate(scores, first))


async def test_running_totals_cause_a_warning_and_the_dry_run_shows_their_sum(board):
    await board.define()
    text = HEADER + days("ann", 12, 24, 37)
    preview = await board.cli.says(*board.command(text, "--past --dry-run"))
    assert "--running-totals" in preview
    assert "'ann' 73" in preview
    assert (await board.load(text, "--past --dry-run --no-running-totals"))["warnings"] == []
    assert (await board.load(text, "--past --running-totals"))["warnings"] == []
    assert await board.scores() == {"ann": 37}
    assert await board.scores("day:2039-11-03") == {"ann": 13}


async def test_running_totals_that_start_high_fall_and_continue(board):
    await board.define(f"{DAYS} --decimals 2")
    text = HEADER + days("ann", 9000.1, 9000.3, 9000.3, 9000.2)
    fall, start = (await board.load(text, "--past --running-totals --dry-run"))["warnings"]
    assert ("--baseline" in start, "9000.3 to 9000.2" in fall) == (True, True)
    summary = await board.load(text, "--past --running-totals --baseline")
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


async def test_a_second_file_of_running_totals_causes_a_warning(board):
    await board.define()
    text = HEADER + days("ann", 900, 1100, 1300, first=4)
    assert "--baseline" in (await board.load(text, "--past --running-totals"))["warnings"][0]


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


async def test_a_latest_board_warns_of_a_repeated_hour(board):
    await board.define(NEW_YORK, rule="latest")
    text = f"{HEADER}2039-11-06 01:45,ann,10\n2039-11-06 01:15,ann,20\n"
    summary = await board.load(text, "--past --timezone America/New_York --dry-run")
    assert "clock change repeats" in summary["warnings"][0]


@pytest.mark.parametrize(
    ("first", "texts", "option"),
    [
        (days("ann", 12, 24, 37), [days("ann", 12, 24, 37)], "--running-totals"),
        (days("ann", 5, 1), [days("ann", 5, 1), days("ann", 4, 2, first=2)], "--later-wins"),
    ],
)
async def test_kept_results_do_not_count_again_in_another_shape(board, first, texts, option):
    await board.define(f"--window month,{KEPT} --keep-results")
    await board.load(HEADER + first)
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
    await board.load(MIDNIGHTS, "--past --undo")
    await board.load(MIDNIGHTS, options)
    await board.load(corrected, "--past --midnights dates --replace")
    assert await board.scores() == {"ann": 6, "bob": 4}


async def test_totals_of_an_earlier_import_cause_a_warning_until_they_are_undone(board):
    await board.define()
    text = HEADER + days("Total", 8, 3) + days("ann", 5, 2) + days("bob", 3, 1)
    await board.load(text, "--past --total-row keep")
    warning = (await board.load(text, "--past --total-row skip"))["warnings"][-1]
    await board.load(text, "--past " + warning.partition("import with ")[2].partition(",")[0])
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
    (error,) = (await board.refusal(text, "--past --running-totals"))["errors"]
    assert "--later-wins" in error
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
    await board.follow(json.loads(result.stdout)["error"])
    listed = await board.cli.answers("counters", "list")
    assert {row["name"]: row["value"] for row in listed["counters"]} == {"/a": 1200, "/b": 3}


@pytest.mark.parametrize("keeps", ["", "--keep-results"])
async def test_overlapping_exports_name_the_option(board, keeps):
    await board.define(f"--window month,{KEPT} {keeps}")
    files = [HEADER + days("ann", 5, 3, 1), HEADER + days("ann", 3, 4, 2, first=2)]
    assert "--later-wins" in (await board.load(files, "--past --dry-run"))["warnings"][0]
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
    await board.follow(error)
    assert await board.scores("day:2039-11-01") == {"ann": 5}


async def test_midnights_that_stay_on_their_date_need_no_option(board):
    await board.define(f"{DAYS},zone=Europe/Berlin --window hour,keep=90d,certify=false")
    assert (await board.load(MIDNIGHTS))["warnings"] == []
    assert await board.scores("day:2039-11-01") == {"ann": 5}


async def test_midnights_of_utc_with_another_offset_are_dates_too(board):
    await board.define(NEW_YORK)
    text = f"{HEADER}2039-11-01 05:30+05:30,ann,5\n2039-11-01 07:00+05:30,bob,3\n"
    summary = await board.load(text, "--past --midnights dates --timezone America/New_York")
    assert ["07:00+05:30' is not a midnight" in each for each in summary["warnings"]] == [
        True,
        False,
    ]
    assert await board.scores("day:2039-11-01") == {"ann": 5}


async def test_the_midnight_of_an_hourly_export_is_only_a_warning(board):
    await board.define(NEW_YORK)
    doubt, advice = (await board.load(MIDNIGHTS.replace("11-03", "11-01")))["warnings"]
    assert ("--midnights" in doubt, "--undo" in advice) == (True, True)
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


@pytest.mark.parametrize("cell", ["2039-10", "203910", "10/2039", "Oct 2039", "2039M10", "Oct-39"])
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


@pytest.mark.parametrize("cells", [["2039-08-01", "2039-09-01"], ["2039-W41"]])
async def test_dates_that_may_be_periods_cause_a_warning(board, cells):
    await board.define()
    summary = await board.load(HEADER + "".join(f"{cell},ann,1\n" for cell in cells))
    assert "windows of day" in summary["warnings"][0]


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


async def test_one_message_has_every_question_and_a_command_that_works(board):
    await board.define(NEW_YORK)
    text = 'Date,Page,Views\n11/1/2039, /home,"1,234"\n11/2/2039,/a,2\nTotal,,"1,236"\n'
    result = await board.cli.call(*board.command(text, "--past"))
    assert result.exit_code == 1
    *questions, command = result.stderr.splitlines()
    for option in ("member-column", "score-column", "spaces", "decimal-mark", "date-order"):
        assert f"--{option}" in "".join(questions)
    assert await board.scores() == {}
    await board.cli.says(*shlex.split(command)[1:])
    assert await board.scores("day:2039-11-01") == {"/home": 1234}


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("date,views\n2039-11-01,5\n2039-11-02,3\n", {"FILE": 8}),
        ("2039-11-01,ann,5\n2039-11-02,ann,3\n", {"ann": 8}),
        ("date,ann,bob\n2039-11-01,5,1\n2039-11-02,3,1\n", {"ann": 8, "bob": 2}),
        ("date,visitors,pageviews\n2039-11-01,2,5\n2039-11-02,1,3\n", {"FILE": 8}),
        ("date,location,cases\n" + days("Peru", 5, 3, 4), {"Peru": 12}),
        ("date,player,xp\n" + days("a", 1, 2, 3, 4) + days("b", 5, 6, 7, 9), {"a": 4, "b": 9}),
        ("id,user_id,created_at\n1,7,2039-11-01 09:00\n2,7,2039-11-01 09:05\n", {"7": 2}),
        ("Day,Weekday,Views\n2039-11-01,Tue,5\n2039-11-02,Wed,3\n2039-11-03,Thu,4\n", {"FILE": 12}),
        ('{"items": [{"article": "A", "timestamp": "2039110100", "views": 5}]}', {"A": 5}),
        (
            '{"ann": {"2039-11-01": 5, "2039-11-02": 3}, "bob": {"2039-11-02": 1}}',
            {"ann": 8, "bob": 1},
        ),
    ],
)
async def test_the_suggested_columns(board, text, expected):
    await board.define()
    error = await board.refusal(text)
    await board.follow(error)
    name = shlex.split(error["command"])[4].rpartition("/")[2].removesuffix(".txt")
    assert await board.scores() == {key.replace("FILE", name): n for key, n in expected.items()}


async def test_the_message_includes_problems_without_an_option_and_no_token(board):
    await board.define()
    text = "date,page,score\n2039-11-01,ann,5\n2039-11-02,ann,many\n"
    error = await board.refusal(text, "--past --token do-not-print")
    assert "'many' is not a number" in error["errors"][-1]
    assert "do-not-print" not in json.dumps(error)


@pytest.mark.parametrize(
    ("text", "options", "advice"),
    [
        ("date,page,score\n2039-11-01,a,5\n", "--member page", "--member-column"),
        ("date,a,day\n2039-11-01,5,Tue\n", "--columns members", "--skip-member"),
        ("date,a,a\n2039-11-01,5,3\n", "--columns members", "duplicate column 'a'"),
        ("member,Jan,Feb\nann,5,3\n", "--columns dates", "'Jan'"),
        (HEADER + days("ann", 5), "--running-totals --baseline", "no row"),
        (HEADER + days("ann", 5), "--member-column pgae", "'pgae'"),
    ],
)
async def test_a_mistaken_option_is_explained(board, text, options, advice):
    await board.define()
    error = await board.refusal(text, f"--past {options}")
    assert advice in error["errors"][0]
    assert "command" not in error


async def test_a_misspelled_date_among_the_headers_causes_a_warning(board):
    await board.define()
    text = "member,Lat,2039-11-01,2039-11-31\nann,1.5,5,3\n"
    (warning,) = (await board.load(text, "--past --columns dates"))["warnings"]
    assert warning.endswith(": '2039-11-31'")


async def test_a_terminal_asks_before_it_writes_a_doubtful_file(board, monkeypatch):
    await board.define()
    monkeypatch.setattr(board_import_run, "is_interactive", lambda _as_json: True)
    command = board.command(HEADER + days("ann", 12, 24, 37), "--past")
    result = await board.cli.call(*command)  # its input is empty, which cancels
    assert (result.exit_code, "Continue?" in result.stdout) == (1, True)
    assert await board.scores() == {}
    await board.cli.says(*command, "--yes")
    assert await board.scores() == {"ann": 73}


async def test_memory_does_not_grow_with_the_file(board):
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
