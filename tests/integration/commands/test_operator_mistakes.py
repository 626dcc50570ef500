"""Destructive commands ask first in a terminal; `ring add` keeps a ring's tokens in force."""

import asyncio
import os
import pty
import sys
import tomllib

import pytest
import pytest_asyncio

from cluster.commands.common.api import Api
from cluster.local_ring.agent import AgentProcess
from cluster.local_ring.ring import LocalRing
from tests.integration.api.test_api_auth import TOKENS, token
from tests.integration.fixtures.command_rig import Cli
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

QUESTION = "[y/N]"


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ring(tmp_path_factory):
    tokens = tmp_path_factory.mktemp("tokens") / "tokens.toml"
    tokens.write_text(TOKENS + token("only-admin", "admin") + token("only-read", "read"))
    tokens.chmod(0o600)
    settings = {"agent": {"clock": "manual"}, "ring": {"shards": 2}}
    async with LocalRing(["eu"], settings=settings) as running:
        await running.stop("eu")
        running.change("eu", "auth", "tokens_file", str(tokens))
        agent = running["eu"]
        agent.process = AgentProcess(agent.config, agent.log)  # `start` sends no token

        async def is_healthy():
            return (await Cli(agent).call("status", "--token=boss")).exit_code == 0

        await eventually(is_healthy, poll_s=0.1)
        yield running


async def run(ring, *line):
    return await Cli(ring["eu"]).answers(*line, "--token", "boss")


async def in_terminal(ring, reply, *line, who="boss", meanwhile=()):
    """Run a command on a pseudo-terminal; returns its exit code and what it displayed.

    meanwhile: another command, which runs between the question and the reply.
    """
    keyboard, terminal = pty.openpty()
    with os.fdopen(keyboard, "r+b", buffering=0) as screen:
        process = await asyncio.create_subprocess_exec(
            *(sys.executable, "-c", "from cluster.cli import main; main()", *line),
            *("--url", ring["eu"].url, "--token", who),
            stdin=terminal,
            stdout=terminal,
            stderr=terminal,
        )
        os.close(terminal)
        shown = b""
        if meanwhile:
            while QUESTION.encode() not in shown:
                shown += await asyncio.to_thread(screen.read, 4096)
            await run(ring, *meanwhile)
        screen.write(f"{reply}\n".encode())
        try:
            while chunk := await asyncio.to_thread(screen.read, 4096):
                shown += chunk
        except OSError:  # Linux reports a closed terminal as EIO
            pass
        return await process.wait(), " ".join(shown.decode().split())


async def scores(ring, board):
    explained = await run(ring, "explain", board, "ann", "--window", "all")
    return explained["score"], explained["windows"][0]["score"]


async def board_with_history(ring, board):
    await run(ring, "board", "define", board, "--rule=sum", "--window=week", "--window=all")
    await run(ring, "board", "set-score", board, "ann", 5000, "--window=all", "--reason=migration")
    await run(ring, "add", board, "ann", 10)
    assert await scores(ring, board) == (5010, 10)


async def test_set_score_changes_only_the_named_window(ring):
    await board_with_history(ring, "xp")
    line = ("board", "set-score", "xp", "ann", "4000", "--reason=refund")
    code, shown = await in_terminal(ring, "y", *line, who="only-admin")
    assert (code, QUESTION in shown, "malformed" in shown) == (1, False, True)
    planned = await Cli(ring["eu"]).says(*line, "--window=all", "--dry-run", "--token=boss")
    assert "5010 -> 4000" in planned
    assert await scores(ring, "xp") == (5010, 10)

    code, shown = await in_terminal(ring, "n", *line, "--window=all", who="only-admin")
    assert (code, QUESTION in shown, await scores(ring, "xp")) == (0, False, (4000, 10))
    explained = await Cli(ring["eu"]).says("explain", "xp", "ann", "--window=all", "--token=boss")
    assert "by only-admin: refund" in explained


