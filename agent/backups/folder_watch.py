"""Notices a backup folder whose file system does not respond, such as a mount without its server.

Nothing fails on such a mount: every call blocks, perhaps beyond SIGKILL. So a worker makes the
calls, and the agent only measures how long the current one has taken.
"""

from __future__ import annotations

import asyncio
import os
from contextlib import aclosing, suppress
from functools import partial

from agent.scheduling.background_loop import BackgroundLoop
from agent.workers.runner import Worker

POLL_S = 5.0
SILENT_S = 20.0


class FolderWatch:
    """Queries a folder's file system while `run` runs."""

    def __init__(self, folder: str) -> None:
        self._query = partial(query_file_system, folder)
        self._worker = Worker(__name__)
        self._waiting_since_s: float | None = None

    @property
    def is_silent(self) -> bool:
        """Whether the file system has left queries without a response for SILENT_S."""
        since_s = self._waiting_since_s
        return since_s is not None and asyncio.get_running_loop().time() - since_s > SILENT_S

    async def run(self) -> None:
        """Repeat the query until cancelled."""
        async with aclosing(self._worker):
            await BackgroundLoop("backup_folder", self._turn, retry_s=POLL_S).run(first_s=POLL_S)

    async def _turn(self) -> float:
        if self._waiting_since_s is None:
            self._waiting_since_s = asyncio.get_running_loop().time()
        await self._worker.run_async(self._query)
        self._waiting_since_s = None
        return POLL_S


def query_file_system(folder: str) -> None:
    """Unlike a listing, this is not served from a cache. Uploads and checks report any errors."""
    with suppress(OSError):
        os.statvfs(folder)
