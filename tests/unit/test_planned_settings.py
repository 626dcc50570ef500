"""The settings that `tallyring size` prints, and the manual's table of layouts."""

import json
import re
import tomllib
from pathlib import Path

import pytest
from click.testing import CliRunner

from agent.config import parse
from cluster.commands.operations.size import size
from tests.unit.documents import page


def plan(players, *options):
    return json.loads(CliRunner().invoke(size, [f"--players={players}", "--json", *options]).stdout)


def test_each_setting_appears_at_the_load_in_the_manual():
    text = page("docs/operations/sizing.md").replace(",", "")
    rows = re.findall(r"(?m)^\| (\d+) \| (\d+) \| .* \| `([a-z.]+)` \|$", text)
    assert [setting for *_, setting in rows] == ["agent.readers", "ring.shards", "redis.url"]
    for players, rate, setting in rows:
        assert round(plan(players)["results_a_s"]) == int(rate)
        assert setting in plan(players)["settings"]
        assert setting not in plan(int(players) - 10_000)["settings"]


def test_small_game_needs_an_external_redis_only_for_a_second_machine():
    assert plan("100k")["settings"] == {}
    assert plan("100k", "--redundant")["settings"] == {"redis.url": "redis+sentinel://..."}


def test_readers_have_room_for_forwarded_writes():
    planned = plan("400k")
    assert (planned["reader_processes"], planned["settings"]["agent.readers"]) == (1, 2)


def test_agents_run_no_readers_that_have_their_own_machines():
    planned = plan("25M")
    assert planned["reader_machines"]
    assert "agent.readers" not in planned["settings"]


@pytest.mark.parametrize("players", ["500k", "2M", "25M", "250M"])
def test_printed_settings_are_valid(players):
    output = CliRunner().invoke(size, [f"--players={players}", "--estimates"]).stdout
    lines = re.findall(r"(?m)^  \S+ = .*", output)
    assert len(lines) == len(plan(players, "--estimates")["settings"])
    required = 'agent.region = "eu"', 'ring.name = "game"', 'ring.secret_file = "ring.secret"'
    assert parse(tomllib.loads("\n".join([*required, *lines])), Path(), {}).redis.details