@pytest.mark.parametrize("command", [["retire"], ["reset"], ["update", "--remove-window=all"]])
async def test_confirmation_of_an_outdated_preview_changes_nothing(ring, command):
    board = f"outdated-{command[0]}"
    await board_with_history(ring, board)
    line = ("board", *command, board)
    code, shown = await in_terminal(ring, "y", *line, meanwhile=("add", board, "bob", 1))
    assert (code, "board_conflict" in shown, await scores(ring, board)) == (1, True, (5010, 10))
    code, shown = await in_terminal(ring, "y", *line)
    assert (code, "all (2 members)" in shown) == (0, True)


async def test_delete_asks_in_a_terminal(ring):
    await board_with_history(ring, "old")
    await run(ring, "board", "retire", "old")
    for reply, exit_code, is_kept in (("n", 1, True), ("y", 0, False)):
        code, shown = await in_terminal(ring, reply, "board", "delete", "old", who="only-admin")
        assert (code, QUESTION in shown, "2 windows" in shown) == (exit_code, True, True)
        assert (await run(ring, "board", "delete", "old", "--dry-run"))["changed"] == is_kept


async def test_commands_ask_before_they_shorten_a_season_or_restart_a_retired_board(ring):
    def define(end, command="define"):
        window = f"--window=season:s1,start=2040-01-01T00:00:00Z,end={end}"
        return "board", command, "cup", "--rule=sum", window

    await run(ring, *define("60d"))
    for reply, exit_code, end in (("n", 1, "2040-03-01"), ("y", 0, "2040-01-31")):
        code, shown = await in_terminal(ring, reply, *define("30d", "update"))
        assert (code, QUESTION in shown) == (exit_code, True)
        (season,) = (await run(ring, "board", "show", "cup"))["definition"]["windows"]
        assert season["end"].startswith(end)

    script = await Cli(ring["eu"]).call(*define("20d", "update"), "--token=boss")
    summary, change, *_ = script.stdout.splitlines()
    assert (script.exit_code, summary) == (0, "cup: changed (generation 0, version 3)")
    assert change.index("2040-01-31") < change.index("2040-01-21")
    assert script.stderr.startswith("warning: season:s1")

    await run(ring, "board", "retire", "cup")
    code, shown = await in_terminal(ring, "n", *define("20d"), who="only-admin")
    assert (code, QUESTION in shown, "season:s1 cannot be exported" in shown) == (1, True, True)


async def test_only_update_lowers_keep_and_it_asks_first(ring):
    def define(keep, command="define"):
        return "board", command, "steps", "--rule=sum", f"--window=week,keep={keep}"

    await run(ring, *define("8d"))
    await run(ring, "add", "steps", "ann", 10)
    code, shown = await in_terminal(ring, "n", *define("131d"))
    assert (code, QUESTION in shown) == (0, False)
    code, shown = await in_terminal(ring, "y", *define("8d"))
    assert (code, QUESTION in shown, "board_conflict" in shown) == (1, False, True)
    code, shown = await in_terminal(ring, "n", *define("8d", "update"))
    assert (code, QUESTION in shown, shown.count("expire 123d earlier")) == (1, True, 1)

    script = await Cli(ring["eu"]).call(*define("8d", "update"), "--token=boss")
    assert (script.exit_code, "steps: changed" in script.stdout) == (0, True)
    assert script.stderr.startswith("warning: week:")


async def test_create_leaves_an_existing_board_and_asks_before_restarting_a_retired_one(ring):
    async def outcome(*options):
        answer = await run(ring, "board", "create", "fresh", *options)
        return answer["created"], answer["changed"]

    assert await outcome("--rule=sum", "--dry-run") == (True, True)
    assert await outcome("--rule=sum") == (True, True)
    await run(ring, "add", "fresh", "ann", 10)
    for other in (("--rule=sum", "--ties=last"), ("--rule=sum", "--window=day")):
        assert await outcome(*other, "--dry-run") == await outcome(*other) == (False, False)
    line = ("board", "create", "fresh", "--rule=sum", "--window=day")
    code, shown = await in_terminal(ring, "n", *line, who="only-admin")
    assert (code, QUESTION in shown) == (0, False)
    assert (await run(ring, "board", "show", "fresh"))["version"] == 1

    await run(ring, "board", "retire", "fresh")
    code, shown = await in_terminal(ring, "n", *line, who="only-admin")
    assert (code, QUESTION in shown, "all (1 member)" in shown) == (1, True, True)
    assert await outcome("--rule=sum") == (True, True)


