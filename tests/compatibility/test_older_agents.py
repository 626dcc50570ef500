"""The CLI works against each released agent, replayed from its recorded responses."""

import json

import pytest

from tests.compatibility import cli_session
from tests.compatibility.agent_process import RELEASES

pytestmark = pytest.mark.every_case
ROUTES_ADDED_AFTER = {"89f2fb8": ("ring dismiss", "ring discount")}
SESSIONS = [
    pytest.param(release.name, command, exchanges, id=f"{release.name} {command}")
    for release in sorted(RELEASES.iterdir())
    for command, exchanges in map(json.loads, (release / "cli.jsonl").read_text().splitlines())
]


@pytest.mark.parametrize(("release", "command", "exchanges"), SESSIONS)
def test_command_works(release, command, exchanges):
    remaining = list(exchanges)

    def replay(request):
        recorded, status, body = remaining.pop(0)
        assert request == recorded, "the request changed: record this release again"
        return status, body

    result = cli_session.run(command, "http://127.0.0.1:1", replay)
    assert not remaining
    if command.startswith(ROUTES_ADDED_AFTER.get(release, ())):
        assert result.exit_code == 1
        assert "upgrade" in result.stderr
    elif command.startswith(("status", "ring status", "ring watch")):
        alarms = exchanges[0][2]["alarms"]  # Redis does not share the agent's shifted clock
        assert result.exit_code == (1 if alarms else 0)
        assert all(text in result.stdout for text in ("this agent", *alarms))
    else:
        assert result.exit_code == 0, result.output
        assert result.stdout
