"""The importers of scores, profiles and tiers read ordinary files, and read them alike."""

import json
import re
import shlex
import time
from itertools import count

import pytest
import pytest_asyncio
from tallyring import AsyncClient

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
NUMBERS = count()
STANDINGS = [{"member": "ann", "VALUE": "5"}, {"member": "bob", "VALUE": "3"}]
BOTH = {"ann": "5", "bob": "3"}
KEYED = {"ann": {"VALUE": "5", "items": [{"id": 1}]}, "bob": {"VALUE": "3", "items": [{"id": 2}]}}
CLUB = {"member": "club", "VALUE": "0", "members": STANDINGS}
PLACES = "place,member,score\n1,ann,300\n2,bob,300\n3,cy,300\n"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def agent():
    async with LocalRing(["eu"], settings={"api": {"cache_top_pages": False}}) as ring:
        yield ring["eu"]


@pytest_asyncio.fixture(loop_scope="module")
async def game(agent):
    async with AsyncClient(agent.url, timeout_s=60) as client:
        yield client


@pytest.fixture
def cli(agent):
    return Cli(agent)


@pytest.fixture
def file(tmp_path):
    return tmp_path / "in.txt"


async def new_board(game, *tiers, **options):
    league = {"name": "league", "size": 30, "tiers": [{"name": name} for name in tiers]}
    board, groups = f"b{next(NUMBERS)}", [league] if tiers else []
    await game.define(board, rule="sum", windows=["all", "year"], groups=groups, **options)
    return board


@pytest_asyncio.fixture(loop_scope="module", params=["score", "name", "tier"])
async def importer(request, game, cli, file):
    """Import a text whose column VALUE holds scores, names or tiers; returns them, or the error."""
    column, board = request.param, await new_board(game, "0", "3", "5")
    command = {"score": ["board", "import", board], "name": ["profile", "import"]}.get(
        column, ["tier", "import", board, "league"]
    )
    for member in BOTH:
        await game.delete_profile(member)

    async def run(text, *options):
        file.write_text(text.replace("VALUE", column))
        result = await cli.call(*command, file, *(o.replace("VALUE", column) for o in options))
        run.warnings = " ".join(result.stderr.split())
        if result.exit_code:
            return " ".join(result.stderr.split())
        if column == "score":
            return {row.member: str(row.score) for row in await game.top(board)}
        if column == "name":
            return {member: profile.name async for member, profile in game.profiles()}
        page = await game.request("GET", f"/v1/boards/{board}/groups/league/tiers")
        return {row["member"]: row["tier"] for row in page["tiers"]}

    return run


@pytest.mark.parametrize(
    "text",
    [
        "member,VALUE,country\nann,5,DE,\nbob,3,FR,\n",
        'member,VALUE,note\nann,5,"Hi!\nI like cats, dogs, chess"\nbob,3,\n',
        "member,VALUE,note\nann,5,x\nbob,3\n",
        json.dumps({"standings": STANDINGS}),
        json.dumps({"name": "Cup", "data": {"tags": [1], "rows": STANDINGS}, "n": 2}, indent=2),
        json.dumps({"prizes": [{"coins": 1}], "standings": STANDINGS}),
        "\n".join(json.dumps(row, indent=2) for row in STANDINGS),
        json.dumps(BOTH),
        json.dumps({"range": "A1:B3", "values": [["Member", "VALUE"], [], *BOTH.items()]}),
        "  member   VALUE \n  ann          5\n\n  bob          3  \n",
        json.dumps(KEYED, indent=2),
        json.dumps({"version": 2, "guild": {"users": KEYED}}),
        json.dumps({f"-N{n}": row for n, row in enumerate(STANDINGS)}),
        json.dumps({"me": STANDINGS[0], "page": {"rows": STANDINGS}}),
        "".join(json.dumps([row]) for row in STANDINGS),
        "\n".join(json.dumps({"items": rows}) for rows in (STANDINGS[:1], STANDINGS[1:], [])),
        "member,VALUE\ncy,\nann,5\ndee,NULL\nbob,3\n",
        json.dumps(BOTH | {"cy": None}),
        pytest.param(f"member,VALUE,note\nann,5,{'x' * 200_000}\nbob,3,\n", id="long cell"),
    ],
)
async def test_ordinary_files_need_no_option(importer, text):
    assert await importer(text) == BOTH
    assert not importer.warnings


