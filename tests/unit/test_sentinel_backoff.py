"""When a cancelled lookup suspends further requests to the Sentinels."""

from __future__ import annotations

import asyncio

import pytest
from structlog.testing import capture_logs

from agent.ranks.primary import Finder, Servers

OLD, NEW = ("127.0.0.1", 1), ("127.0.0.1", 2)


@pytest.mark.parametrize(("hung_s", "address", "warnings"), [(60, NEW, 0), (0, OLD, 1)])
async def test_only_a_lookup_that_hung_suspends_lookups(monkeypatch, hung_s, address, warnings):
    responses = asyncio.Queue()
    monkeypatch.setattr(Finder, "_find", lambda _self: responses.get())
    monkeypatch.setattr("agent.ranks.primary.HEDGE_S", hung_s)
    finder = Finder(Servers.of("redis+sentinel://127.0.0.1/main"), "tag", {})
    responses.put_nowait([OLD])
    await finder.find(float("inf"))
    with capture_logs() as logs, pytest.raises(TimeoutError):
        async with asyncio.timeout(0):
            await finder.find(float("inf"))
    responses.put_nowait([NEW])
    assert await finder.find(float("inf")) == address
    assert [log["event"] for log in logs] == ["sentinels_unreachable"] * warnings
