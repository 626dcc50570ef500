"""Measures certified lookups against rank reads of the same members in the same window."""

from __future__ import annotations

import asyncio
import time
from collections.abc import AsyncIterator
from pathlib import Path
from random import Random
from typing import Any

import aiohttp

from bench import requests
from bench.figures import Aim, Figure
from bench.load import Clients, Load
from bench.scale import Scale
from cluster.local_ring.ring import LocalRing

BATCH = 10_000
NAMES = 20_000
ROUNDS = 3
WINDOW = "day:2026-11-30"
NOON, NEXT_DAY = "2026-11-30T12:00:00Z", "2026-12-01T00:00:01Z"
BOARD = {"rule": "sum", "windows": [{"name": "day", "grace": "0s"}]}
RANK = f"/v1/boards/cup/entries/{{}}?window={WINDOW}"
LOOKUP = f"/v1/boards/cup/windows/{WINDOW}/final/{{}}"
READY_S = 600.0


def reads_of(path: str, population: int, seed: int) -> list[bytes]:
    """GET requests for random members."""
    chance = Random(seed)
    paths = (path.format(requests.member(chance.randrange(population))) for _ in range(NAMES))
    return [f"GET {each} HTTP/1.1\r\nHost: 127.0.0.1\r\n\r\n".encode() for each in paths]


async def lookups(folder: Path, scale: Scale) -> AsyncIterator[Figure]:
    """Certify a large window, then alternate between lookups and rank reads."""
    settings: dict[str, dict[str, Any]] = {"agent": {"clock": "manual"}}
    chance = Random(1)
    with Clients() as clients:
        async with (
            LocalRing(("bench",), folder=folder, settings=settings) as ring,
            aiohttp.ClientSession(ring["bench"].url, raise_for_status=True) as session,
        ):

            async def send(method: str, path: str, body: object) -> None:
                async with session.request(method, path, json=body):
                    pass

            await send("POST", "/v1/clock", {"now": NOON})
            await send("PUT", "/v1/boards/cup", BOARD)
            for start in range(0, scale.population, BATCH):
                entries = [
                    {"member": requests.member(number), "add": chance.randint(1, 100_000)}
                    for number in range(start, min(start + BATCH, scale.population))
                ]
                await send("POST", "/v1/boards/cup/entries", {"entries": entries})
            await send("POST", "/v1/clock", {"now": NEXT_DAY})
            await _served(session, RANK.format(requests.member(scale.population - 1)))
            await _served(session, LOOKUP.removesuffix("/{}"))
            first_s = await _served(session, LOOKUP.format(requests.member(0)))
            yield Figure("first lookup, which builds the index", "s", (first_s,))
            for connections in (1, 64):
                rates: dict[str, list[float]] = {LOOKUP: [], RANK: []}
                for seed in range(ROUNDS):
                    for path, values in rates.items():
                        load = Load(reads_of, (path, scale.population, seed), connections)
                        driven = await clients.drive(load.at(ring["bench"].port, scale.seconds))
                        values.append(driven.per_s)
                name = f"certified lookups of {scale.population:,}, {connections} at a time"
                beside = {"rank reads": tuple(rates[RANK])}
                yield Figure(name, "/s", tuple(rates[LOOKUP]), Aim(0.2), beside, "rank reads")


async def _served(session: aiohttp.ClientSession, path: str) -> float:
    """Wait until a read succeeds; returns the seconds that this took."""
    began = time.monotonic()
    async with asyncio.timeout(READY_S):
        while True:
            async with session.get(path, raise_for_status=False) as response:
                if response.status == 200:
                    return time.monotonic() - began
            await asyncio.sleep(0.2)
