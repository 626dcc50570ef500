"""A reader for a region of a local ring."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from typing import Self

import aiohttp

from cluster.local_ring.agent import AgentProcess, LocalAgent, free_port
from cluster.local_ring.ring import POLL_S, READY_S, RingError

STOP_S = 10.0


class LocalReader:
    """Runs with an agent's configuration. As a context manager it starts and stops."""

    def __init__(self, agent: LocalAgent, processes: int = 1) -> None:
        self._config, self._processes = agent.config, processes
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.log = agent.folder / f"reader-{self.port}.log"
        self.process: AgentProcess | None = None

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.stop()
            raise
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.stop()

    def launch(self) -> AgentProcess:
        """Start it without waiting."""
        options = f"127.0.0.1:{self.port}", self._processes
        self.process = AgentProcess(self._config, self.log, options)
        return self.process

    async def start(self) -> None:
        """Start it, and wait until it is ready; RingError if it exits or takes too long."""
        process = self.launch()
        with suppress(TimeoutError):
            async with asyncio.timeout(READY_S), aiohttp.ClientSession() as session:
                while process.returncode is None:
                    with suppress(aiohttp.ClientError):
                        async with session.get(f"{self.url}/readyz") as response:
                            if response.ok:
                                return
                    await asyncio.sleep(POLL_S)
        raise RingError(f"a reader did not become ready\n{self.log.read_text()[-2_000:]}")

    async def stop(self) -> None:
        """Stop the reader with SIGTERM, or with SIGKILL after STOP_S."""
        if (process := self.process) is not None:
            self.process = None
            process.terminate()
            if await asyncio.to_thread(process.wait, STOP_S) is None:
                process.kill()
