"""Commands without an agent say what to do, and never print a traceback."""

from __future__ import annotations

import hashlib
import json
import re
import shlex
import socket
from pathlib import Path
from typing import get_args

import click
import pytest
from click.testing import CliRunner, Result

from agent.boards.definition import Order, Rule, Ties
from agent.service.tokens import Scope, read_tokens
from cluster.cli import SUGGESTIONS, main
from cluster.commands.board import commands as board
from cluster.commands.common.lazy import DESTRUCTIVE
from cluster.local_ring.agent import free_port, release_ports
from tests.simulator import __main__ as simulate
from tests.unit.loaded_modules import OF_FILES, SLOW, commands_of, loaded_by

# Each with a subcommand that needs an agent.
CALLS = [
    ["status"],
    ["ring", "status"],
    ["ring", "watch", "--times", "1"],
    ["board", "list"],
    ["board", "show", "b"],
    ["board", "define", "b", "--rule", "sum"],
    ["board", "reset", "b"],
    ["board", "retire", "b", "--dry-run"],
    ["add", "b", "m", "1"],
    ["score", "b", "m", "1"],
    ["top", "b"],
    ["rank", "b", "m"],
    ["counter", "c"],
]


def invoke(*arguments: str) -> Result:
    return CliRunner().invoke(main, list(arguments))


@pytest.mark.parametrize("arguments", CALLS)
def test_without_an_agent_the_error_says_what_to_do(arguments: list[str]) -> None:
    url = f"http://127.0.0.1:{free_port()}"
    result = invoke(*arguments, "--url", url)
    assert result.exit_code == (2 if arguments[0] in ("status", "ring") else 1)  # 2: no check
    assert result.stderr.startswith(f"error: cannot connect to {url}")
    assert "with 'tallyring agent --config FILE'" in result.stderr
    assert "Traceback" not in result.output


@pytest.mark.parametrize(
    ("typed", "suggested"),
    [
        ("import scores.csv", "board import BOARD FILE"),
        ("import xp scores.csv --window week", "board import BOARD FILE"),
        ("import --quarantine missing.db", "does not exist"),
        ("boards", "board list"),
        ("export xp", "board export BOARD"),
        ("revise xp previous:week", "certify BOARD WINDOW --revise"),
        ("stauts", "'status'"),
        ("ring spilt", "'split'"),
        ("board craete", "'create'"),
    ],
)
def test_a_plausible_mistake_gets_a_suggestion(typed, suggested):
    result = invoke(*typed.split())
    assert result.exit_code == 2
    assert suggested in result.stderr


def groups_of(group, path=()):
    """Each command group that rejects unknown commands, with its command line."""
    context = click.Context(group)
    commands = {name: group.get_command(context, name) for name in group.list_commands(context)}
    yield path, commands
    for name, command in commands.items():
        if isinstance(command, click.Group) and name != "final":  # it takes a board's name
            yield from groups_of(command, (*path, name))


def test_a_destructive_command_is_never_suggested():
    seen = set()
    for path, commands in groups_of(main):
        for name, command in commands.items():
            if (command.help or "").startswith(("Permanently", "Delete", "Reset", "Retire")):
                assert name in DESTRUCTIVE
            if name in DESTRUCTIVE:
                seen.add(name)
                result = invoke(*path, f"{name}x")
                assert (result.exit_code, f"'{name}'" in result.stderr) == (2, False), result.stderr
    assert seen == DESTRUCTIVE


def test_suggested_commands_and_options_exist():
    for name, line in SUGGESTIONS.items():
        assert line in invoke(name).stderr
        assert invoke(*line.split(), "--help").exit_code == 0, line


def test_an_error_is_json_with_json() -> None:
    result = invoke("top", "b", "--json", "--url", f"http://127.0.0.1:{free_port()}")
    assert result.exit_code == 1
    assert "cannot connect" in json.loads(result.stdout)["error"]["detail"]


@pytest.mark.parametrize(
    "url", ["nonsense", "127.0.0.1:7401", "ftp://127.0.0.1:7401", "", "http://"]
)
def test_a_bad_url_is_an_error(url: str) -> None:
    result = invoke("top", "b", "--url", url)
    assert result.exit_code == 1
    assert "not an http:// or https:// URL" in result.stderr


