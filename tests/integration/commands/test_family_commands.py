"""The command line on families of boards, against an agent with one shard and with two."""

import csv
import json

import aiohttp
import pytest
import pytest_asyncio

from agent.archive.expiry import expire
from agent.backups.bucket import Bucket
from agent.limits import TIME_MS_MAX
from cluster.local_ring.ring import LocalRing
from tests.integration.commands.test_rewind_command import Game, counts
from tests.integration.fixtures.regions_rig import SETTINGS, at, path
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")


class Tracks(Game):
    async def family(self, name, *options):
        await self.cli.says("board", "define", name, *options)

    async def exported(self, board, *options, fields=("board", "rank", "member", "score")):
        file = self.ring.folder / "exported.jsonl"
        await self.cli.says("board", "export", board, "--output", file, *options)
        rows = map(json.loads, file.read_text().splitlines())
        return [tuple(row[field] for field in fields if field in row) for row in rows]


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def game(request, tmp_path_factory):
    store = tmp_path_factory.mktemp("store")
    settings = SETTINGS | {
        "ring": {"shards": request.param},
        "backup": {"to": str(store), "every": "14d"},
        "archive": {"enabled": True, "every": "1s"},
    }
    async with aiohttp.ClientSession() as session, LocalRing(("a",), settings=settings) as ring:
        game = Tracks(ring, session)
        game.store = store
        await game.begin()
        yield game


async def test_archive_has_each_entry_under_its_member_and_board(game):
    await game.family("logged.*", "--rule", "sum")
    await game.family("logged.own", "--rule", "sum")
    await game.cli.says("board", "reset", "logged.b")
    for board in ("logged.a", "logged.b", "logged.own"):
        await game.play(board, {"amy": 5, "gone": 1}, key="race-1", at=game.now)
    await game.send("a", "DELETE", path("members", "gone"))

    async def archived(board, member="amy"):
        document = await game.cli.answers("archive", "find", board, member)
        return [(row["board"], row["member"], row["add"]) for row in document["results"]]

    both = [("logged.a", "amy", 5), ("logged.b", "amy", 5)]
    await eventually(lambda: archived("logged.*"), equals=both, poll_s=0.3)
    assert await archived("logged.b") == both[1:]
    assert await archived("logged.*", "gone") == await archived("logged.a", "gone") == []
    assert "logged.b" in await game.cli.says("archive", "find", "logged.*", "amy")
    await eventually(lambda: archived("logged.own"), equals=[("logged.own", "amy", 5)])
    folders = {each.name for each in game.store.glob("_archive/local/logged*")}
    assert folders == {"logged.own", "logged._FAMILY"}
    expire(Bucket(str(game.store)), "local", TIME_MS_MAX, keep_ms=0)
    assert not [*game.store.glob("_archive/local/logged*/*/*.zst")]


async def test_member_export_has_every_board_and_generation(game):
    await game.family("mine.old", "--rule", "sum")
    await game.family("mine.*", "--rule", "sum", "--decimals", "1")
    await game.play("mine.old", {"eva": 9})
    boards = [f"mine.{number:02}" for number in range(30)]  # more than one step
    entries = [{"board": board, "member": "eva", "add": 1.5} for board in boards]
    await game.send("a", "POST", "/v1/entries", {"entries": entries})
    await game.cli.says("board", "reset", "mine.00")
    await game.play("mine.00", {"eva": 2, "eva2": 7}, key="race-1", at=game.now)
    await game.cli.says("board", "set-score", "mine.01", "eva", 3, "--reason", "refund")
    await game.cli.says("board", "retire", "mine.02")
    await game.cli.says("ban", "eva", "--board", "mine.03")
    await game.cli.says("board", "retire", "mine.old")
    await game.cli.says("board", "delete", "mine.old")

    document = await game.cli.answers("member", "export", "eva")

    def rows(section, *fields):
        kept = (row for row in document[section] if row["board"] != "mine.old")  # until collected
        return sorted(tuple(row[field] for field in fields) for row in kept)

    scores = {(board, 0): 1.5 for board in boards} | {("mine.00", 1): 2, ("mine.01", 0): 3}
    expected = sorted((*place, 0, score) for place, score in scores.items())
    assert rows("scores", "board", "generation", "family_generation", "score") == expected
    assert rows("keys", "board", "generation", "key", "amounts") == [
        ("mine.00", 1, "race-1", {"all": 2})
    ]
    assert rows("corrections", "board", "reason") == [("mine.01", "refund")]
    assert rows("bans", "board", "active") == [("mine.03", True)]
    assert document["unreadable"] == []


