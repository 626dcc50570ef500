"""Starts a game server's process, and has it play rounds or repeat a call."""

from __future__ import annotations

import asyncio
import shutil
import sys
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager, suppress
from dataclasses import dataclass
from math import inf

import msgspec

from bench.callers import Setup
from bench.game_server import Play, Repeat, Report
from bench.load import LoadError
from bench.mix import (
    BACKLOG_S_MAX,
    CONNECTIONS,
    DRAIN_S_MAX,
    P99_LIMITS_MS,
    RANK,
    TOP,
    WRITE,
    Mix,
    Played,
    Sample,
)
from bench.workload import BOARD, CHECKOUT

ASYNC, THREADS, TYPESCRIPT = "async", "threads", "typescript"
AIOHTTP, URLLIB3, HTTP, NODE_HTTP = "aiohttp", "urllib3", "http", "node-http"
BARE_CALLERS = {ASYNC: AIOHTTP, THREADS: URLLIB3, TYPESCRIPT: NODE_HTTP}
"""By official client, the hand-written caller that it is compared with."""
CALLER_LABELS = {
    ASYNC: "AsyncClient",
    AIOHTTP: "aiohttp",
    THREADS: "Client",
    URLLIB3: "urllib3",
    HTTP: "httptools",
    TYPESCRIPT: "TypeScript client",
    NODE_HTTP: "node:http",
}
NODE_CALLERS = TYPESCRIPT, NODE_HTTP
KINDS = {"add": WRITE, "rank": RANK, "top": TOP}  # by the name of the call
REPORT_BYTES_MAX = 2**30


@dataclass(frozen=True, slots=True)
class GameServer:
    """A process with one caller. It outlives its rounds, so Node.js keeps its compiled code."""

    caller: str
    process: asyncio.subprocess.Process
    page_age_s: float | None  # as in `Setup`

    async def play(self, mix: Mix) -> Played:
        """Play a round against the first target of a mix. It has no markers and no `after`."""
        calls_per_s = {name: mix.results_per_s * mix.shares[kind] for name, kind in KINDS.items()}
        slow_share = 0.01 if mix.gives_up else 1.0
        command = Play(
            self._setup(mix.targets[0].write_port, mix.players),
            mix.seconds,
            calls_per_s,
            limits_s={name: P99_LIMITS_MS[kind] / 1_000 for name, kind in KINDS.items()},
            slow_max={name: slow_share * rate * mix.seconds for name, rate in calls_per_s.items()},
            timeout_s=BACKLOG_S_MAX,
        )
        began_s = time.monotonic()
        report = await self._run(command)
        samples: dict[str, list[Sample]] = {kind: [] for kind in KINDS.values()}
        for timing in report.timings:
            if timing.latency_s is None:  # it ended the round, so it counts even in the warm-up
                sample = Sample(began_s + mix.seconds, inf)
            else:
                sample = Sample(began_s + timing.planned_s, timing.latency_s)
            samples[KINDS[timing.call]].append(sample)
        return Played(samples, began_s, report.cpu_s, report.first_error)

    async def cpu_per_call_us(self, call: str, port: int, players: int, seconds: float) -> float:
        """Repeat a call, one at a time, and return its CPU time in the game server."""
        report = await self._run(Repeat(self._setup(port, players), seconds, call))
        return 1e6 * report.cpu_s / report.calls

    def _setup(self, port: int, players: int) -> Setup:
        url = f"http://127.0.0.1:{port}"
        return Setup(self.caller, url, BOARD, players, CONNECTIONS, self.page_age_s)

    async def _run(self, command: Play | Repeat) -> Report:
        stdin, stdout = self.process.stdin, self.process.stdout
        assert stdin is not None
        assert stdout is not None
        stdin.write(msgspec.json.encode(command) + b"\n")
        line = b""
        with suppress(TimeoutError):
            line = await asyncio.wait_for(stdout.readline(), command.seconds + DRAIN_S_MAX)
        if not line:
            raise LoadError(f"the game server of {CALLER_LABELS[self.caller]} exited or hung")
        return msgspec.json.decode(line, type=Report)


@asynccontextmanager
async def game_server(caller: str, page_age_s: float | None) -> AsyncIterator[GameServer]:
    """Run the process of a caller, which is a key of CALLER_LABELS."""
    command = [sys.executable, "-m", "bench.game_server"]
    if caller in NODE_CALLERS:
        if not shutil.which("node"):
            raise LoadError(f"{caller} needs Node.js on the PATH")
        command = ["node", "bench/game_server.mjs"]
    pipe = asyncio.subprocess.PIPE
    process = await asyncio.create_subprocess_exec(
        *command, cwd=CHECKOUT, stdin=pipe, stdout=pipe, limit=REPORT_BYTES_MAX
    )
    try:
        yield GameServer(caller, process, page_age_s)
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        await process.wait()
