"""`tallyring board rewind` with backup files, against an agent with one shard and with two."""

import asyncio
import csv
import json
import os
import signal
import sys
from itertools import count
from threading import Timer

import aiohttp
import pytest
import pytest_asyncio

from agent.boards.catalog import Catalog
from agent.boards.rules.rewind import finished_rewinds
from agent.crdt.space import BOARDS_SPACE
from agent.entry import time_ms
from agent.limits import TIME_MS_MAX
from agent.store.backup import opened, write_backup
from cluster.commands.board.rewind.job import RewindJob
from cluster.commands.board.rewind.windows import IS_FINAL
from cluster.commands.common.terminal import CommandError
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import process_at
from tests.integration.fixtures.regions_rig import SETTINGS, Regions, at, path
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
DAY = "day:2026-11-30"
KILLED_AFTER_TWO_BATCHES = """
import itertools, os, signal
from cluster.cli import main
from cluster.commands.common.api import Api
from cluster.commands.board.rewind import job

job.REWIND_MEMBERS_MAX, job.IN_FLIGHT, send, batches = 5, 1, Api.send, itertools.count(1)

def send_and_die(api, method, *arguments):
    response = send(api, method, *arguments)
    if method == "POST" and next(batches) == 2:
        os.kill(os.getpid(), signal.SIGKILL)
    return response

Api.send = send_and_die
main()
"""


class Game(Regions):
    """One agent, whose clock advances by a minute after each backup."""

    async def begin(self):
        self.cli, self._minutes = Cli(self.ring["a"]), count()
        await self.advance()

    async def advance(self, minutes=None):
        if minutes is not None:
            self._minutes = count(minutes)
        await self.set_clock(at(minutes=next(self._minutes)))

    async def backup(self):
        now_ms = time_ms(self.now, TIME_MS_MAX)
        file, databases = self.ring.folder / f"{now_ms}.backup", self.ring["a"].databases
        for shard, database in enumerate(databases):
            own = file.with_name(f"{file.name}.{shard}") if len(databases) > 1 else file
            write_backup(database, own, now_ms)
        await self.advance()
        return file

    async def play(self, board, scores, field="add", **fields):
        entries = [{"member": name, field: score, **fields} for name, score in scores.items()]
        await self.send("a", "POST", path("boards", board, "entries"), {"entries": entries})

    async def rewind(self, board, start, *options):
        return await self.cli.answers("board", "rewind", board, "--from", start, *options)

    async def refusal(self, board, start, *options):
        return await self.cli.fails("board", "rewind", board, "--from", start, *options)


@pytest_asyncio.fixture(scope="module", loop_scope="module", params=[1, 2])
async def game(request):
    settings = SETTINGS | {"ring": {"shards": request.param}}
    async with aiohttp.ClientSession() as session, LocalRing(("a",), settings=settings) as ring:
        game = Game(ring, session)
        await game.begin()
        yield game


def counts(summary):
    """The outcomes that occurred in the first window."""
    return {name: number for name, number in summary["windows"][0]["counts"].items() if number}


async def test_sum_keeps_results_before_and_after_the_interval(game):
    windows = [{"name": "all"}, {"name": "day"}, {"name": "last:1h"}]
    await game.define("xp", rule="sum", windows=windows)
    await game.play("xp", {"ann": 42, "bob": 7, "banned": 1, "erased": 1})
    start = await game.backup()
    await game.play("xp", {"ann": 1_000_000, "b\x1b[2Jot": 500, "banned": 9, "erased": 10**7})
    end = await game.backup()
    await game.play("xp", {"ann": 8, "bob": 1})
    await game.cli.says("ban", "banned", "--board", "xp", "--reason", "test")
    await game.send("a", "DELETE", path("members", "erased"))

    text = await game.cli.says("board", "rewind", "xp", "--from", start, "--to", end, "--dry-run")
    assert text.index("ann: 1000050 -> 50") < text.index(r"b\x1b[2Jot: 500 -> no score")
    assert "new idempotency keys" in text
    affected = start.with_name("affected.jsonl")
    await game.rewind("xp", start, "--to", end, "--dry-run", "--affected", affected)
    rows = [tuple(json.loads(line).values()) for line in affected.read_text().splitlines()]
    changes = [("ann", 42, 1_000_042), ("b\x1b[2Jot", None, 500), ("banned", 1, 10)]
    windows = ("all", DAY, "hour:" + at()[:13])  # the last is the bucket of the sliding window
    assert sorted(rows) == [(window, "open", *row) for window in windows for row in changes]
    summary = await game.rewind("xp", start, "--to", end)
    assert counts(summary) == {"rewound": 2, "removed": 1, "erased": 1}
    assert summary["skipped"] == []
    assert counts(await game.rewind("xp", start, "--to", end)) == {
        "already_rewound": 3,
        "erased": 1,
    }
    await game.holds({"xp": {window: {"ann": 50, "bob": 8} for window in ("all", DAY)}})
    await game.cli.says("unban", "banned", "--board", "xp")
    await game.play("xp", {"ann": 5})  # a good result of the interval, sent again
    scores = {"ann": 55, "bob": 8, "banned": 1}
    await game.holds({"xp": dict.fromkeys(("all", "last:1h", f"{DAY}..2026-12-01"), scores)})