@pytest.mark.parametrize(
    ("text", "option"),
    [
        ("member,VALUE,country\nann,5,DE,\nbob,3,FR\n", ["--uneven-rows"]),
        ('member,VALUE,note\nann,5,"Ace\nbob,3,Cy"\n', ["--quotes", "literal"]),
        (json.dumps({"old": STANDINGS[:1], "a": {"new": STANDINGS}}), ["--json-key", "a.new"]),
        (json.dumps({"g1": KEYED, "g2": {"cy": KEYED["ann"]}}), ["--json-key", "g1"]),
        ("x,5,ann\ny,3,bob\n", ["--header", ",VALUE,member"]),
    ],
)
async def test_file_with_two_readings_names_the_deciding_option(importer, text, option):
    assert option[0] in await importer(text)
    assert await importer(text, *option) == BOTH


@pytest.mark.parametrize(
    ("text", "options", "warns"),
    [
        (PLACES, {}, True),
        (PLACES, {"ties": "shared"}, True),
        (PLACES, {"order": "low"}, False),
        ("Rank,member,score\n2nd,bob,300\n9th,dee,1\n1st,ann,300\n", {}, True),
        ("rank,member,score\n1,bob,300\n2,ann,300\n", {"ties": "member"}, False),
        ("rank,member,score\n1,ann,300\n1,bob,300\n3,cy,1\n", {}, False),
        ("rank,rank,member,score\n-,x,ann,300\n,,bob,300\n", {}, False),
    ],
)
async def test_warning_when_ties_lose_their_places(game, cli, file, text, options, warns):
    file.write_text(text)
    summary = await cli.answers("board", "import", await new_board(game, **options), file)
    assert ["`at`" in warning for warning in summary["warnings"]] == [True] * warns


async def test_times_keep_the_places_as_the_warning_says(game, cli, file):
    header, *rows = PLACES.split()
    timed = (f"{row},2026-01-01T00:0{row[0]}:00Z" for row in rows)
    file.write_text("\n".join([f"{header},at", *timed]))
    board = await new_board(game)
    assert (await cli.answers("board", "import", board, file))["warnings"] == []
    assert [row.member for row in await game.top(board)] == ["ann", "bob", "cy"]


@pytest.mark.parametrize("column", ["tier", "League", "groups.league"])
async def test_tiers_among_scores_point_to_tier_import(game, cli, file, column):
    board = await new_board(game, "bronze", "gold")
    file.write_text(f"member,score,{column}\nann,50,Gold\n")
    command = ("board", "import", board, file, "--window=year")
    if column == "groups.league":
        assert "tier import" in await cli.says(*command)
    else:
        assert "tier import" in await cli.fails(*command)
        await cli.says(*command, "--no-groups")
    await cli.says("tier", "import", board, "league", file, "--tier-column", column)

    async def seat():
        own = await game.rank(board, "ann", window="year", group="league")
        return own.tier, own.score

    await eventually(seat, equals=("gold", 50))


