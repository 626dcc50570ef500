"""Today's CLI works against a ring of the previous release."""

from pathlib import Path

from click.testing import CliRunner

from cluster.cli import main
from tests.compatibility import history
from tests.compatibility.agent_process import RELEASES, Agent, unpack, wait_for
from tests.compatibility.history import CLOSED_DAY, TUESDAY
from tests.releases import PREVIOUS_COMMIT, PREVIOUS_VERSION

STATUS_COMMANDS = ["status", "ring status", "ring watch --times 1"]
COMMANDS = f"""\
audit
audit --repair --board laps
audit --background
board list
board show points
board define new --rule sum --window all --window day
board define new --rule sum --dry-run
board reset level --dry-run
board reset new
board retire level --dry-run
board retire new
add points ann 1
score laps ann 70000
counter visits --by 1
top points
top likes
rank points ann --window day --previous
explain points ann
results matches ann --after m1
retract matches ann m1 --dry-run
retract matches ann m1
ban bob
bans --after bob
bans --member bob
final points {CLOSED_DAY}
final late points {CLOSED_DAY}
certify points {CLOSED_DAY} --revise --dry-run
unban bob
rebuild laps
ring dismiss
ring discount points ann eu --dry-run
ring remove ap --force --dry-run
ring readdress ap {{peer}}
erase nobody --dry-run
erase nobody --wait 30
erase nobody --receipt
ring leave --dry-run
ring leave"""


def has_exchanged(agent: Agent, peer: str) -> bool:
    members = agent.api.get("/v1/ring")["members"]
    return any(each["name"] == peer and each["cursor"] for each in members)


def test_commands_work(previous: Path, tmp_path: Path) -> None:
    with (
        Agent(tmp_path, "eu", TUESDAY, previous) as eu,
        Agent(tmp_path, "ap", TUESDAY, previous, [eu.api.url]) as ap,
    ):
        unpack(RELEASES / PREVIOUS_COMMIT / "stopped.tar.xz", eu.data_dir)
        eu.start()
        ap.start()
        wait_for(lambda: ap.scores("points"), history.SCORES["points", "all"])
        wait_for(lambda: eu.api.get("/v1/ring")["identity"]["complete"])
        wait_for(lambda: has_exchanged(eu, "ap"))  # otherwise the audit skips that peer
        # Redis does not share the agent's shifted clock.
        wait_for(lambda: len(eu.api.get("/v1/ring")["alarms"]), 1)
        ring = eu.api.get("/v1/ring")
        assert {each["version"] for each in ring["members"]} == {PREVIOUS_VERSION}

        for command in (*STATUS_COMMANDS, *COMMANDS.format(peer=ap.api.url).splitlines()):
            arguments = [*command.split(), "--url", eu.api.url]
            result = CliRunner().invoke(main, arguments, catch_exceptions=False)
            if command in STATUS_COMMANDS:
                assert result.exit_code == 1, (command, result.output)
                assert all(text in result.stdout for text in ("this agent", "Redis clock"))
            else:
                assert result.exit_code == 0, (command, result.output)
                assert result.stdout, command