def test_a_hint_is_printed_once(tmp_path: Path) -> None:
    file = tmp_path / "agent.toml"
    file.write_text("[agent]\nnames = 'eu'\n")
    result = invoke("agent", "--config", str(file))
    assert result.exit_code == 1
    assert result.stderr.count("valid settings: ") == 1


def test_a_config_that_is_not_there_is_an_error() -> None:
    result = invoke("agent", "--config", "nowhere.toml")
    assert result.exit_code == 1
    assert "cannot read nowhere.toml" in result.stderr


def test_half_a_range_is_an_error() -> None:
    result = invoke("board", "define", "b", "--rule", "best", "--min", "0")
    assert result.exit_code == 1
    assert "--min and --max" in result.stderr


def test_a_reset_with_options_needs_a_rule() -> None:
    result = invoke("board", "reset", "b", "--ties", "member")
    assert result.exit_code == 1
    assert "--rule: missing" in result.stderr


def test_a_bad_input_of_the_demo_is_an_error(tmp_path: Path) -> None:
    file = tmp_path / "own.csv"
    file.write_text("region,board\neu,b\n")
    result = invoke("demo", "--input", str(file))
    assert result.exit_code == 1
    assert "own.csv:2: member: missing" in result.stderr


def test_every_command_has_a_help_that_fits_and_an_example_that_is_right(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    helps = {path: invoke(*path.split()[1:], "--help").output for path, _ in commands_of(main)}
    called: list[str] = []
    monkeypatch.setattr(click.Command, "invoke", lambda _, ctx: called.append(ctx.command_path))
    monkeypatch.chdir(tmp_path)
    for file in ("eu.backup", "day.jsonl", "old.db"):  # that the examples name
        (tmp_path / file).touch()
    for path, text in {"tallyring": invoke("--help").output, **helps}.items():
        assert max(map(len, text.splitlines())) <= 80, path
        if path == "tallyring":
            continue
        example = text.partition("Example: ")[2].partition(" >> ")[0].replace("\\\n", "")
        result = invoke(*shlex.split(example)[1:])
        assert result.exit_code == 0, f"{path}: {result.output}"
        assert called[-1] == path.replace("tallyring", "main")


def test_what_commands_offer_is_what_there_is() -> None:
    """They name it themselves, so that a help text does not load the agent."""
    for names, kind in ((board.RULES, Rule), (board.ORDERS, Order), (board.TIES, Ties)):
        assert set(names) == set(get_args(kind))


def test_help_and_completion_load_neither_the_agent_nor_its_libraries() -> None:
    """So each takes a tenth of a second: aiohttp alone would take longer."""
    commands = [path.split()[1:] for path, _ in commands_of(main)]
    assert loaded_by(*([*command, "--help"] for command in commands)) & SLOW == set()


def test_wrong_files_are_refused_before_the_agent_is_loaded(tmp_path: Path) -> None:
    file = tmp_path / "agent.toml"
    file.write_text("[agent]\nnames = 'eu'\n")
    join = ["ring", "add", "ap", "--seed=http://eu:7401", "--region=ap", "--ring=game"]
    loaded = loaded_by(
        ["agent", f"--config={file}"],
        ["backup", "eu.backup", f"--config={file}"],
        ["restore", str(file), f"--config={file}"],
        [*join, f"--secret-file={tmp_path / 'nowhere'}"],
        refused=True,
    )
    assert loaded & SLOW == OF_FILES


def test_the_shell_completes_commands_and_options() -> None:
    for line, words in (("tallyring boa", ["board"]), ("tallyring top --wi", ["--window"])):
        typed = {"COMP_WORDS": line, "COMP_CWORD": str(line.count(" "))}
        variables = {"_TALLYRING_COMPLETE": "bash_complete", **typed}
        result = CliRunner().invoke(main, env=variables, prog_name="tallyring")
        assert [each.split(",")[1] for each in result.output.split()] == words


def test_a_token_is_shown_once_and_its_lines_are_taken(tmp_path: Path) -> None:
    file = tmp_path / "tokens.toml"
    lines = ""
    for name, boards in (('game "eu"', "eu-*"), ("admin", None)):
        scopes = [f"--scope={scope}" for scope in get_args(Scope)]
        made = invoke("token", name, *scopes, *([f"--boards={boards}"] if boards else []))
        assert made.exit_code == 0, made.output
        lines += made.stdout
        text = made.stderr.rpartition(" ")[2].strip()
        file.write_text(lines)
        token = read_tokens(file)[-1]
        assert (token.name, token.boards) == (name, boards or "*")
        assert token.scopes == set(get_args(Scope))
        assert token.sha256 == hashlib.sha256(text.encode()).hexdigest()
        assert text not in lines


@pytest.mark.parametrize(
    ("arguments", "says"),
    [
        (["x"], "--scope"),
        (["x", "--scope", "root"], "'root' is not one of"),
        (["x", "--scope", "read", "--boards", "EU-*"], "--boards"),
        (["", "--scope", "read"], "1 to 64"),
    ],
)
def test_a_token_that_would_be_of_no_use_is_refused(arguments: list[str], says: str) -> None:
    made = invoke("token", *arguments)
    assert made.exit_code != 0
    assert says in made.stderr
    assert made.stdout == ""


@pytest.mark.parametrize("store", ["memory", "sqlite"])
@pytest.mark.slow
def test_the_simulator_repeats_a_seed(store: str) -> None:
    options = ("--seed", "3", "--steps", "40", "--store", store, "--json")
    results = [CliRunner().invoke(simulate.simulate, options) for _ in range(2)]
    assert [result.exit_code for result in results] == [0, 0]
    assert results[0].stdout == results[1].stdout
    document = json.loads(results[0].stdout)
    assert document["failed"] == []
    assert sum(document["faults"].values()) > 0


@pytest.mark.parametrize(
    ("option", "value", "says"),
    [
        ("--window", "day,Europe/Berlin", "'Europe/Berlin' is not NAME=VALUE"),
        ("--rate", "often", "'often' is not COUNT/SECONDS"),
        ("--rate", "5/minute", "'5/minute' is not COUNT/SECONDS"),
    ],
)
def test_options_of_a_definition_that_are_none(option: str, value: str, says: str) -> None:
    result = invoke("board", "define", "b", "--rule", "sum", option, value)
    assert result.exit_code == 1
    assert says in result.stderr


def test_the_options_make_up_a_definition() -> None:
    assert board._definition(
        rule="sum",
        order=None,
        ties="shared",
        grow_only=True,
        windows=(
            "day,zone=Europe/Berlin, keep=8d",
            "all",
            "season:s4,start=2026-12-01T00:00:00Z,end=31d",
        ),
        rate="10/60",
        keep_results=False,
        key_retention="2h",
        half_life=None,
        score_min=0,
        score_max=9,
    ) == {
        "rule": "sum",
        "ties": "shared",
        "grow_only": True,
        "windows": [
            {"name": "day", "zone": "Europe/Berlin", "keep": "8d"},
            {"name": "all"},
            {
                "name": "season:s4",
                "start": "2026-12-01T00:00:00Z",
                "end": "2027-01-01T00:00:00+00:00",
            },
        ],
        "rate": {"per_member": 10, "per_s": 60},
        "key_retention": "2h",
        "score": {"min": 0, "max": 9},
    }


def test_help_lists_everyday_commands_first_and_rare_ones_last():
    sections = [
        re.findall(r"^  (\w+)  ", text, re.MULTILINE)
        for text in invoke("--help").output.split("\n\n")
    ]
    first, *_, last = filter(None, sections)
    assert {"try", "status", "board", "add", "top", "rank"} <= set(first)
    assert set(last) == {"demo", "rebuild"}


def test_help_points_from_each_command_to_its_lookalike():
    assert "'ring init'" in invoke("--help").output
    for name, other in (
        ("final", "finals'"),
        ("finals", "final BOARD"),
        ("backup", "backups list"),
        ("backups", "backup'"),
        ("import", "board import"),
    ):
        assert f"'tallyring {other}" in " ".join(invoke(name, "--help").output.split())


@pytest.mark.parametrize("region", ["eu", "us"])
def test_try_rejects_a_requested_port_that_is_in_use(region: str, tmp_path: Path) -> None:
    first_port = free_port(count=2)
    release_ports(range(first_port, first_port + 2))
    busy_port = first_port if region == "eu" else first_port + 1
    with socket.create_server(("127.0.0.1", busy_port)):
        result = invoke("try", "--port", str(first_port), "--keep", str(tmp_path / "game"))
    assert result.exit_code == 1
    assert f"region {region} cannot listen on port {busy_port}" in result.stderr
    assert not (tmp_path / "game").exists()


@pytest.mark.parametrize("port", ["0", "65525"])
def test_try_rejects_a_port_out_of_range(port: str) -> None:
    assert invoke("try", "--port", port).exit_code == 2