@pytest.mark.parametrize("rule", ["best", "latest"])
async def test_earlier_score_returns_with_its_data_and_in_its_group(game, rule):
    await game.define(rule, rule=rule, decimals=1, groups=[{"name": "clan"}])
    await game.play(rule, {"ann": 4.2, "bob": 7}, "score", data="lap", groups={"clan": "red"})
    start = await game.backup()
    await game.play(rule, {"ann": 900, "bob": 900, "bot": 900}, "score", groups={"clan": "blue"})
    end = await game.backup()
    await game.play(rule, {"bob": 950}, "score")

    text = await game.cli.says("board", "rewind", rule, "--from", start, "--to", end, "--dry-run")
    await game.rewind(rule, start, "--dry-run", "--affected", file := start.with_name("now.jsonl"))
    rows = [tuple(json.loads(line).values())[2:] for line in file.read_text().splitlines()]
    assert rows == [("ann", 4.2, 900), ("bob", 7, 950), ("bot", None, 900)]
    assert ("2 members may have had a later result" in text) == (rule == "best")
    summary = await game.rewind(rule, start, "--to", end)
    assert summary["windows"][0]["may_lack_results"] == (2 if rule == "best" else 0)
    assert counts(summary) == {"rewound": 1, "removed": 1, "superseded": 1}
    page = await game.page_of("a", rule, group="clan:blue")
    shown = [(each["member"], each["score"], each["data"]) for each in page["entries"]]
    assert shown == [("bob", 950, None), ("ann", 4.2, "lap")]


async def test_killed_open_ended_rewind_resumes_and_then_stays_finished(
    game, monkeypatch, tmp_path
):
    expected = {f"m{number}": number for number in range(40)}
    await game.define("gold", rule="sum")
    await game.play("gold", expected)
    start = await game.backup()
    await game.play("gold", dict.fromkeys([*expected, "bot"], 1_000))

    def reject(*_, **__):
        raise CommandError("interrupted", document={"code": "internal"})

    with monkeypatch.context() as patch:
        patch.setattr(RewindJob, "_post", reject)
        assert "run the same command again" in await game.refusal("gold", start)
    command = await asyncio.create_subprocess_exec(
        *(sys.executable, "-c", KILLED_AFTER_TWO_BATCHES, "board", "rewind", "gold", "--yes"),
        *("--from", start, "--url", game.ring["a"].url),
        env=os.environ | {"TMPDIR": str(tmp_path)},
    )
    assert await command.wait() == -signal.SIGKILL
    assert [*tmp_path.glob("*/*")] == []  # no copy of a database is left
    await game.advance()
    resumed = counts(await game.rewind("gold", start))
    assert (resumed["already_rewound"], sum(resumed.values())) == (10, 41)

    await game.play("gold", {"m1": 8, "new": 3})
    assert (await game.rewind("gold", start))["already_finished"]
    await game.holds({"gold": {"all": expected | {"m1": 9, "new": 3}}})


async def test_terminal_asks_first(game, monkeypatch):
    await game.define("asked", rule="sum")
    start = await game.backup()
    await game.play("asked", {"bot": 5})
    monkeypatch.setattr("cluster.commands.common.terminal.is_interactive", lambda _: True)
    monkeypatch.setattr("click.confirm", lambda _: False)
    assert "cancelled" in await game.refusal("asked", start)
    assert counts(await game.rewind("asked", start, "--yes")) == {"removed": 1}


