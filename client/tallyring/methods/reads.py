"""Reads of current ranks, counters, likes and stored results."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing
from typing import Any

from tallyring._batching.batched_ranks import is_mergeable
from tallyring._batching.page_rows import split_page
from tallyring._http.transport import path_of
from tallyring.answers import (
    Among,
    GroupSize,
    LiveUrl,
    MemberRanks,
    Page,
    Rank,
    ScoreRank,
    StoredResult,
    Written,
    answer,
)
from tallyring.arguments import to_id, with_ids
from tallyring.batch_reads import READS_PATH, ReadRequest, ReadResult, result_of
from tallyring.entry import Score, json_score
from tallyring.errors import invalid
from tallyring.ids import Id
from tallyring.methods.base import PAGE, BaseClient, flag, given


class ReadMethods(BaseClient):
    """Reads that accept a write's result as `after`."""

    async def rank(  # noqa: PLR0913 -- keyword-only options
        self,
        board: str,
        member: Id,
        *,
        window: str | None = None,
        around: int = 0,
        group: str | None = None,
        previous: bool = False,
        exact: bool | None = None,
        details: bool = True,
        profiles: bool = False,
        compare: str | None = None,
        after: Written | str | None = None,
    ) -> Rank:
        """A member's rank, with `around` neighbors on each side.

        Args:
            previous: add its rank in the previous window.
            exact: False allows an estimate far down a sharded board, and True forbids one. By
                default, the agent estimates only if `api.ranks` is "estimated", or during overload.
            details: False is faster: it omits `data` and rounds `reached_at` to the tie resolution.

        Raises:
            NotRanked: it is not in this window. `document["previous"]` has the previous rank.
        """
        query = {
            **_rows_query(window, profiles, compare),
            "neighbors": around,
            "group": group,
            "previous": flag(previous),
            "exact": None if exact is None else str(exact).lower(),
            "details": None if details else "false",
        }
        member = to_id("member", member)
        if self._merges_reads and after is None and compare is None and details:
            read = given(
                board=board,
                member=member,
                window=window,
                neighbors=around,
                group=group,
                exact=exact,
                previous=True if previous else None,
                profiles=True if profiles else None,
            )
            if is_mergeable(read):
                self._started()
                return answer(Rank, await self._ranks.read(read, query))
        path = path_of("boards", board, "entries", member)
        return answer(Rank, await self._read(after, "GET", path, query))

    async def member_ranks(
        self,
        member: Id,
        *,
        prefix: str | None = None,
        window: str | None = None,
        limit: int = 100,
        cursor: str | None = None,
        exact: bool | None = None,
        after: Written | str | None = None,
    ) -> MemberRanks:
        """A member's scores and ranks on up to 100 boards whose names start with `prefix`.

        For the following page, pass the result's `next` as `cursor`. `exact` is as in `rank`.
        Of a family's boards, it lists only those that rank the member, and a page may be short.
        """
        query = {"prefix": prefix, "window": window, "limit": limit, "cursor": cursor}
        query["exact"] = None if exact is None else str(exact).lower()
        page = await self._read(after, "GET", path_of("ranks", to_id("member", member)), query)
        for entry in filter(None, (row["entry"] for row in page["boards"])):
            entry["includes_after"] = page["includes_after"]
        return answer(MemberRanks, page)

    async def rank_of_score(
        self,
        board: str,
        score: Score,
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> ScoreRank:
        """The rank that a score would have, without writing it."""
        text = json_score(score)
        if isinstance(text, dict):
            text = ",".join(f"{name}={value}" for name, value in text.items())
        path, query = path_of("boards", board, "rank"), {"window": window, "score": str(text)}
        return answer(ScoreRank, await self._read(after, "GET", path, query))

    async def top(  # noqa: PLR0913 -- keyword-only options
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 10,
        offset: int = 0,
        group: str | None = None,
        group_of: Id | None = None,
        profiles: bool = False,
        compare: str | None = None,
        after: Written | str | None = None,
        max_age_s: float = 0.0,
    ) -> Page:
        """Return the best `limit` members, skipping the first `offset`.

        Args:
            group_of: select this member's group. `group` is then the name of a grouping.
            max_age_s: reuse the same page if this client requested it at most this many seconds
                ago. New scores and bans then appear that much later. A call with `after` always
                sends a request.
        """
        if not (type(max_age_s) in (int, float) and max_age_s >= 0):
            raise invalid("max_age_s", "a number of seconds, 0 or more", max_age_s)
        query = _rows_query(window, profiles, compare, limit=limit, offset=offset, group=group)
        query["group_of"] = None if group_of is None else to_id("group_of", group_of)
        path = path_of("boards", board, "entries")
        if after is not None:
            return answer(Page, await self._read(after, "GET", path, query))
        self._started()

        async def fetch(used_s: float) -> Any:
            call = self._transport.call(self._timeout_s - used_s, ranks=True)
            return await self._transport.answer(call, "GET", path, None, query, decode=split_page)

        key = repr((path, *query.values()))
        return await self._pages.get(key, fetch, max_age_s, may_share=self._merges_reads)

    async def pages(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = PAGE,
        group: str | None = None,
        profiles: bool = False,
        compare: str | None = None,
    ) -> AsyncGenerator[Page]:
        """Yield all pages, best first. A member whose score does not change appears once."""
        page = await self.top(
            board, window=window, limit=limit, group=group, profiles=profiles, compare=compare
        )
        yield page
        if page.compared is not None:  # `previous:day` changes its meaning at midnight
            compare = page.compared.window or compare
        while page.next is not None:
            query = _rows_query(page.window, profiles, compare, limit=limit, group=group)
            query["cursor"] = page.next
            path = path_of("boards", board, "entries")
            page = answer(Page, await self._read(None, "GET", path, query))
            yield page

    async def live(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 10,
        group: str | None = None,
        profiles: bool = False,
        compare: str | None = None,
        after: Written | str | None = None,
    ) -> AsyncGenerator[Page]:
        """Yield the top page now and on every change, failing over between regions."""
        self._started()
        query = _rows_query(window, profiles, compare, limit=limit, group=group)
        path = path_of("boards", board, "live")
        stream = self._transport.stream(path, query, after, self._after_s)
        async with aclosing(stream) as documents:
            async for document, includes in documents:
                yield answer(Page, {**document, "includes_after": includes})

    async def live_url(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 10,
        group: str | None = None,
        profiles: bool = False,
        compare: str | None = None,
    ) -> LiveUrl:
        """A short-lived URL of the `live` stream that a browser can open without a token."""
        query = _rows_query(window, profiles, compare, limit=limit, group=group)
        path = path_of("boards", board, "live")
        return answer(LiveUrl, await self._request_with_region("POST", path, None, query))

    async def groups(
        self,
        board: str,
        grouping: str,
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> AsyncGenerator[GroupSize]:
        """Yield the groups of a grouping with their sizes, in the order of their values."""
        path = path_of("boards", board, "groups", grouping)
        async for group in self._items_by_cursor(path, "groups", window, after, ranks=True):
            yield answer(GroupSize, group)

    async def among(
        self,
        board: str,
        members: Iterable[Id],
        *,
        window: str | None = None,
        profiles: bool = False,
        compare: str | None = None,
        after: Written | str | None = None,
    ) -> Among:
        """Rank up to 5,000 members among themselves, such as friends or a clan."""
        path, body = path_of("boards", board, "among"), with_ids({"members": list(members)})
        query = _rows_query(window, profiles, compare)
        return answer(Among, await self._read(after, "POST", path, query, body))

    async def read(
        self,
        reads: Iterable[ReadRequest],
        *,
        profiles: bool = False,
        after: Written | str | None = None,
    ) -> list[ReadResult]:
        """Send up to 100 reads in one request. A read that fails is returned as its error."""
        query, body = {"profiles": flag(profiles)}, {"reads": [*map(with_ids, reads)]}
        batch = await self._read(after, "POST", READS_PATH, query, body)
        return [result_of(each, includes_after=batch["includes_after"]) for each in batch["reads"]]

    async def counter(self, name: Id, *, after: Written | str | None = None) -> int:
        """A counter's value; 0 if it was never written."""
        answered = await self._read(
            after, "GET", path_of("counters", to_id("name", name)), {}, ranks=False
        )
        return int(answered["value"])

    async def likes(
        self,
        board: str,
        member: Id,
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> AsyncGenerator[str]:
        """Yield the actors who like a member, in name order. `rank(...).score` counts them."""
        path = path_of("boards", board, "actors", to_id("member", member))
        async for actor in self._items_by_cursor(path, "actors", window, after):
            yield actor

    async def is_liked(
        self,
        board: str,
        member: Id,
        actor: Id,
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> bool:
        """Whether an actor likes a member."""
        path = path_of("boards", board, "actors", to_id("member", member), to_id("actor", actor))
        answered = await self._read(after, "GET", path, {"window": window}, ranks=False)
        return bool(answered["present"])

    async def results(
        self,
        board: str,
        member: Id,
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> AsyncGenerator[StoredResult]:
        """Yield a member's results on a board with `results="keep"`, in key order."""
        path = path_of("boards", board, "results", to_id("member", member))
        async for result in self._items_by_cursor(path, "results", window, after):
            yield answer(StoredResult, result)


def _rows_query(
    window: str | None, profiles: bool, compare: str | None, **others: str | int | None
) -> dict[str, str | int | None]:
    """The query of a read that returns ranked rows."""
    return {"window": window, "profiles": flag(profiles), "compare": compare, **others}
