"""Writes of entries: immediate, queued and tallied."""

from __future__ import annotations

from collections.abc import Mapping
from datetime import datetime
from math import inf
from typing import Any

from tallyring._batching.sender import Ack, PendingWrite
from tallyring._batching.write_ranks import rank_query, ranking_of
from tallyring._http.transport import Query, path_of, sought
from tallyring.answers import RankedWritten, Written, answer
from tallyring.arguments import entry_error, to_id
from tallyring.entry import COUNTERS, Entry, Score, apply_clock, unix_ms
from tallyring.errors import Malformed, RateLimited, TallyringError, Unavailable, Unreachable
from tallyring.ids import Id
from tallyring.methods.base import BaseClient, given
from tallyring.tally import Tally

OUTBOX_AFTER_S = 1.0  # how long a write waits for a region to recover before it is queued


class WriteMethods(BaseClient):
    """Scores, likes and counters."""

    async def add(  # noqa: PLR0913 -- keyword-only options
        self,
        board: str,
        member: Id,
        amount: Score = 1,
        *,
        groups: Mapping[str, Id | None] | None = None,
        at: datetime | int | None = None,
        key: Id | None = None,
        ack: Ack = "local",
        rank: bool | str = False,
        around: int = 0,
        profiles: bool = False,
    ) -> Written:
        """Add to a member's score on a `sum`, `mean` or `trend` board. `rank` is as in `write`."""
        entry = Entry(board, member, add=amount, groups=groups, **given(at=at, key=key))
        return await self.write(entry, ack=ack, rank=rank, around=around, profiles=profiles)

    async def score(  # noqa: PLR0913 -- keyword-only options
        self,
        board: str,
        member: Id,
        score: Score,
        *,
        data: Any = None,
        groups: Mapping[str, Id | None] | None = None,
        at: datetime | int | None = None,
        key: Id | None = None,
        ack: Ack = "local",
        rank: bool | str = False,
        around: int = 0,
        profiles: bool = False,
    ) -> Written:
        """Report a member's result on a `best` or `latest` board. `rank` is as in `write`."""
        entry = Entry(board, member, score=score, data=data, groups=groups, **given(at=at, key=key))
        return await self.write(entry, ack=ack, rank=rank, around=around, profiles=profiles)

    async def set_groups(
        self,
        board: str,
        member: Id,
        groups: Mapping[str, Id | None],
        *,
        at: datetime | int | None = None,
        ack: Ack = "local",
    ) -> Written:
        """Set a member's groups without giving it a score."""
        return await self.write(Entry(board, member, groups=groups, **given(at=at)), ack=ack)

    async def like(  # noqa: PLR0913 -- keyword-only options
        self,
        board: str,
        member: Id,
        actor: Id,
        *,
        at: datetime | int | None = None,
        ack: Ack = "local",
        after: Written | str | None = None,
        rank: bool | str = False,
        around: int = 0,
        profiles: bool = False,
    ) -> Written:
        """Record a like on a `distinct` board, or a visit on a `unique` board.

        Pass the result of the actor's previous `unlike` as `after`; see that method.
        `rank`, `around` and `profiles` are as in `write`.
        """
        entry = Entry(board, member, actor=to_id("actor", actor), **given(at=at))
        return await self._write_after(entry, after, ack, rank, around, profiles)

    async def unlike(  # noqa: PLR0913 -- keyword-only options
        self,
        board: str,
        member: Id,
        actor: Id,
        *,
        at: datetime | int | None = None,
        ack: Ack = "local",
        after: Written | str | None = None,
        rank: bool | str = False,
        around: int = 0,
        profiles: bool = False,
    ) -> Written:
        """Remove a like.

        Args:
            after: the result or position of that like, which may be from another region. The write
                then waits for it and is never queued. It raises TooStale if no region has the like.
            rank, around, profiles: as in `write`.
        """
        entry = Entry(board, member, actor=to_id("actor", actor), present=False, **given(at=at))
        return await self._write_after(entry, after, ack, rank, around, profiles)

    async def _write_after(
        self,
        entry: Entry,
        after: Written | str | None,
        ack: Ack,
        rank: bool | str,
        around: int,
        profiles: bool,
    ) -> Written:
        position, region = sought(after)
        if not position:  # if it was queued, the outbox keeps the order
            return await self.write(entry, ack=ack, rank=rank, around=around, profiles=profiles)
        self._started()
        ranking = _checked_ranking((entry,), rank, around, profiles)
        apply_clock(entry, self._clock)
        path = path_of(
            "boards",
            entry.board,
            "actors",
            to_id("member", entry.member),
            to_id("actor", entry.actor),
        )
        query: Query = {"at": unix_ms(entry.at), "ack": ack, "after": position}
        method = "DELETE" if entry.present is False else "PUT"
        call = self._transport.call(
            self._timeout_s, writes=True, first=region, retry_rate_limited=self._retry_rate_limited
        )
        query = {**query, **rank_query(ranking, call.deadline)}
        response = await self._transport.answer(call, method, path, None, query)
        kind = RankedWritten if "rank" in response else Written
        return answer(kind, {**response, "region": call.region.name})

    async def count(
        self,
        counter: Id,
        amount: int = 1,
        *,
        at: datetime | int | None = None,
        key: Id | None = None,
        ack: Ack = "local",
        rank: bool | str = False,
        around: int = 0,
        profiles: bool = False,
    ) -> Written:
        """Add to a counter. `rank` is as in `write`, and compares it with all other counters."""
        name = to_id("counter", counter)
        return await self.add(
            COUNTERS,
            name,
            amount,
            at=at,
            key=key,
            ack=ack,
            rank=rank,
            around=around,
            profiles=profiles,
        )

    async def write(
        self,
        entry: Entry,
        *more: Entry,
        ack: Ack = "local",
        rank: bool | str = False,
        around: int = 0,
        profiles: bool = False,
    ) -> Written:
        """Write entries to any boards in one request. Iterate over the result for each outcome.

        One member's entries are accepted or rejected together, unless they are queued. The other
        members' entries count even if this raises Refused. Retry a failed write with
        `write(*error.entries)`, which omits the entries that were accepted.
        If the outbox holds a like or unlike for the same member and actor, a new like or unlike is
        queued behind it, to keep their order.

        Args:
            ack: "replicated" returns only when two regions have the entries, and never queues them.
            rank: True returns each member's new `rank` in its board's first window, for up to 100
                members. Pass a window's name or ID for another. The `rank` is None if the write
                was queued, the member is not ranked there, or ranks are unavailable. The write
                succeeds nevertheless.
            around: also return this many `neighbors` on each side of each member. Implies `rank`.
            profiles: add the `profile` of each member and neighbor. Implies `rank`.

        Raises:
            Refused: an entry was permanently rejected.
            UnknownWindow: none of the boards has the window that `rank` names. Nothing is written.
            NotReplicated: a region stored them, but no second region confirmed it in time.
            Unreachable, Unavailable: no region accepted them in time, and there is no outbox.
        """
        entries = entry, *more
        ranking = _checked_ranking(entries, rank, around, profiles)
        for each in entries:
            apply_clock(each, self._clock)
        write = PendingWrite(entries, ranking)
        try:
            await self._send_or_queue(write, ack)
        except TallyringError as error:
            error.entries = write.unaccepted
            error.definite = write.is_definite and error.definite
            raise
        return write.result()

    async def _send_or_queue(self, write: PendingWrite, ack: Ack) -> None:
        delivery = self._started()
        may_overtake = self._outbox is None or not await delivery.would_overtake(write.pending)
        if self._outbox is None or ack != "local":
            if not may_overtake:
                raise _behind_outbox()
            await self._sender.send(write, inf, ack)
            return
        if may_overtake:
            try:
                await self._sender.send(write, OUTBOX_AFTER_S, ack)
            except (Unreachable, Unavailable) as error:
                if isinstance(error, RateLimited) and not self._retry_rate_limited:
                    raise
        if write.pending:
            await self.send_later(*write.pending)

    async def send_later(self, *entries: Entry) -> None:
        """Queue entries in the outbox. They are sent in batches in the background.

        Raises:
            OutboxFull, TallyringError: none of the entries was queued.
        """
        _require_entries(*entries)
        await self._started().put(entries)

    @property
    def tally(self) -> Tally:
        """Aggregates frequent increments in memory and sends them once per second."""
        delivery = self._started()
        delivery.start()
        return delivery.tally


def _require_entries(*entries: Any) -> None:
    for entry in entries:
        if not isinstance(entry, Entry):
            kind = type(entry).__name__
            hint = "for several: write(*entries) or send_later(*entries)"
            raise TypeError(f"an Entry is needed, not a {kind}; {hint}")
        if error := entry_error(entry):
            error.entries = entries
            raise error


def _checked_ranking(
    entries: tuple[Entry, ...], rank: bool | str, around: int, profiles: bool
) -> Query | None:
    """Validate a write, and return the query of its ranks."""
    _require_entries(*entries)
    try:
        return ranking_of(rank, around, profiles)
    except Malformed as error:
        error.entries = entries
        raise


def _behind_outbox() -> Unreachable:
    detail = "a replicated like or unlike cannot overtake queued entries; call flush() first"
    return Unreachable(detail, definite=True)