async def test_members_that_cannot_be_rewound_fail_the_command(game):
    await game.define("twice", rule="sum")
    backups = []
    for amount in (1, 20, 300):
        await game.play("twice", {"ann": amount})
        backups.append(await game.backup())
    await game.rewind("twice", backups[1], "--to", backups[2])
    line = ("board", "rewind", "twice", "--from", backups[0], "--to", backups[1], "--json")
    result = await game.cli.call(*line)
    assert (result.exit_code, counts(json.loads(result.stdout)["error"])) == (1, {"overlapping": 1})


@pytest.mark.parametrize("is_in_start", [False, True])
async def test_correction_is_undone_only_if_the_start_includes_earlier_rewinds(game, is_in_start):
    await game.define(board := f"undo-{is_in_start:d}", rule="sum")
    await game.play(board, {"ann": 42, "bob": 7})
    first = await game.backup()
    await game.play(board, {"ann": 1_000})
    start = await game.backup()
    await game.rewind(board, first, "--to", start)
    if is_in_start:
        start = await game.backup()
    for member in ("ann", "bob"):
        await game.send(
            "a", "PUT", path("boards", board, "entries", member), {"score": 1, "reason": "test"}
        )
    result = await game.cli.call("board", "rewind", board, "--from", start)
    assert result.exit_code == (0 if is_in_start else 1)
    await game.holds(
        {board: {"all": {"ann": 42, "bob": 7} if is_in_start else {"ann": 1, "bob": 1}}}
    )


async def test_a_slow_shard_has_the_record_of_a_rewind_when_the_command_ends(game, monkeypatch):
    agent, post = game.ring["a"], RewindJob._post
    await game.define("slow", rule="sum")
    start = await game.backup()
    await game.play("slow", {"ann": 1})

    def post_to_slow_shard(job, batch, **query):
        if batch.get("last"):
            os.kill(pid := process_at(agent.port + agent.served[-1]), signal.SIGSTOP)
            Timer(0.3, os.kill, (pid, signal.SIGCONT)).start()
        return post(job, batch, **query)

    monkeypatch.setattr(RewindJob, "_post", post_to_slow_shard)
    await game.rewind("slow", start)
    with opened(agent.databases[-1]) as (_, tables):
        board = Catalog().with_rows(tables.rows_in(BOARDS_SPACE)).find("slow")
    assert len(finished_rewinds(board.cells)) == 1


async def test_unusable_boards_and_backups_are_rejected(game, tmp_path):
    await game.define("mean", rule="mean")
    await game.define("kept", rule="sum", results="keep", windows=[{"name": "day"}])
    await game.define("cup", rule="sum")
    start, end = await game.backup(), await game.backup()
    await game.define("young", rule="sum")
    (tmp_path / "text").write_text("member,score\n")
    assert "rule 'mean'" in await game.refusal("mean", start)
    assert "tallyring retract" in await game.refusal("kept", start)
    assert "built in" in await game.refusal("counters", start)
    for text in (tmp_path / "missing", tmp_path, "", "x" * 300):
        assert "neither a file nor a time" in await game.refusal("cup", text)
    assert "no backup.to" in await game.refusal("cup", at())
    assert "no complete backup" in await game.refusal("cup", at(), "--backups", tmp_path)
    assert "neither a backup" in await game.refusal("cup", tmp_path / "text")
    assert "not later" in await game.refusal("cup", end, "--to", start)
    assert "no board 'young'" in await game.refusal("young", start, "--to", end)
    if game.ring["a"].shards > 1:
        assert "only one of 2 shards" in await game.refusal("cup", f"{start}.0")
        end.with_name(f"{end.name}.1").unlink()
        assert ".1 does not exist" in await game.refusal("cup", start, "--to", end)
    await game.send("a", "POST", path("boards", "cup", "reset"))
    assert "cannot cross a reset" in await game.refusal("cup", start)


