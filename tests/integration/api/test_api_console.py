"""The console's files come compressed, under a strict policy; its routes say what a page needs."""

from __future__ import annotations

import asyncio
import gzip
from collections.abc import Mapping
from pathlib import Path

import pytest

import agent.api
from agent.region.counts import Durations, answered_within_ms
from agent.service.admin import history
from tests.integration.fixtures.api_rig import Api, running_api
from tests.integration.fixtures.loops import running_loops
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

FOLDER = Path(agent.api.__file__).parents[1] / "console"


async def fetch(api: Api, path: str, **headers: str) -> tuple[int, bytes, Mapping[str, str]]:
    """Status, body as it was sent, and headers."""
    async with api.session.get(api.url + path, headers=headers, auto_decompress=False) as response:
        return response.status, await response.read(), response.headers


async def test_every_file_of_the_page_is_served(api: Api) -> None:
    names = {f"/console/{path.name}": path for path in FOLDER.glob("*.*") if path.suffix != ".md"}
    for path, file in {"/": FOLDER / "index.html", **names}.items():
        status, body, headers = await fetch(api, path, **{"Accept-Encoding": "identity"})
        assert (status, body) == (200, file.read_bytes())
        assert "'self'" in headers["Content-Security-Policy"]
        assert "unsafe" not in headers["Content-Security-Policy"]
        status, body, _ = await fetch(api, path, **{"If-None-Match": headers["ETag"]})
        assert (status, body) == (304, b"")


async def test_files_are_compressed_if_the_client_accepts_gzip(api: Api) -> None:
    _, packed, headers = await fetch(api, "/console/pico.css", **{"Accept-Encoding": "gzip"})
    assert headers["Content-Encoding"] == "gzip"
    assert gzip.decompress(packed) == (FOLDER / "pico.css").read_bytes()


async def test_token_route_returns_the_callers_permissions(api: Api) -> None:
    answer = await api.get("/v1/token")
    assert answer.body == {"name": "loopback", "scopes": ["admin", "read", "write"], "boards": "*"}


async def test_history_reports_read_and_write_rates(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    async with running_api(tmp_path, stopped=["samples"]) as api:
        assert (await api.get("/v1/history")).body["at"] == []
        monkeypatch.setattr(history, "SAMPLE_S", 0.1)
        entries = [{"member": "m", "add": 1}] * 500
        await api.define("sampled", rule="sum")
        async with running_loops({"samples": lambda: history.take_samples(api.services)}):
            await asyncio.sleep(0)  # it has begun to count
            await api.post("/v1/boards/sampled/entries", {"entries": entries})
            await api.get("/v1/boards/sampled")
            taken = len(api.services.samples)
            await eventually(lambda: len(api.services.samples) > taken + 1)
        shown = (await api.get("/v1/history")).body
    assert {len(column) for column in shown.values()} == {len(shown["at"])}
    assert max(shown["writes_per_s"]) > 0
    assert max(shown["reads_per_s"]) > 0
    assert all(ms > 0 for ms in (*shown["write_ms"], *shown["read_ms"]) if ms is not None)
    assert shown["memory_bytes"][-1] is None or shown["memory_bytes"][-1] > 10**7


async def test_request_latency_is_the_99th_percentile() -> None:
    durations = Durations("read")
    assert answered_within_ms(durations.counts) is None
    for _ in range(99):
        durations.add(0.010)
    durations.add(4.0)
    assert answered_within_ms(durations.counts) == 10.0
    durations.add(4.0)
    durations.add(4.0)
    ms = answered_within_ms(durations.counts)
    assert ms is not None
    assert 2_500 < ms <= 5_000
    for _ in range(1_000):
        durations.add(1e9)
    assert answered_within_ms(durations.counts) == 10_000


async def test_the_bans_of_one_member(api: Api) -> None:
    await api.define("fair", rule="sum")
    for path in ("/v1/bans/eve", "/v1/boards/fair/bans/eve", "/v1/bans/evelyn"):
        assert (await api.call("PUT", path, {"reason": path})).status == 200
    bans = (await api.get("/v1/bans?member=eve")).body["bans"]
    assert [ban["reason"] for ban in bans] == ["/v1/bans/eve", "/v1/boards/fair/bans/eve"]
    await api.call("DELETE", "/v1/bans/eve")
    bans = (await api.get("/v1/bans?member=eve")).body["bans"]
    assert [ban["board"] for ban in bans] == ["fair"]