async def test_dry_run_of_retire_needs_only_the_read_scope(ring):
    await run(ring, "board", "define", "watched", "--rule=sum")
    line = ("board", "retire", "watched", "--dry-run", "--token=only-read")
    assert "The losses are unknown" in await Cli(ring["eu"]).says(*line)


@pytest.mark.parametrize("command", ["reset", "retire"])
async def test_reset_and_retire_ask_only_in_a_terminal(ring, command):
    await board_with_history(ring, command)
    await run(ring, "board", "set-score", command, "bob", 1, "--window=all", "--reason=migration")
    await run(ring, "top", command, "--window=all")
    code, shown = await in_terminal(ring, "", "board", command, command, who="only-admin")
    assert (code, QUESTION in shown, "all (2 members)" in shown) == (1, True, True)
    planned = await run(ring, "board", command, command, "--dry-run")
    assert (planned["dry_run"], planned["generation"], planned["members"]) == (True, 0, 1)
    assert all(loss["message"] in shown for loss in planned["losses"]["items"])
    assert await scores(ring, command) == (5010, 10)

    for reply, flags in (("y", ()), ("n", ("--yes",)), ("n", ("--json",))):
        name = f"{command}{''.join(flags)}-2"
        await run(ring, "board", "define", name, "--rule=sum")
        code, shown = await in_terminal(ring, reply, "board", command, name, *flags)
        assert (code, QUESTION in shown) == (0, not flags)
        generations = {
            each["board"]: each["generation"]
            for each in (await run(ring, "board", "list"))["boards"]
        }
        assert generations.get(name) == {"reset": 1, "retire": None}[command]


async def test_ring_add_warns_unless_the_new_agent_has_tokens(ring, tmp_path):
    config, tokens = tmp_path / "ap.toml", tmp_path / "tokens.toml"
    line = (
        *("ring", "add", "ap", "--seed", ring["eu"].url, "--region=ap", "--ring=local"),
        *("--shards=2", "--secret-file", ring.folder / "ring.secret", "--config", config),
    )
    assert "--tokens-file" in (await Cli().call(*line, "--dry-run")).stderr
    assert str(tokens) in await Cli().fails(*line, "--tokens-file", tokens)
    tokens.write_text("# none yet\n")
    assert (await Cli().answers(*line, "--tokens-file", tokens, "--dry-run"))["warnings"]
    tokens.write_text(TOKENS)
    assert (await Cli().answers(*line, "--tokens-file", tokens))["warnings"] == []
    assert tomllib.loads(config.read_text())["auth"] == {"tokens_file": str(tokens)}


async def test_approval_with_a_hash_needs_only_the_admin_scope(ring):
    cli, api = Cli(ring["eu"]), Api(ring["eu"].url, "boss", False)
    api.send("POST", "/v1/clock", {"now": "2050-01-05T12:00:00Z"})
    await run(ring, "board", "define", "prize", "--rule=sum", "--window=week", "--review=manual")
    await run(ring, "add", "prize", "winner", "5")
    api.send("POST", "/v1/clock", {"now": "2050-01-12T12:00:00Z"})
    await eventually(lambda: api.get("/v1/finals/review", board="prize")["windows"], poll_s=0.2)
    hash_ = (await run(ring, "final", "prize", "previous:week"))["certificate"]["hash"]
    command = "approve", "prize", "previous:week", "--token=only-admin"
    assert "read" in await cli.fails(*command)
    assert "is released" in (await cli.call(*command, "--hash", hash_)).stdout
