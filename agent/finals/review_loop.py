"""Runs the reviews of held windows in an agent, and lets requests wait briefly for them."""

from __future__ import annotations

import asyncio
import time
from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import TypeVar

from cachetools import TTLCache

from agent.boards.finals.protocol import Final
from agent.boards.windows.retention_marks import window_fields
from agent.crdt.space import decode_space
from agent.errors import TallyringError, words_of
from agent.finals.expired_bans import ExpiredBans
from agent.finals.loop import CertifierLoop
from agent.finals.moderated import moderated_after
from agent.finals.previews import Previews
from agent.finals.review_timer import DueWindow, ReviewTimer
from agent.finals.reviews import Review, Reviews, progress_of
from agent.finals.shard_calls import SHARD_MODERATED, SHARD_PROGRESS, Moderated, Progress
from agent.finals.supply import Need
from agent.region.shard_client import Shards
from agent.retention.changed_boards import ChangedBoards
from agent.scheduling.agenda import Agenda, Rotation
from agent.scheduling.background_loop import BackgroundLoop, is_set_within
from agent.scheduling.pace import rest_after
from agent.store.lists.folder import ListFolder
from agent.store.lists.list_file import ListReader, StoredList

Result = TypeVar("Result")

WAIT_S = 2.0  # of a request; `status` waits longer than this
RETRY_S = 10.0  # an approval that is repeated within this time continues its wait
APPROVALS_MAX = 1_000
REST_MAX_S = 600.0
# Windows that a turn checks without a cause: those past their deadline, and any held ones.
DUE_AT_ONCE, HELD_AT_ONCE = 32, 4


