"""Today's CLI never makes an older agent perform a change that it only previews."""

import pytest
from click.testing import CliRunner

from cluster.cli import main
from cluster.commands import board
from cluster.commands.board_losses import NO_STATEMENT
from tests.compatibility.agent_process import Agent
from tests.compatibility.finals_history import MONDAY, noon

DEFINITION = ("--rule=sum", "--window=all")


@pytest.mark.parametrize("release", ["89f2fb8", "782378df"])
def test_previews_change_nothing_and_call_the_losses_unknown(
    release, releases, tmp_path, monkeypatch
):
    with Agent(tmp_path, "eu", noon(MONDAY), releases[release]) as agent:
        agent.start()

        def run(*line, reply=None):
            return CliRunner().invoke(main, ["board", *line, "--url", agent.api.url], input=reply)

        assert run("define", "xp", *DEFINITION, "--window=day").exit_code == 0
        defined = agent.api.get("/v1/boards/xp")
        monkeypatch.setattr(board, "is_interactive", lambda _as_json: True)
        for line in (("retire", "xp"), ("reset", "xp"), ("define", "xp", *DEFINITION)):
            dry_run, declined = run(*line, "--dry-run"), run(*line, reply="n\n")
            assert (dry_run.exit_code, declined.exit_code) == (0, 1), dry_run.output
            assert NO_STATEMENT in dry_run.stdout
            assert NO_STATEMENT in declined.stdout
        assert agent.api.get("/v1/boards/xp") == defined

        assert run("retire", "missing", "--dry-run").exit_code == 1
        assert run("retire", "xp", reply="y\n").exit_code == 0
        assert "xp" not in [each["board"] for each in agent.api.get("/v1/boards")["boards"]]