async def test_tier_rows_that_conflict_are_empty_or_differ_in_case(game, cli, file):
    board = await new_board(game, "bronze", "silver", "gold", "pro", "PRO")
    command = ("tier", "import", board, "league", file)

    async def tiers():
        return [(await game.tier(board, "league", each)).tier for each in ("ann", "bob", "cy")]

    for rows, line in (("ann,gold\nann,silver", 3), ("ann,gold\ncy,Pro", 3), ("ann,Golden", 2)):
        file.write_text(f"member,tier\n{rows}\n")
        assert f"in.txt:{line}: tier:" in await cli.fails(*command)
    file.write_text("member,tier\nbob,\n")
    assert "--tier-column" in await cli.fails(*command)
    assert await tiers() == ["bronze"] * 3

    await game.set_tier(board, "league", "bob", "silver")
    file.write_text("member,tier\nann,Gold\nann,gold\nbob,\ndee,NULL\ncy,PRO\n")
    summary = await cli.answers(*command)
    assert (summary["rows"], summary["changed"], summary["skipped"]) == (2, 2, 2)
    assert await tiers() == ["gold", "silver", "PRO"]


def suggested(option, message):
    """The first use of an option in a message, as a shell would split it."""
    return shlex.split(re.search(rf"{option} ('[^']*'|\S+)", message)[0])


@pytest.mark.parametrize(
    ("text", "option"),
    [
        (json.dumps(CLUB), "--json-key"),
        (json.dumps(CLUB | {"members": {"1": STANDINGS[0], "2": STANDINGS[1]}}), "--json-key"),
        (json.dumps([{"items": [row]} for row in STANDINGS]), "--json-key"),
        (json.dumps({"version": 2, "scores": BOTH, "config": {"a": 1}}), "--json-key"),
        (json.dumps({"scores": BOTH}), "--json-key"),
        (json.dumps(BOTH | {"id": None}), "--keys"),
        (json.dumps([{"member": "club", "members": STANDINGS}]), "--json-key"),
    ],
)
async def test_following_the_hint_imports_every_member(importer, text, option):
    assert await importer(text, *suggested(option, await importer(text))) == BOTH


@pytest.mark.parametrize(
    "text",
    [
        *(f"ann{delimiter}5\nbob{delimiter}3\n" for delimiter in ",; "),
        json.dumps([*BOTH.items()]),
        json.dumps({"rows": [*BOTH.items()]}),
    ],
)
async def test_rows_without_names_need_a_header(importer, text):
    assert "--header" in await importer(text)
    assert await importer(text, "--header", "member,VALUE") == BOTH


@pytest.mark.parametrize(
    "text",
    [
        json.dumps([CLUB | {"members": []}, CLUB]),
        json.dumps({"top clubs": [CLUB]}),
        "\n".join(json.dumps(CLUB | {"members": [row]}) for row in STANDINGS),
    ],
)
async def test_listed_rows_that_contain_rows_need_an_option(importer, text):
    assert await importer(text, *suggested("--json-key", await importer(text))) == BOTH


async def test_error_lists_nested_fields_that_can_be_selected(importer):
    text = json.dumps([{"user": {"id": member}, "VALUE": value} for member, value in BOTH.items()])
    error = await importer(text)
    assert "'user.id'" in error
    assert "--member-column" in error
    assert await importer(text, "--member-column", "user.id") == BOTH


@pytest.mark.parametrize("text", ["ROWS", '{"users": ROWS}', '{"version": 2, "users": ROWS}'])
async def test_error_lists_the_fields_of_keyed_rows(importer, text):
    text = text.replace("ROWS", json.dumps(KEYED).replace("VALUE", "xp"))
    error = await importer(text)
    assert "'xp'" in error
    assert await importer(text, re.search(r"--\w+-column", error)[0], "xp") == BOTH


async def test_weekly_board_names_the_option_for_its_window(game, cli, file):
    await game.define("weekly", rule="sum", windows=["week"])
    file.write_text('{"ann": 110}')
    error = await cli.fails("board", "import", "weekly", file)
    assert "its windows: week; choose one with --window" in " ".join(error.split())
    assert "imported 1 of 1" in await cli.says(
        "board", "import", "weekly", file, "--window", "week"
    )


async def test_keys_do_not_replace_a_misspelled_member_column(importer):
    assert "'usr'" in await importer(json.dumps(KEYED), "--member-column", "usr")