async def test_export_of_a_family_round_trips(game):
    await game.family("lap.*", "--rule", "best", "--order", "low", "--ties", "shared")
    await game.play("lap.a", {"ann": 70, "bob": 60, "x on y": 60}, "score", data={"ghost": 1})
    await game.play("lap.b", {"ann": 60, "bob": 90}, "score")
    await game.play("lap.gone", {"ann": 1}, "score")
    await game.cli.says("board", "retire", "lap.gone")
    ranked = [
        *[("lap.a", 1, "bob", 60), ("lap.a", 1, "x on y", 60), ("lap.a", 3, "ann", 70)],
        *[("lap.b", 1, "ann", 60), ("lap.b", 2, "bob", 90)],
    ]
    assert await game.exported("lap.*", "--profiles") == ranked
    assert await game.exported("lap.gone") == [(1, "ann", 1)]
    fields = "board", "member", "reached_at", "data"
    details = await game.exported("lap.*", fields=fields)
    await game.cli.says("board", "export", "lap.*", "--output", file := game.ring.folder / "l.csv")

    await game.cli.fails("board", "import", "lap.c", file)  # it would mix the boards
    planned = await game.cli.answers("board", "reset", "lap.*", "--dry-run")
    assert '"lap.*"' in planned["losses"]["advice"][0]  # quoted for the shell
    await game.cli.answers("board", "reset", "lap.gone", "--dry-run")
    await game.cli.says("board", "reset", "lap.*")
    assert (await game.cli.answers("board", "import", "lap.*", file))["imported"] == 5
    page = await game.cli.answers("board", "list", "lap.*", "--limit", 1)
    assert page["boards"] == [{"board": "lap.a", "total": 3}]
    assert "lap.b" in await game.cli.says("board", "list", "lap.*", "--after", page["next"])
    assert (await game.cli.answers("board", "import", "lap.*", file))["unchanged"] == 5
    assert await game.exported("lap.*") == ranked
    assert await game.exported("lap.*", fields=fields) == details

    await game.cli.says("board", "reset", "lap.b")
    await game.cli.says("board", "export", "lap.b", "--generation", 0, "--output", file)
    await game.cli.says("board", "import", "lap.b", file)
    assert await game.exported("lap.*") == ranked
    text = await game.cli.says("board", "remove-score", "lap.*", "ann")
    assert "lap.a" in text
    assert "lap.b" in text


async def test_import_names_the_lines_of_bad_boards_and_duplicates(game):
    await game.family("tie.*", "--rule", "sum")
    await game.cli.says("board", "retire", "tie.gone")
    file = game.ring.folder / "rows.csv"
    for row in ("tie.a,ann,2", "other,ann,2", ",ann,2", "tie.B,ann,2", "tie.gone,ann,2"):
        file.write_text(f"board,member,score\ntie.a,ann,1\ntie.b,ann,5\n{row}\n")
        result = await game.cli.call("board", "import", "tie.*", file, "--json")
        (problem,) = json.loads(result.stdout)["error"]["errors"]
        assert problem.startswith(f"{file}:4:")
    await game.cli.fails("board", "import", "tie.a", file)
    assert await game.exported("tie.*") == []


