"""The examples of the client's page run, and so does the service beside it."""

from __future__ import annotations

import asyncio
import os
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer

from cluster.local_ring.agent import free_port
from tests.integration.fixtures.api_rig import Api
from tests.unit.documents import ROOT, fences, page
from tests.unit.test_client_surroundings import accept
from tests.waiting import eventually

GAME = ROOT / "client/examples/game.py"

pytestmark = pytest.mark.asyncio(loop_scope="module")


async def test_the_examples_of_its_page_run(api: Api, tmp_path: Path) -> None:
    names: dict[str, Any] = {"print": lambda *_: None}
    blocks = fences(page("client/README.md"))
    examples = "\n".join(block.body for block in blocks if block.info == "python")
    for url in ("http://127.0.0.1:7401", "http://127.0.0.1:7402"):
        examples = examples.replace(url, api.url)
    examples = examples.replace("results.outbox", str(tmp_path / "outbox"))
    await asyncio.to_thread(exec, compile(examples, "client/README.md", "exec"), names)
    assert names["me"].score == 30
    missing = names["friends"].missing
    assert missing in (["zoe"], ["bob", "zoe"]), "bob's entry may not be in the ranks yet"
    assert (names["logins"], names["fans"], names["is_fan"]) == (4, ["bob"], False)


async def test_the_example_service_counts_a_repeated_match_once(api: Api, tmp_path: Path) -> None:
    await api.define("trophies", rule="sum", windows=[{"name": "day"}, {"name": "all"}])
    async with _service(api, api.url, tmp_path) as url:
        match = _match("vi", "jo")
        answers = [await _finish(api, url, match) for _ in range(2)]
        assert answers[1]["trophies"] == 30, "it was sent twice"
        assert answers[1]["rank"] == 1
        await _until_live(api, url, b"vi: 30", b"jo: -20")


async def test_the_example_takes_results_while_no_region_answers(api: Api, tmp_path: Path) -> None:
    await api.define("trophies", rule="sum", windows=[{"name": "day"}, {"name": "all"}])
    async with _service(api, f"http://127.0.0.1:{free_port()}", tmp_path) as url:
        assert await _finish(api, url, _match("al", "bo")) == {"queued": True}
    async with _service(api, api.url, tmp_path) as url:
        await _until_live(api, url, b"al: 30", b"bo: -20")


async def test_the_example_responds_if_the_result_is_never_ranked(api: Api, tmp_path: Path) -> None:
    async def region(request: web.BaseRequest) -> web.Response:
        return accept(await request.json())

    async with (
        RawTestServer(region) as server,
        _service(api, str(server.make_url("")), tmp_path) as url,
    ):
        assert (await _finish(api, url, _match("al", "bo")))["rank"] is None


@asynccontextmanager
async def _service(api: Api, region: str, folder: Path) -> AsyncIterator[str]:
    """Run the example until it is killed; gives its address."""
    port = free_port()
    service = await asyncio.create_subprocess_exec(
        sys.executable, str(GAME), region, cwd=folder, env=os.environ | {"PORT": str(port)}
    )
    url = f"http://127.0.0.1:{port}"
    try:
        await eventually(lambda: _answers(api.session, url))
        yield url
    finally:
        service.kill()
        await service.wait()


def _match(winner: str, loser: str) -> dict[str, Any]:
    return {"id": "77", "ended_ms": time.time_ns() // 10**6, "winner": winner, "loser": loser}


async def _finish(api: Api, url: str, match: dict[str, Any]) -> dict[str, Any]:
    async with api.session.post(f"{url}/matches", json=match) as response:
        answer: dict[str, Any] = await response.json()
        return answer


async def _until_live(api: Api, url: str, *lines: bytes) -> None:
    """Read the live top until it shows these lines."""
    async with api.session.get(f"{url}/live") as stream:
        async for text in stream.content:
            if all(line in text for line in lines):
                return
    raise AssertionError("the live top ended")


async def _answers(session: aiohttp.ClientSession, url: str) -> bool:
    try:
        async with session.get(url) as response:
            return response.status == 200
    except aiohttp.ClientConnectionError:
        return False