async def test_page_without_rows_is_rejected(importer):
    error = await importer(json.dumps({"items": STANDINGS}) + '\n{"error": "rate limit"}')
    assert "in.txt:2: " in error
    assert "'items'" in error


async def test_warning_for_members_that_differ_only_in_case(importer, game):
    assert await importer("member,VALUE\nAnn,3\nann,5\n") == {"Ann": "3", "ann": "5"}
    await game.delete_profile("Ann")
    assert "'Ann' and 'ann'" in importer.warnings


async def test_warning_for_groups_that_differ_only_in_case(game, cli, file):
    await game.define("countries", rule="sum", groups=[{"name": "country"}, {"name": "clan"}])
    command = ("board", "import", "countries", file, "--dry-run")
    file.write_text("member,score,groups.country,groups.clan\nann,1,DE,De\nbob,2,de,\n")
    (warning,) = (await cli.answers(*command))["warnings"]
    assert "'DE' and 'de'" in warning
    file.write_text(file.read_text().replace(",de,", ",DE,"))
    assert (await cli.answers(*command))["warnings"] == []


async def scores(game, board, window="all"):
    return {row.member: row.score for row in await game.top(board, window=window)}


@pytest.mark.parametrize(
    ("text", "column"),
    [
        ('{"ann": 85}', "xp"),
        ('{"ann": {"xp": 85, "level": 2}}', "xp"),
        ('{"ann": {"stats": {"xp": 85}}}', "stats.xp"),
        ('{"member": "ann", "score": {"total": 85}}', "score.total"),
    ],
)
async def test_score_column_selects_a_json_field(game, cli, file, text, column):
    board = await new_board(game)
    file.write_text(text)
    await cli.says("board", "import", board, file, "--score-column", column)
    assert await scores(game, board) == {"ann": 85}


async def test_header_option_orders_the_columns(game, cli, file):
    board = await new_board(game)
    file.write_text("9,AAA\n3,BBB\n")
    error = await cli.fails("board", "import", board, file)
    assert "--header" in error
    await cli.says("board", "import", board, file, "--header", "score,member")
    assert await scores(game, board) == {"AAA": 9, "BBB": 3}


async def test_rows_without_a_score_are_counted(game, cli, file):
    board = await new_board(game)
    command = ("board", "import", board, file)
    for rows, option in (("ann,", "--score-column"), ("al,1\nTotal,1\nEnd,", "--total-row")):
        file.write_text(f"member,score\n{rows}\n")
        assert option in await cli.fails(*command)
    file.write_text("member,score\nann,\nbob,155\n")
    summary = await cli.answers(*command)
    assert (summary["rows"], summary["imported"], summary["skipped"]) == (2, 1, 1)
    assert "1 skipped: no score" in await cli.says(*command)
    assert await scores(game, board) == {"bob": 155}


@pytest.mark.parametrize(("order", "best"), [("high", 60), ("low", 7)])
@pytest.mark.parametrize("window", ["all", "year"])
async def test_best_board_keeps_the_best_row(game, cli, file, order, best, window):
    board = f"b{next(NUMBERS)}"
    await game.define(board, rule="best", order=order, windows=[window])
    file.write_text("member,score\nann,12\nann,60\nann,7\nann,30\n")
    summary = await cli.answers("board", "import", board, file, "--window", window)
    assert (summary["rows"], summary["imported"], summary["superseded"]) == (4, 1, 3)
    assert await scores(game, board, window) == {"ann": best}


async def test_best_row_keeps_its_data_and_the_earliest_time(game, cli, file):
    columns = [{"name": "laps", "min": 0, "max": 9}]
    columns.append({"name": "time", "min": 0, "max": 99, "order": "low"})
    await game.define("laps", rule="best", columns=columns)
    rows = ["ann,3,50,2026-01-01,1", "ann,3,40,2026-01-03,2", "ann,3,40,2026-01-02,3", "bob,,,,"]
    file.write_text("\n".join(["member,laps,time,at,data", *rows, "cy,1,,,"]))
    assert "in.txt:6: time" in await cli.fails("board", "import", "laps", file)
    file.write_text("\n".join(["member,laps,time,at,data", *rows]))
    await cli.says("board", "import", "laps", file)
    (row,) = await game.top("laps")
    assert (row.score, row.data) == ({"laps": 3, "time": 40}, 3)


