"""Previews revisions in the background, because a large window takes longer than a request may."""

from __future__ import annotations

import asyncio
import secrets
import sqlite3
import time
from collections.abc import Awaitable, Callable, Collection, Iterable, Iterator
from dataclasses import dataclass, field
from functools import partial
from typing import NamedTuple, TypeVar

from agent.boards.catalog import BoardWindow
from agent.boards.finals.protocol import Final
from agent.boards.finals.rows import FinalHash, FinalRow, Ranked
from agent.boards.leagues import leagues_of
from agent.errors import TallyringError, Unavailable, words_of
from agent.finals.comparison import SHOWN_MAX, Compared, compare
from agent.finals.drafting import Draft, drafted
from agent.finals.expired_bans import ExpiredBans
from agent.finals.making import ListMaker
from agent.finals.merging import DryRun
from agent.finals.removed import Effect, revision_effect
from agent.finals.shard_calls import SHARD_SEATED
from agent.region.shard_client import Shards
from agent.scheduling.background_loop import BackgroundLoop, is_set_within
from agent.store.lists.list_file import Paced, StoredList

Result = TypeVar("Result")

WAIT_S = 3.0  # below the timeout of calls between shards
KEPT_S = 60.0  # without a request
PREVIEWS_MAX = 4
OUTCOME_BYTES = 8
SEATING_S = 900.0  # enough to search a large window twice


class Previewed(NamedTuple):
    """The differences, and the best members with a score whom an expired ban keeps out.

    outcome: a digest of both lists, which is equal in every region that has the same data.
    """

    compared: Compared
    kept_out: list[bytes]
    outcome: str


def previewed(
    draft: Draft, expired: Collection[bytes], shards: Iterable[Iterable[Ranked]], pace: Paced
) -> Previewed:
    """Compare a revision with its base. It would disqualify the members with `expired` bans."""
    assert draft.base is not None
    kept_out: list[bytes] = []

    def hides(member: bytes) -> bool:
        if draft.hides(member):
            return True
        if member in expired and len(kept_out) < SHOWN_MAX:
            kept_out.append(member)
        return member in expired

    def hashed(rows: Iterable[FinalRow]) -> Iterator[FinalRow]:
        for row in rows:
            outcome.add(row)
            yield row

    rewards, rows = drafted(draft._replace(hides=hides), shards, pace)
    outcome = FinalHash(draft.board_window.space, rewards)
    before = draft.base.summary.header.rewards, hashed(draft.base.rows())
    compared = compare(before, (rewards, hashed(rows)), pace)
    return Previewed(compared, kept_out, outcome.digest()[:OUTCOME_BYTES].hex())


@dataclass(slots=True)
class Preview:
    """How a revision would differ from the current list, as of when the comparison began.

    result: None until it has ended.
    """

    id: str
    board_window: BoardWindow
    final: Final
    current_rules: bool
    requested_s: float = 0.0
    result: Previewed | None = None
    error: str = ""
    ended: asyncio.Event = field(default_factory=asyncio.Event)


class Previews:
    """Runs one comparison at a time, in shard 0. It stores nothing.

    Args:
        has_seated: shard 0's own response to SHARD_SEATED.
    """

    def __init__(
        self,
        shards: Shards,
        maker: ListMaker,
        expired_bans: ExpiredBans,
        has_seated: Callable[[bytes], Awaitable[bool]],
    ) -> None:
        self._shards, self._maker = shards, maker
        self._expired_bans, self._has_seated = expired_bans, has_seated
        self._previews: dict[str, Preview] = {}
        self.loop = BackgroundLoop("previewing_revisions", self._turn, retry_s=1.0)

    async def wait_for(
        self, board_window: BoardWindow, final: Final, id_: str | None, *, current_rules: bool
    ) -> Preview:
        """Wait briefly for a preview of a certified window. An unknown ID starts a new one.

        Raises:
            Unavailable: it has failed, or too many are running.
        """
        preview = self._previews.get(id_ or "")
        terms = preview and (preview.board_window.space, preview.current_rules)
        if preview is None or terms != (board_window.space, current_rules):
            if sum(not each.ended.is_set() for each in self._previews.values()) >= PREVIEWS_MAX:
                raise Unavailable("busy", f"{PREVIEWS_MAX} revisions are already being previewed")
            preview = Preview(secrets.token_hex(8), board_window, final, current_rules)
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
                    preview.result = await self._dry_run(
                        preview.board_window,
                        preview.final,
                        "reads",
                        previewed,
                        current_rules=preview.current_rules,
                    )
                except TallyringError as error:
                    preview.error = words_of(error)
                preview.ended.set()
        return KEPT_S if self._previews else None

    async def revision_effect(
        self, board_window: BoardWindow, final: Final, only: set[bytes] | None
    ) -> Effect:
        """What a revision would change. Call it for one window at a time."""
        find_effect = partial(revision_effect, only=only)
        return await self._dry_run(board_window, final, "reviews", find_effect, current_rules=False)

    async def _dry_run(
        self,
        board_window: BoardWindow,
        final: Final,
        purpose: str,
        use: DryRun[Result],
        *,
        current_rules: bool,
    ) -> Result:
        current = final.in_force
        assert current is not None
        if any(
            board_window.space.startswith(league.prefix)
            for league in leagues_of(board_window.board)
        ):
            await self._await_seats(board_window.space)
        expired = await self._expired_bans.find(board_window.space, final)

        base = StoredList(board_window.space, current.hash, current.members)
        try:
            return await self._maker.dry_run(
                board_window, base, expired, use, purpose, current_rules=current_rules
            )
        except (ValueError, OSError, sqlite3.Error) as error:
            raise Unavailable("busy", str(error)) from error

    async def _await_seats(self, space: bytes) -> None:
        deadline_s = time.monotonic() + SEATING_S
        for shard in range(self._shards.count):
            ask = partial(SHARD_SEATED.ask, self._shards, shard, waits=True)
            while not await (ask if shard else self._has_seated)(space):
                if time.monotonic() > deadline_s:
                    raise Unavailable("busy", "late members are still being seated")
