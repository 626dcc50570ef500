"""Clients generated from the OpenAPI document work against real agents."""

import asyncio
import hashlib

import pytest
from tallyring import AsyncClient, TallyringError

from cluster.local_ring.agent import AgentProcess
from cluster.local_ring.ring import LocalRing
from tests.integration.generated.toolchains import build_csharp, build_go, build_java, run
from tests.waiting import eventually

TOKEN = "game"
LAST_WEEK, THIS_WEEK = "2026-11-25T12:00:00Z", "2026-11-30T13:00:00Z"
MOVES = [{"name": "promoted", "top": 2}, {"name": "relegated", "bottom": 2}]
XP = {
    "rule": "sum",
    "add": {"min": 0, "max": 500},
    "windows": [{"name": "week"}],
    "bands": [{"name": "winner", "top": 1}, {"name": "podium", "top": 3}],
    "groups": [{"name": "country"}, {"name": "league", "size": 10, "bands": MOVES}],
}
# Each language's check program makes the same calls and prints these lines.
EXPECTED = """\
define true 134217727
write 30
retry true
batch true 1 out_of_range
rank 1 50 2026-11-30T12:59:00.000Z winner Bob
page ann 2026-11-30T12:58:00.000Z true
groups country:MX 1
error 404 not_ranked true 2
counter 6000000000
explain 30 match-77 946684800000
decimals 61.234 99.5
columns 3 4
top Bob Diaz 50 winner
own 2 2 40
friends ann eli
country country:DE 1
division promoted bob
reward week:2026-W48 winner 3
missing not_ranked
final week:2026-W48 ann 2 podium
ring eu
"""


@pytest.fixture(params=[build_go, build_java, build_csharp], ids=["go", "java", "csharp"])
def check_program(request, tmp_path):
    return request.param(tmp_path)


async def play(region, **scores):
    countries = {"ann": "DE", "bob": "MX", "cy": "DE"}
    entries = [
        {"member": name, "add": score, "groups": {"country": countries[name], "league": "gold"}}
        for name, score in scores.items()
    ]
    return await region.request("POST", "/v1/boards/xp/entries", {"entries": entries})


async def certified(region):
    async def windows():
        return [final.window for final in await region.finals(board="xp")]

    await eventually(windows, equals=["week:2026-W48"], poll_s=0.1)


async def is_ready(region):
    try:
        return (await region.request("GET", "/readyz", None, {"for": "ranks"}))["ready"]
    except TallyringError:
        return False


async def test_generated_client(check_program, tmp_path):
    tokens = tmp_path / "tokens.toml"
    tokens.write_text(
        f'[[token]]\nname = "game"\nsha256 = "{hashlib.sha256(TOKEN.encode()).hexdigest()}"\n'
        'scopes = ["read", "write", "admin"]\n'
    )
    settings = {"agent": {"clock": "manual"}, "auth": {"tokens_file": str(tokens)}}
    async with LocalRing([], settings=settings) as ring:
        agent = await ring.add("eu", start=False)  # the ring's own readiness check has no token
        agent.process = AgentProcess(agent.config, agent.log)
        async with AsyncClient(agent.url, token=TOKEN, timeout_s=60) as eu:
            await eventually(lambda: is_ready(eu), poll_s=0.1)
            await eu.request("POST", "/v1/clock", {"now": LAST_WEEK})
            await eu.request("PUT", "/v1/boards/xp", XP)
            await eu.set_profile("bob", "Bob Diaz")
            await play(eu, ann=500, bob=400, cy=300)
            await eu.request("POST", "/v1/clock", {"now": THIS_WEEK})
            await certified(eu)
            write = await play(eu, ann=40, bob=50)
            await eu.request("GET", "/v1/boards/xp/entries", None, {"after": write["position"]})
        output = await asyncio.to_thread(run, tmp_path, *check_program, agent.url, TOKEN)
    assert output.splitlines() == EXPECTED.splitlines()
