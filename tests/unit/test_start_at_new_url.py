"""An agent that starts at a new URL waits for its peers to forget its previous process."""

import asyncio
from dataclasses import replace
from pathlib import Path

import pytest

from agent.boards.definition import Definition
from agent.config import parse
from agent.errors import ExchangeRefused, NotAdmitted
from agent.replica.admission import HEARD_LATELY_S
from agent.replica.exchange import Boot, Sender
from agent.startup.begin import confirmations
from tests.unit.core_agents import three
from tests.unit.test_identity import CONFIRMED

pytestmark = pytest.mark.virtual_time
OLD_URL = "http://a"
TIMEOUTS_S = [0.5, 3.0, 30.0]


async def start(monkeypatch, confirm_s, reported_for_s):
    """The peer reports a process at the old URL for a while, and requests to that URL time out."""
    now_s = asyncio.get_running_loop().time
    forgotten_s = now_s() + reported_for_s

    async def respond(_client, _config, _secrets, url, _name, _me):
        if url == OLD_URL:
            await asyncio.sleep(confirm_s)
            return ExchangeRefused("unreachable", "no response")
        return replace(CONFIRMED, other_url=OLD_URL if now_s() < forgotten_s else "")

    monkeypatch.setattr("agent.startup.begin._request_confirmation", respond)
    settings = {
        "agent": {"region": "a"},
        "ring": {
            "name": "game",
            "secret_file": "secret",
            "advertise": "http://new",
            "confirm_s": confirm_s,
        },
    }
    ring = three(Definition(rule="sum"), names="ab")[0].state.ring
    me = Sender("a", 50, 7, Boot(4, 44))
    return await confirmations(parse(settings, Path(), {}), None, ring, me)


@pytest.mark.parametrize("confirm_s", TIMEOUTS_S)
@pytest.mark.parametrize("stopped_for_s", [0, 1, 2, 4, 6])
async def test_the_previous_process_is_not_taken_for_a_copy(monkeypatch, confirm_s, stopped_for_s):
    assert await start(monkeypatch, confirm_s, HEARD_LATELY_S - stopped_for_s) == {"b": CONFIRMED}


@pytest.mark.parametrize("confirm_s", TIMEOUTS_S)
async def test_the_wait_ends_if_only_a_peer_reaches_the_copy(monkeypatch, confirm_s):
    with pytest.raises(NotAdmitted, match=f"is running at {OLD_URL}"):
        await start(monkeypatch, confirm_s, 2 * HEARD_LATELY_S + confirm_s)
