"""Keeps members out of a revision whose ban has merely expired (boards/finals/expired_bans.py).

Each of them gets a disqualification. The digest of the revision covers it like any ban, so the
agents agree on the result even if they knew different histories.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Iterator

from agent.boards.bans import Ban
from agent.boards.catalog import BoardWindow
from agent.boards.finals.expired_bans import ban_period, expired_ban
from agent.boards.finals.protocol import Final
from agent.crdt.fingerprint import is_value
from agent.crdt.space import BANS_SPACE
from agent.finals.supply import Supply
from agent.projection.expected import intact_after
from agent.replica.moderation import ContinueBans
from agent.scheduling.job import Job
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.lists.folder import ListFolder
from agent.store.lists.list_file import Paced, StoredList
from agent.store.reads import Snapshot

PAGE_CELLS = 64
COMMIT_MEMBERS = 200


def expired_bans_in(
    snapshot: Snapshot, space: bytes, final: Final, pace: Paced
) -> Iterator[tuple[bytes, Ban]]:
    """The members with an `expired_ban`, with or without a row. This reads all bans."""
    period, after = ban_period(space, snapshot.state.catalog, final), b""
    while page := intact_after(snapshot, BANS_SPACE, after, PAGE_CELLS):
        for member, slots in page:
            if (ban := expired_ban(slots, period)) is not None:
                yield member, ban
        after = page[-1][0]
        pace()


def banned_among(
    snapshot: Snapshot, members: Iterable[bytes], space: bytes, final: Final
) -> set[bytes]:
    """The members whom an active or an expired ban keeps out of a held window's revision."""
    state = snapshot.state
    period = ban_period(space, state.catalog, final)
    assert period is not None

    def has_expired_ban(member: bytes) -> bool:
        slots = [cell for cell in snapshot.slots_of(BANS_SPACE, member) if is_value(cell[1])]
        return expired_ban(slots, period) is not None

    return {
        each for each in members if state.bans.hides(each, period.scope) or has_expired_ban(each)
    }


class ExpiredBans:
    """Finds and disqualifies those members, in shard 0."""

    def __init__(
        self, queue: CommitQueue, scans: AsyncStore, lists: ListFolder, supply: Supply
    ) -> None:
        self._queue, self._scans, self._lists, self._supply = queue, scans, lists, supply
        self._keeping_out = asyncio.Lock()

    async def find(self, space: bytes, final: Final) -> dict[bytes, Ban]:
        """The members that a revision keeps out. Some of them may have no score.

        Raises:
            Unavailable: a list is being fetched.
        """
        with Job() as job:
            expired = await self._scans.read(
                lambda snapshot: dict(expired_bans_in(snapshot, space, final, job.rest))
            )
            period = ban_period(space, self._queue.state.catalog, final)
            for certificate in period.excusing if period and expired else ():
                stored = StoredList(space, certificate.hash, certificate.members)
                try:
                    expired = await asyncio.to_thread(self._without_row, stored, expired, job)
                except ValueError:
                    if not self._supply.has_failed(stored):  # a revision replaces a lost list
                        raise self._supply.unavailable(stored) from None
        return expired

    def _without_row(
        self, stored: StoredList, expired: dict[bytes, Ban], job: Job
    ) -> dict[bytes, Ban]:
        absent = {}
        with self._lists.open(stored) as reader:
            for member, ban in expired.items():
                if reader.find(member) is None:
                    absent[member] = ban
                job.rest()
        return absent

    async def keep_out(self, board_window: BoardWindow, final: Final) -> None:
        """Disqualify the members that `find` returns."""
        async with self._keeping_out:  # more would occupy all of the threads for scans
            members = [*(await self.find(board_window.space, final)).items()]
        for start in range(0, len(members), COMMIT_MEMBERS):
            part = tuple(members[start : start + COMMIT_MEMBERS])
            await self._queue.submit(
                ContinueBans(board_window.scope, part, board_window.expires_ms)
            )