@pytest.mark.parametrize(
    ("rule", "column", "score"),
    [
        ("best", "date", 60),
        ("latest", "at", 12),
        ("latest", "captured", 12),
        ("sum", "at", 72),
        ("sum", "captured", 72),
    ],
)
async def test_repeated_members_with_times_name_the_option(game, cli, file, rule, column, score):
    board = f"b{next(NUMBERS)}"
    await game.define(board, rule=rule, windows=["year"])
    now_ms = time.time_ns() // 10**6
    rows = f"ann,99,2020-01-01\nann,60,{now_ms}\nann,12,{now_ms}\n"
    file.write_text(f"member,score,{column}\n{rows}")
    error = await cli.fails("board", "import", board, file, "--window=year")
    assert "without --window" in error
    options = ["--past", "--partial", "--sum-rows", "--no-running-totals"]  # 2020 has expired
    await cli.says(
        "board",
        "import",
        board,
        file,
        "--at-column",
        column,
        *(options if rule == "sum" else ["--results"]),
    )
    assert await scores(game, board, "year") == {"ann": score}


@pytest.mark.parametrize(
    ("text", "total"),
    [
        ("member,score\nTotal,150\nann,110\nbob,40\n", "Total"),
        ("member,score\nWorld,70\nann,110\nbob,-40\n", "World"),
        ('{"all": 150, "ann": 110, "bob": 40}', "all"),
        ('{"ann": 110, "total": 150, "zoe": 40}', "total"),
        ('{"a": 1, "b": 2, "c": 3, "world": 15, "x": 4, "y": 5}', "world"),
        ('{"ann": 110, "bob": 110}', None),
        ('{"Total War": 200, "ann": 110, "bob": 40}', None),
    ],
)
async def test_a_total_before_the_last_row_is_rejected(game, cli, file, text, total):
    file.write_text(text)
    command = ("board", "import", await new_board(game), file, "--dry-run")
    result = await cli.call(*command)
    assert (result.exit_code, repr(total) in result.stderr) == ((1, True) if total else (0, False))
    assert (await cli.answers(*command, "--total-row", "keep"))["warnings"] == []


@pytest.mark.parametrize(("column", "second"), [("date", 1), ("date", 2), ("at", 1)])
async def test_repeated_member_of_a_sum_board_names_the_option(game, cli, file, column, second):
    board = await new_board(game)
    file.write_text(f"member,score,{column}\n/a,1,2026-01-02\n/a,{second},2026-01-01\n")
    assert "--sum-rows" in await cli.fails("board", "import", board, file)
    for _ in range(2):
        await cli.says("board", "import", board, file, "--sum-rows")
        assert await scores(game, board) == {"/a": 1 + second}


async def test_summed_rows_are_exact_and_within_the_range(game, cli, file):
    columns = [{"name": "wins", "min": 0, "max": 9}]
    columns.append({"name": "km", "min": 0, "max": 9, "decimals": 1})
    board = await new_board(game, columns=columns)
    file.write_text("member,wins,km\nann,1,9\nann,1,9\n")
    assert "in.txt:3: " in await cli.fails("board", "import", board, file, "--sum-rows")
    file.write_text("member,wins,km\nann,1,0.1\nann,0,0.2\nann,1,0.3\n")
    await cli.says("board", "import", board, file, "--sum-rows")
    assert await scores(game, board) == {"ann": {"wins": 2, "km": 0.6}}
    await game.define("records", rule="best")
    assert "--sum-rows" in (await cli.call("board", "import", "records", file, "--sum-rows")).stderr
