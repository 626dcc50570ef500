"""Investigation of suspicious scores, bans and erasures."""

from __future__ import annotations

from collections.abc import AsyncGenerator
from datetime import datetime

from tallyring._http.transport import path_of
from tallyring.answers import Written, answer
from tallyring.arguments import to_id
from tallyring.entry import unix_ms
from tallyring.errors import Refused
from tallyring.ids import Id
from tallyring.methods.base import BaseClient, flag, given
from tallyring.moderation import (
    Ban,
    BanWritten,
    Disqualified,
    Erasure,
    Explanation,
    Jumps,
    ListedDisqualification,
    Outliers,
)


class ModerationMethods(BaseClient):
    """Bans, disqualifications and erasures need `admin`. They are retried, but never queued."""

    async def explain(
        self,
        board: str,
        member: Id,
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> Explanation:
        """What a member's score consists of, or why it is not ranked."""
        path, query = path_of("explain", board, to_id("member", member)), {"window": window}
        return answer(Explanation, await self._read(after, "GET", path, query, ranks=False))

    async def outliers(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 100,
        offset: int = 0,
        profiles: bool = False,
        after: Written | str | None = None,
    ) -> Outliers:
        """A page of the scores that are far better than the rest, best first."""
        path = path_of("boards", board, "outliers")
        query = {"window": window, "limit": limit, "offset": offset, "profiles": flag(profiles)}
        return answer(Outliers, await self._read(after, "GET", path, query))

    async def jumps(
        self,
        board: str,
        *,
        window: str | None = None,
        history: int | None = None,
        percent: int | None = None,
        limit: int = 100,
        offset: int = 0,
        profiles: bool = False,
        after: Written | str | None = None,
    ) -> Jumps:
        """A page of the top 1,000 members that far exceed their own certified scores, or are new.

        Args:
            history: the number of earlier windows; by default 8.
            percent: the least improvement to flag; by default 200, or 25 if lower is better.
        """
        path = path_of("boards", board, "jumps")
        query = {"window": window, "history": history, "percent": percent}
        query |= {"limit": limit, "offset": offset, "profiles": flag(profiles)}
        return answer(Jumps, await self._read(after, "GET", path, query))

    async def ban(
        self,
        member: Id,
        *,
        board: str | None = None,
        reason: str | None = None,
        until: datetime | int | None = None,
    ) -> BanWritten:
        """Hide a member on one board, or by default on all. Its scores are kept."""
        body = given(reason=reason, until=None if until is None else unix_ms(until))
        path = _ban_path(member, board)
        return answer(BanWritten, await self._request_with_region("PUT", path, body, {}))

    async def unban(
        self, member: Id, *, board: str | None = None, reason: str | None = None
    ) -> BanWritten:
        """Lift a member's ban on one board, or by default its global ban."""
        path, query = _ban_path(member, board), {"reason": reason}
        return answer(BanWritten, await self._request_with_region("DELETE", path, None, query))

    async def ban_status(self, member: Id, *, board: str | None = None) -> Ban:
        """A member's ban on one board, or by default its global ban."""
        return answer(Ban, await self.request("GET", _ban_path(member, board)))

    async def disqualify(
        self, board: str, window: str, member: Id, *, reason: str | None = None
    ) -> Disqualified:
        """Remove a member from one window, open or closed.

        If the window is already certified, call `revise` afterwards to change its final standings.
        """
        path = path_of(
            "boards", board, "windows", window, "disqualifications", to_id("member", member)
        )
        body = given(reason=reason)
        return answer(Disqualified, await self._request_with_region("PUT", path, body, {}))

    async def reinstate(
        self, board: str, window: str, member: Id, *, reason: str | None = None
    ) -> Disqualified:
        """Undo a disqualification, or admit a member whose ban has expired to the next revision."""
        path = path_of(
            "boards", board, "windows", window, "disqualifications", to_id("member", member)
        )
        query = {"reason": reason}
        return answer(Disqualified, await self._request_with_region("DELETE", path, None, query))

    async def disqualifications(
        self,
        *,
        member: Id | None = None,
        board: str | None = None,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> AsyncGenerator[ListedDisqualification]:
        """Yield all disqualifications, or those of a member, a board or one of its windows."""
        async for row in self._items_by_cursor(
            "/v1/disqualifications", "disqualifications", window, after, member=member, board=board
        ):
            yield answer(ListedDisqualification, row)

    async def erase(self, member: Id) -> Erasure:
        """Erase a member in every region, and permanently block its name."""
        return answer(
            Erasure, await self.request("DELETE", path_of("members", to_id("member", member)))
        )

    async def erasure(self, member: Id) -> Erasure | None:
        """The progress of an erasure; None if the responding region knows of none."""
        try:
            return answer(Erasure, await self._get({}, "members", to_id("member", member)))
        except Refused as error:
            if error.code != "not_erased":
                raise
            return None


def _ban_path(member: Id, board: str | None) -> str:
    member = to_id("member", member)
    return path_of("bans", member) if board is None else path_of("boards", board, "bans", member)
