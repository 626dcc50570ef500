"""Reads on behalf of a player are limited, over HTTP and through both clients."""

import asyncio
import hashlib
import random
import tomllib
from types import SimpleNamespace

import aiohttp
import pytest
from tallyring import AsyncClient, Client, Entry, RateLimited, TallyringError

from agent.api import player_reads
from agent.api.player_reads import PlayerReads
from agent.errors import Refused
from bench.local_reader import LocalReader
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.api_rig import page as settled_page
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.examples import run_example
from tests.integration.fixtures.local_ring_rig import SUM, define, metric
from tests.integration.fixtures.node_rig import needs_node, node
from tests.integration.fixtures.projection_rig import valkey
from tests.unit.documents import fences, page
from tests.waiting import eventually

SETTING, PYTHON, JAVASCRIPT = (fence.body for fence in fences(page("docs/guides/read-limits.md")))
TOP, HEADER = "/v1/boards/trophies/entries", "Tallyring-Player"
NAME = " Zoë\r\n100%"


def is_allowed(reads, player, token="backend"):
    try:
        reads.take(token, player)
    except Refused:
        return False
    return True


@pytest.mark.parametrize("per_s", [1, 5, 50])
def test_the_limit_is_a_token_bucket_per_token_and_player(per_s):
    rng, clock = random.Random(per_s), SimpleNamespace(ns=0)
    reads = PlayerReads(per_s, lambda: clock.ns)
    thousandths = {(player, token): 1_000 * per_s for player in "ab" for token in "xy"}
    for _ in range(5_000):
        ms = 3_000 if rng.random() < 0.002 else rng.randrange(200 // per_s)
        clock.ns += ms * 10**6
        thousandths = {key: min(1_000 * per_s, it + ms * per_s) for key, it in thousandths.items()}
        key = rng.choice([*thousandths])
        fits = thousandths[key] >= 1_000
        assert is_allowed(reads, *key) == fits
        thousandths[key] -= 1_000 * fits
    assert reads.rejected > 100


def test_only_the_least_recent_players_are_forgotten(monkeypatch):
    monkeypatch.setattr(player_reads, "PLAYERS_MAX", 3)
    reads = PlayerReads(1, lambda: 0)
    assert is_allowed(reads, "flood")
    for player in "abcabc":
        assert (is_allowed(reads, player), is_allowed(reads, "flood")) == (True, False)


@pytest.fixture
async def api(tmp_path):
    """Each player has two reads, because the limit's clock is stopped."""
    async with running_api(tmp_path) as api:
        await api.define("trophies", rule="sum")
        await settled_page(api, "trophies")
        assert [(await read(api, "ann")).status for _ in range(20)] == [200] * 20
        api.frontend.player_reads = PlayerReads(2, lambda: 0)
        yield api


async def read(api, player, path=TOP):
    return await api.call("GET", path, headers={HEADER: player})


async def test_only_the_named_players_reads_are_rejected(api):
    assert [(await read(api, name)).status for name in ("ann", "%61nn", "bob")] == [200] * 3
    for path in (TOP, f"{TOP}/bob", "/v1/counters/x", "/v1/boards/trophies/live"):
        response = await read(api, "ann", path)
        assert (response.status, response.code) == (429, "rate_limited")
        assert response.headers["Retry-After"] == "1"
    assert (await api.get(TOP)).status == 200
    assert (await api.post(TOP, {"member": "ann", "add": 1}, **{HEADER: "ann"})).status == 200
    assert b"player_reads_limited_total 4.0" in (await api.get("/metrics")).body
    for name in ("", "x" * 257):
        assert f"{HEADER}: must be 1 to 256 bytes" in (await read(api, name)).body["detail"]


async def test_callers_without_a_token_cannot_name_a_player(tmp_path):
    tokens, digest = tmp_path / "tokens.toml", hashlib.sha256(b"secret").hexdigest()
    tokens.write_text(f'[[token]]\nname = "t"\nsha256 = "{digest}"\nscopes = ["read", "admin"]')
    backend = {"Authorization": "Bearer secret", HEADER: "ann"}
    async with running_api(tmp_path, tokens_file=str(tokens)) as api:
        await api.call(
            "PUT", "/v1/boards/trophies", {"rule": "sum", "public": True}, headers=backend
        )
        await settled_page(api, "trophies")
        live = (await api.post("/v1/boards/trophies/live", None, **backend)).body["url"]
        api.frontend.player_reads = PlayerReads(1, lambda: 0)
        for path in (TOP, TOP, live, live):
            async with api.session.get(api.url + path, headers={HEADER: "ann"}) as response:
                assert response.status == 200
        assert [(await api.call("GET", TOP, headers=backend)).status for _ in "12"] == [200, 429]


async def test_a_python_view_fails_at_once_and_shares_its_clients_lifetime(api):
    async with AsyncClient([api.url, api.url + "/"], timeout_s=60, after_s=30) as game:
        async with game.for_player(NAME) as view:
            await view.send_later(Entry("trophies", "bob", add=2))
        await game.flush()
        after = await view.add("trophies", "bob", 1)
        assert (await view.rank("trophies", "bob", after=after)).score == 3
        await view.counter("x")
        for position in (None, after):
            with pytest.raises(RateLimited):
                await view.top("trophies", after=position)
        assert api.frontend.player_reads.rejected == 2
        assert (await game.rank("trophies", "bob")).score == 3
    with pytest.raises(TallyringError, match="closed"):
        await view.top("trophies")


async def test_the_guides_python_handler(api):
    def statuses():
        names = run_example(PYTHON, game := Client(api.url, timeout_s=60))
        try:
            with game.for_player("first") as view:
                view.top("trophies")
            return [names["leaderboard"](name)[0] for name in (NAME, NAME, NAME, "bob")]
        finally:
            game.close()

    assert await asyncio.to_thread(statuses) == [200, 200, 429, 200]


@needs_node
async def test_the_guides_typescript_handler(api):
    arguments = f'"{api.url}", {{ timeoutMs: 60_000, afterMs: 30_000 }}'
    script = f"""
        {JAVASCRIPT.replace('"http://127.0.0.1:7401"', arguments)}
        const name = {NAME!r}, view = game.forPlayer(name);
        for (const each of [name, name, name, "bob"]) console.log((await leaderboard(each))[0]);
        await view.close();
        await view.setScore("trophies", "bob", 2, {{ reason: "test" }});
        const after = await view.add("trophies", "bob", 1);
        await view.top("trophies", {{ after }}).catch((error) => console.log(error.code));
        console.log((await game.rank("trophies", "bob", {{ after }})).score);
        await game.close();
    """
    output = await node("--input-type=module", "--eval", script)
    assert output.split() == ["200", "200", "429", "200", "rate_limited", "3"]
    assert api.frontend.player_reads.rejected == 2


async def test_a_python_view_takes_an_integer_and_rejects_a_missing_id(api):
    async with AsyncClient(api.url, timeout_s=60) as game:
        for player in (None, "", True, 1.5, {}):
            with pytest.raises((TypeError, ValueError), match=r"^player: "):
                game.for_player(player)
        for player in (7, "7", 0):
            await game.for_player(player).top("trophies")
        with pytest.raises(RateLimited):
            await game.for_player(7).top("trophies")


@needs_node
async def test_a_typescript_view_takes_an_integer_and_rejects_a_missing_id(api):
    script = f"""
        import {{ Client }} from "tallyring-client";
        const game = new Client("{api.url}", {{ timeoutMs: 60_000 }});
        for (const player of [undefined, null, "", true, 1.5, NaN, {{}}, 7, "7", 0, 7n]) {{
          try {{
            await game.forPlayer(player).top("trophies");
            console.log("ok");
          }} catch (error) {{
            console.log(error.code ?? error.message.split(":")[0]);
          }}
        }}
        await game.close();
    """
    output = await node("--input-type=module", "--eval", script)
    assert output.split() == ["player"] * 7 + ["ok"] * 3 + ["rate_limited"]


@pytest.mark.slow
async def test_shards_and_readers_limit_the_reads_that_they_receive(tmp_path):
    settings = tomllib.loads(SETTING) | {"ring": {"shards": 2}}
    async with (
        valkey(tmp_path) as redis,
        LocalRing(["eu"], redis_urls={"eu": redis.url}, settings=settings) as ring,
        LocalReader(ring["eu"]) as reader,
        aiohttp.ClientSession() as session,
    ):

        async def status(url, player):
            async with session.get(url, headers={HEADER: player}) as response:
                return response.status

        async def flood(url):
            async def is_limited():
                return 429 in await asyncio.gather(*(status(url, url) for _ in range(20)))

            await eventually(lambda: status(url, "other"), equals=200)
            await eventually(is_limited, steady=True)

        await define(session, ring, SUM)
        for path in ("/v1/boards/b/entries", "/v1/counters/x"):  # the second is forwarded
            await flood(reader.url + path)
        assert await metric(session, ring["eu"], "tallyring_player_reads_limited_total") == 0
        for url in ring["eu"].urls:
            await flood(f"{url}/v1/counters/x")
