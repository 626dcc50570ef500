"""Previews revisions in the background, because a large window takes longer than a request may."""

from __future__ import annotations

import asyncio
import secrets
import sqlite3
import time
from collections.abc import Iterable, Iterator
from dataclasses import dataclass, field

from agent.background_loop import BackgroundLoop, is_set_within
from agent.boards.catalog import BoardWindow
from agent.boards.final_rows import Ranked, ranked_rows
from agent.boards.finals import Final, rewards_in
from agent.errors import TallyringError, Unavailable, words_of
from agent.finals.comparison import SHOWN_MAX, Compared, compare
from agent.finals.expired_bans import ExpiredBans
from agent.finals.making import ListMaker
from agent.finals.standings import merged
from agent.store.commit_queue import CommitQueue
from agent.store.final_list import Held
from agent.store.job import Job
from agent.store.list_folder import ListFolder

WAIT_S = 3.0  # below the timeout of calls between shards
KEPT_S = 60.0  # without a request
PREVIEWS_MAX = 4


@dataclass(slots=True)
class Preview:
    """How a revision would differ from the current list, as of when the comparison began.

    compared: None until it has ended.
    kept_out: the best members with a score whom an expired ban keeps out.
    """

    id: str
    placed: BoardWindow
    final: Final
    requested_s: float = 0.0
    compared: Compared | None = None
    kept_out: list[bytes] = field(default_factory=list)
    error: str = ""
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class Previews:
    """Runs one comparison at a time, in shard 0. It stores nothing."""

    def __init__(
        self, queue: CommitQueue, maker: ListMaker, lists: ListFolder, expired_bans: ExpiredBans
    ) -> None:
        self._queue, self._maker, self._lists = queue, maker, lists
        self._expired_bans = expired_bans
        self._previews: dict[str, Preview] = {}
        self.loop = BackgroundLoop("previewing_revisions", self._turn, retry_s=1.0)

    async def wait_for(self, placed: BoardWindow, final: Final, id_: str | None) -> Preview:
        """Wait briefly for a preview of a certified window. An unknown ID starts a new one.

        Raises:
            Unavailable: it has failed, or too many are running.
        """
        preview = self._previews.get(id_ or "")
        if preview is None or preview.placed.space != placed.space:
            if sum(not each.ended.is_set() for each in self._previews.values()) >= PREVIEWS_MAX:
                raise Unavailable("busy", f"{PREVIEWS_MAX} revisions are already being previewed")
            preview = Preview(secrets.token_hex(8), placed, final)
            self._previews[preview.id] = preview
            self.loop.wake()
        preview.requested_s = time.monotonic()
        if await is_set_within(preview.ended, WAIT_S):
            self._previews.pop(preview.id, None)
        if preview.error:
            raise Unavailable("busy", f"cannot preview the revision: {preview.error}")
        return preview

    async def _turn(self) -> float | None:
        for preview in [*self._previews.values()]:
            if time.monotonic() - preview.requested_s > KEPT_S:
                self._previews.pop(preview.id, None)
            elif not preview.ended.is_set():
                try:
                    preview.compared = await self._compare(preview)
                except TallyringError as error:
                    preview.error = words_of(error)
                except (ValueError, sqlite3.Error) as error:
                    preview.error = str(error)
                preview.ended.set()
        return KEPT_S if self._previews else None

    async def _compare(self, preview: Preview) -> Compared:
        placed, current, state = preview.placed, preview.final.in_force, self._queue.state
        assert current is not None
        expired = await self._expired_bans.find(placed, preview.final)

        def admitted(members: Iterable[Ranked]) -> Iterator[Ranked]:
            for each in members:
                if each[2] not in expired:
                    yield each
                elif len(preview.kept_out) < SHOWN_MAX:
                    preview.kept_out.append(each[2])

        def run(shards: list[Iterator[Ranked]], job: Job) -> Compared:
            members = admitted(merged(placed, state.bans, shards))
            rows = ranked_rows(members, placed.space, b"", shared=placed.encoding.ties == "shared")
            with self._lists.open(Held(placed.space, current.hash, current.members)) as reader:
                before = reader.summary.header.rewards, reader.rows()
                return compare(before, (rewards_in(placed.definition), rows), job.rest)

        return await self._maker.read(placed, run)
