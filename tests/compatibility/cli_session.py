"""Runs the current CLI against a released agent and records the HTTP exchanges for replay."""

import io
import json
from unittest.mock import patch

from click.testing import CliRunner

from cluster.cli import main
from cluster.commands.api import Api
from tests.compatibility.history import CLOSED_DAY

COMMANDS = f"""\
audit
audit --repair --board laps
audit --background
status
ring status
ring watch --times 1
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


def run(command, url, exchange):
    """Run a command; `exchange(request)` returns the status and body of each response."""

    def respond(_api, method, path, body, query):
        query = {name: value for name, value in query.items() if value is not None}
        status, document = exchange([method, path, body, query])
        response = io.BytesIO(json.dumps(document).encode())
        response.status = status
        return response

    with patch.object(Api, "_request", respond):
        return CliRunner().invoke(main, [*command.split(), "--url", url], catch_exceptions=False)


def record(agent, peer, target):
    send, exchanges = agent.api._request, []

    def forward(request):
        with send(*request) as response:
            exchanges.append([request, response.status, json.load(response)])
        return exchanges[-1][1:]

    with target.open("w") as file:
        for command in COMMANDS.format(peer=peer.api.url).splitlines():
            exchanges.clear()
            run(command, agent.api.url, forward)
            file.write(json.dumps([command, exchanges]) + "\n")