@pytest.mark.parametrize(
    ("change", "code"),
    [
        ({"to_ms": 2**45}, "out_of_range"),
        ({"members": [{"member": "bob", "start": [], "end": [["", 1, 1, ""]]}]}, "malformed"),
        ({"members": [{"member": "bob", "start": [], "end": [["Tw==", 1, 1, ""]]}]}, "malformed"),
        ({"members": [{"member": "bob", "start": [], "end": []}] * 2}, "malformed"),
    ],
)
async def test_route_rejects_invalid_batches(game, change, code):
    await game.define("route", rule="sum")
    members = [{"member": "bob", "start": [], "end": []}]
    body = {"space": "", "from_ms": 1, "to_ms": 2, "members": members} | change
    for shard in range(game.ring["a"].shards):
        _, problem = await game.ask("a", "POST", f"/v1/boards/route/rewind?shard={shard}", body)
        assert problem["code"] == code


async def test_closed_window_is_named_and_unchanged(game):
    await game.define("hourly", rule="sum", windows=[{"name": "all"}, {"name": "hour"}])
    await game.play("hourly", {"ann": 42})
    start = await game.backup()
    await game.play("hourly", {"ann": 1_000, "=bot": 5})
    end, hour = await game.backup(), "hour:2026-11-30T12"
    await game.advance(minutes=180)

    affected = start.with_name("affected.csv")
    summary = await game.rewind("hourly", start, "--to", end, "--affected", affected)
    rows = csv.DictReader(affected.read_text("utf-8-sig").splitlines())
    assert [[*row.values()][2:] for row in rows if row["window"] == hour] == [
        ["'=bot", "", "5"],
        ["ann", "42", "1042"],
    ]
    ((window, remedy),) = [(each["window"], each["remedy"]) for each in summary["skipped"]]
    assert window == hour
    assert "disqualify" not in remedy
    await game.holds({"hourly": {"all": {"ann": 42}, hour: {"ann": 1_042, "=bot": 5}}})


async def test_history_stays_and_undone_merges_are_reported(game):
    windows = [{"name": "all"}, {"name": "hour", "keep": "1d"}]
    await game.advance(minutes=200)
    await game.define("past", rule="sum", windows=windows)
    await game.play("past", {"ann": 5, "guest": 1})
    start = await game.backup()
    await game.send("a", "POST", "/v1/members/guest/merge", {"into": "ann", "boards": ["past"]})
    await game.advance(minutes=360)
    rows = [{"member": "ann", "score": 700, "at": at(minutes=250)}]
    await game.send("a", "POST", path("boards", "past", "import", "past"), {"entries": rows})
    end = await game.backup()

    text = await game.cli.says("board", "rewind", "past", "--from", start, "--to", end, "--dry-run")
    assert "1 guest" in text
    summary = await game.rewind("past", start, "--to", end)
    assert summary["merged_guests"] == 1
    remedies = {each["window"][-2:]: each["remedy"] for each in summary["skipped"]}
    assert remedies.keys() == {"15", "16"}
    assert remedies["16"] == IS_FINAL  # it was imported after its end, so it is never held
    await game.holds({"past": {"all": {"ann": 705, "guest": 1}}})


@pytest.mark.parametrize(("rule", "field"), [("sum", "add"), ("best", "score")])
async def test_held_window_is_rewound_and_then_revised(game, rule, field):
    board, minutes = f"held-{rule}", 3_000 if rule == "sum" else 3_300
    await game.advance(minutes=minutes)
    await game.define(board, rule=rule, windows=[{"name": "hour"}], review="manual")
    await game.play(board, {"ann": 100, "bob": 69}, field)
    start = await game.backup()
    await game.play(board, {"bob": 2_500, "bot": 5}, field)
    end = await game.backup()
    await game.advance(minutes=minutes + 75)

    async def rows():
        _, page = await game.ask("a", "GET", f"/v1/boards/{board}/windows/previous:hour/final")
        return [row["member"] for row in page.get("entries", ())]

    await eventually(rows, equals=["bob", "ann", "bot"])
    text = await game.cli.says("board", "rewind", board, "--from", start, "--to", end, "--yes")
    assert "rewound 2 members" in text
    assert f"tallyring certify {board} hour:" in text
    assert "needs a revision" in await game.cli.fails("approve", board, "previous:hour")
    await game.cli.says("certify", board, "previous:hour", "--revise", "--reason", "a bug")
    await eventually(rows, equals=["ann", "bob"])
    await game.cli.says("approve", board, "previous:hour")
    summary = await game.rewind(board, start, "--to", end)
    assert [each["reason"] for each in summary["skipped"]] == ["certified"]