async def test_name_that_the_shell_expanded_to_a_file_is_rejected(game, tmp_path, monkeypatch):
    await game.family("glob.*", "--rule", "sum")
    monkeypatch.chdir(tmp_path)
    (file := tmp_path / "glob.csv").write_text(content := "member,score\nann,1\n")
    await game.cli.fails("board", "export", "glob.csv", "--output", "glob.csv")
    await game.cli.fails("board", "import", "glob.csv", "glob.csv")
    assert file.read_text() == content


async def test_ordinary_board_moves_into_a_family(game):
    await game.family("move.1", "--rule", "sum")
    await game.play("move.1", {"ann": 4})
    await game.family("move.*", "--rule", "sum")
    await game.cli.says("board", "retire", "move.1")
    await game.cli.says("board", "export", "move.1", "--output", file := game.ring.folder / "m.csv")
    await game.cli.says("board", "delete", "move.1")
    await game.cli.says("board", "import", "move.1", file)
    assert await game.exported("move.*") == [("move.1", 1, "ann", 4)]


async def test_one_rewind_covers_all_boards(game):
    await game.family("bad.*", "--rule", "sum")
    await game.play("bad.a", {"ann": 1, "bob": 2})
    await game.play("bad.b", {"ann": 3})
    start = await game.backup()
    await game.play("bad.a", {"ann": 100})
    await game.play("bad.c", {"ann": 200, "bot": 300, "erased": 400})
    end = await game.backup()
    await game.play("bad.a", {"ann": 10})
    await game.send("a", "DELETE", path("members", "erased"))

    assert "bad.*" in await game.refusal("bad.a", start)
    options = "--to", end, "--dry-run", "--affected", (file := start.with_name("affected.csv"))
    text = await game.cli.says("board", "rewind", "bad.*", "--from", start, *options)
    assert "bot on bad.c: 300 -> no score" in text
    rows = csv.DictReader(file.read_text("utf-8-sig").splitlines())
    assert [(row["member"], row["board"], row["score_at_to"]) for row in rows] == [
        ("ann", "bad.a", "101"),
        ("ann", "bad.c", "200"),
        ("bot", "bad.c", "300"),
    ]
    summary = await game.rewind("bad.*", start, "--to", end)
    assert counts(summary) == {"rewound": 1, "removed": 2, "erased": 1}
    expected = [("bad.a", 1, "ann", 11), ("bad.a", 2, "bob", 2), ("bad.b", 1, "ann", 3)]
    assert await game.exported("bad.*") == expected


async def test_past_follows_merges_and_round_trips(game):
    windows = "--window", "all", "--window", "day,keep=9d"
    await game.family("days.*", "--rule", "sum", *windows)
    await game.play("days.a", {"guest": 1, "user": 2})
    await game.play("days.b", {"guest": 4})
    await game.play("days.c", {"guest": 8})
    await game.advance(minutes=2 * 24 * 60)
    await game.play("days.a", {"user": 16})
    await game.cli.says("merge", "guest", "--into", "user")
    await game.cli.says("ban", "user", "--board", "days.c")

    fields = "board", "date", "member", "score"
    first, last = at()[:10], at(days=2)[:10]
    days = [("days.a", first, "user", 3), ("days.b", first, "user", 4)]
    days.append(("days.a", last, "user", 16))
    assert await game.exported("days.*", "--past", fields=fields) == days
    file = game.ring.folder / "days.csv"
    await game.cli.says("board", "export", "days.*", "--past", "--output", file)
    await game.cli.says("board", "reset", "days.b")
    earlier = await game.exported("days.b", "--past", "--generation", 0, fields=fields)
    assert earlier == [(first, "user", 4)]

    await game.cli.says("board", "reset", "days.*")
    await game.cli.says("board", "import", "days.*", file, "--past")
    assert await game.exported("days.*", "--past", fields=fields) == days
    await game.cli.says("board", "import", "days.*", file, "--past", "--undo")
    assert await game.exported("days.*") == []