class ReviewLoop:
    """The `Host` of `Reviews` in an agent.

    Attributes:
        errors: by window, why its last dry run or release failed.
    """

    def __init__(
        self,
        host: CertifierLoop,
        shards: Shards,
        lists: ListFolder,
        previews: Previews,
        expired_bans: ExpiredBans,
        wall_ms: Callable[[], int],
        changes: ChangedBoards,
    ) -> None:
        self._host, self._shards, self._lists = host, shards, lists
        self.state, self.read = host.state, host.read
        self.revision_effect, self.expired_bans = previews.revision_effect, expired_bans.find
        self._approving: TTLCache[bytes, int] = TTLCache(APPROVALS_MAX, RETRY_S)
        self._rests_until_s: dict[bytes, float] = {}
        self._turn_ended = asyncio.Event()
        self.errors: dict[bytes, str] = {}
        self.loop = BackgroundLoop("reviewing", self._turn, retry_s=host.interval_s)
        self._reviews = Reviews(self)
        self._timer = ReviewTimer(host, self._reviews, wall_ms)
        self._boards, self._requested = changes.agenda(), Agenda[bytes]()
        self._requested.on_wake = self.loop.wake
        self._due = Rotation[bytes](self._timer.due.keys)
        self._held = Rotation[bytes](host.certifier.held_windows)
        self._checked: dict[str, list[bytes]] = {}  # by board, the windows that were last held
        self.last_known, self.committed = self._reviews.review, self._reviews.committed

    def late_releases(self) -> list[str]:
        """A sentence for each timed window that is late, with the cause."""
        is_held = self._host.certifier.is_held
        return [self._cause(space, due) for space, due in self._timer.late() if is_held(space)]

    def _cause(self, space: bytes, due: DueWindow) -> str:
        where, review = "{board} {window}".format_map(window_fields(space)), due.review
        if error := self.errors.get(space):
            return f"{where} cannot be checked or released: {error}"
        if review.blocked_by == "unrevisable":
            command = _approve_command(space)
            return f"{where} cannot be revised; review its winners, then run '{command} --as-is'"
        if review.blocked_by == "revising":
            names = ", ".join(self._host.certifier.waits_for(space, due.final))
            remedy = f"; restore or remove {names}" if names else ""
            return f"the revision of {where} waits for {names or 'its certificate'}{remedy}"
        if review.waits_for:
            names = ", ".join(review.waits_for)
            return (
                f"{where} waits to hear from {names}; restore or remove {names}, or run"
                f" '{_approve_command(space)}'"
            )
        return f"{where} is still being checked"

    async def current(
        self, finals: Mapping[bytes, Final], since: int | None = None
    ) -> dict[bytes, Review]:
        """The reviews of certified windows. Waits briefly for dry runs that are outdated."""
        deadline_s, shards = time.monotonic() + WAIT_S, list[Progress]()
        since = self._reviews.dry_runs if since is None else since
        if any(final.is_held for final in finals.values()):
            with suppress(TallyringError, TimeoutError):
                shards = await asyncio.wait_for(self._progress([*finals]), WAIT_S)
        reviews, unchecked = dict[bytes, Review](), [*finals]
        while True:
            turn_ended = self._turn_ended
            for space in unchecked:
                review = await self._reviews.review(space, finals[space], shards, since)
                waits_for = self._timer.unheard(space, shards) if finals[space].is_held else ()
                reviews[space] = review._replace(waits_for=waits_for)
            unchecked = [space for space in unchecked if reviews[space].blocked_by == "unchecked"]
            if not shards or all(map(self._is_resting, unchecked)) or time.monotonic() > deadline_s:
                return reviews
            self._requested.wake(unchecked)
            await is_set_within(turn_ended, deadline_s - time.monotonic())

    async def for_approval(self, space: bytes, final: Final) -> Review:
        """A window's review, by a dry run that includes every act before the first attempt."""
        since = self._approving[space] = self._approving.get(space, self._reviews.dry_runs)
        review = (await self.current({space: final}, since))[space]
        if review.blocked_by != "unchecked":
            self._approving.pop(space, None)
        return review

    async def read_list(
        self, stored: StoredList, function: Callable[[ListReader], Result]
    ) -> Result | None:
        """See `Host`."""

        def read() -> Result:
            with self._lists.open(stored) as reader:
                return function(reader)

        try:
            return await asyncio.to_thread(read)
        except ValueError:
            self._host.request(stored, Need.CURRENT)
            return None

    async def moderated(self, shard: int, space: bytes, after: bytes) -> Moderated:
        """See `Host`."""
        if shard:
            return await SHARD_MODERATED.ask(self._shards, shard, (space, after))
        return await self.read(lambda snapshot: moderated_after(snapshot, space, after))

    def _is_resting(self, space: bytes) -> bool:
        return space not in self._approving and time.monotonic() < self._rests_until_s.get(space, 0)

    async def _progress(self, spaces: Sequence[bytes]) -> list[Progress]:
        others = await SHARD_PROGRESS.ask_others(self._shards, [*spaces])
        return [progress_of(self.state(), self._host.awaited_seeds(), spaces), *others]

    def _next_windows(self) -> list[bytes]:
        """The windows that are newly held, requested or due, and a few others."""
        certifier = self._host.certifier
        with self._boards.taking() as boards, self._requested.taking() as spaces:
            for board in boards:
                before, held = {*self._checked.pop(board, ())}, certifier.held_windows(board)
                self._checked |= {board: held} if held else {}
                spaces.extend({*held} - before)
                for space in before.difference(held):
                    self._reviews.forget(space)
                    self._timer.due.pop(space, None)
                    self.errors.pop(space, None)
        spaces += self._timer.deadlines.due(self._host.confirmed_ms() or 0)
        spaces += self._due.next(DUE_AT_ONCE) + self._held.next(HELD_AT_ONCE)
        return sorted(filter(certifier.is_held, {*spaces}))

    async def _turn(self) -> float:
        spaces, began_s = self._next_windows(), time.monotonic()
        self._rests_until_s = {s: at_s for s, at_s in self._rests_until_s.items() if at_s > began_s}
        shards, errors = list[Progress](), dict[bytes, str]()
        try:
            shards = await self._progress(spaces) if spaces else []
        except TallyringError as error:  # the timer still notes the deadlines, for the alarm
            errors = dict.fromkeys(spaces, words_of(error))
        for space in sorted(spaces, key=lambda space: space not in self._approving):
            if self._is_resting(space):
                continue
            started_s = time.monotonic()
            try:
                await self._timer.advance(space, shards)
            except TallyringError as error:
                errors[space] = words_of(error)
            if (took_s := time.monotonic() - started_s) > WAIT_S:
                self._rests_until_s[space] = time.monotonic() + rest_after(took_s, REST_MAX_S)
        self._turn_ended.set()
        self._turn_ended = asyncio.Event()
        for space in spaces:
            self.errors.pop(space, None)
        self.errors |= errors
        return max(self._host.interval_s, rest_after(time.monotonic() - began_s))


def _approve_command(space: bytes) -> str:
    """The command that releases a window, even if its board has been reset."""
    decoded = decode_space(space)
    assert decoded is not None
    return f"tallyring approve {decoded.board} {decoded.window} --generation {decoded.generation}"
