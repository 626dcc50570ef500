"""Reads and revisions of certified final standings."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Sequence
from contextlib import aclosing
from inspect import isawaitable
from typing import Any

from tallyring._http.transport import path_of
from tallyring.answers import answer
from tallyring.arguments import to_id
from tallyring.consumer import Row, Steps, Store, StoreCall, consume
from tallyring.finals import (
    Final,
    FinalPage,
    FinalRank,
    FinalResult,
    Finals,
    LateChanges,
    Review,
    Revision,
    final_page,
)
from tallyring.ids import Id
from tallyring.methods.base import PAGE, BaseClient, flag


class FinalMethods(BaseClient):
    """Certified results, and the feed that announces them."""

    async def final_rank(
        self,
        board: str,
        window: str,
        member: Id,
        *,
        group: str | None = None,
        version: int | None = None,
        generation: int | None = None,
        profiles: bool = False,
    ) -> FinalRank:
        """A member's certified rank, score and band. Raises NotCertified or NotRanked."""
        query = {"group": group, "version": version, "generation": generation}
        query["profiles"] = flag(profiles)
        path = "boards", board, "windows", window, "final", to_id("member", member)
        return answer(FinalRank, await self._get(query, *path))

    async def final_top(  # noqa: PLR0913 -- one per query parameter
        self,
        board: str,
        window: str,
        *,
        group: str | None = None,
        limit: int = 10,
        offset: int = 0,
        version: int | None = None,
        generation: int | None = None,
        profiles: bool = False,
        merges: bool = False,
    ) -> FinalPage:
        """A page of certified standings, overall or of a `group` such as `country:DE`.

        Args:
            merges: set each row's `merged`. This is slower, and meant for a review of the winners.
        """
        query = {"group": group, "version": version, "generation": generation}
        query |= {"limit": limit, "offset": offset, "profiles": flag(profiles)}
        query |= {"merges": flag(merges)}
        return final_page(await self._get(query, "boards", board, "windows", window, "final"))

    async def finals(
        self, cursor: str | None = None, *, board: str | None = None, limit: int = 100
    ) -> Finals:
        """The certified and revised standings after a cursor. Deduplicate them by `id`."""
        query = {"cursor": cursor, "board": board, "limit": limit}
        return answer(Finals, await self._get(query, "finals"))

    async def final_pages(self, final: Final, *, limit: int = PAGE) -> AsyncGenerator[FinalPage]:
        """Yield all pages of one certified version.

        To read by board and window instead, call `final_top` with increasing offsets.

        Args:
            final: an item of the feed that `finals` returns.

        Raises:
            FinalChanged: the responding region has different rows for this version.
        """
        async for document in self._final_documents(final, limit):
            yield final.checked(final_page(document))

    async def _final_documents(self, final: Final, limit: int) -> AsyncGenerator[Any]:
        query = {"version": final.version, "generation": final.generation, "limit": limit}
        for offset in range(0, final.members, limit):
            path = "boards", final.board, "windows", final.window, "final"
            yield await self._get({**query, "offset": offset}, *path)

    async def final_results(
        self, store: Store, *, board: str | None = None, name: str = "tallyring"
    ) -> AsyncGenerator[FinalResult]:
        """Yield each member's certified result once, and again after each revision.

        The iteration stops at the end of the feed; call this again later for new results. It skips
        versions that were replaced or are in conflict, and the rows of erased members.

        A result counts as finished when you request the next one. If your job stops before that,
        its next run starts by repeating that result with the same `key`, even if its version has
        been replaced since. Run one consumer per `name` at a time.

        Args:
            store: keeps the cursor and the results so far: an object with `get` and `set`, such as
                a Redis client, or a mapping. It must be as durable as what you do with them.
            name: the prefix of its keys. Consumers with different names are independent.

        Raises:
            FinalDeleted: after the last result, if standings were deleted before this consumer
                finished them. `document["missed"]` lists them, and the next run continues.
        """
        async with aclosing(self._result_steps(board, name)) as steps:
            async for step in steps:
                if isinstance(step, StoreCall):
                    result = step.run(store)
                    step.result = await result if isawaitable(result) else result
                else:
                    yield step

    def _result_steps(self, board: str | None, name: str) -> Steps:
        async def rows_of(final: Final) -> AsyncGenerator[list[Row]]:
            async for document in self._final_documents(final, PAGE):
                final.checked(final_page({**document, "entries": []}))
                yield document["entries"]

        return consume(name, board, self.finals, rows_of)

    async def revise(
        self,
        board: str,
        window: str,
        *,
        reason: str = "",
        without: Sequence[str] = (),
        dry_run: bool = False,
        current_rules: bool = False,
        expect: str | None = None,
    ) -> Revision:
        """Start a new version of a window's final standings. It needs the admin scope.

        The new version includes the entries and the moderation that arrived after certification.

        Args:
            without: unreachable regions or agents that need not agree.
            dry_run: change nothing, and return whose result would change.
            current_rules: apply the board's present ties, bands and groupings.
            expect: a dry run's `changes.outcome`. Raises FinalChanged if the revision would now
                have a different outcome.
        """
        path = path_of("boards", board, "windows", window, "certify")
        body = {"revise": True, "reason": reason, "without": [*without]}
        body["current_rules"] = current_rules
        body |= {} if expect is None else {"expect": expect}
        query = {"dry_run": flag(dry_run)}
        while True:
            response = await self.request("POST", path, body, query, repeatable=dry_run)
            if not (changes := response.get("changes")) or changes["ready"]:
                return answer(Revision, response)
            query["comparison"] = changes["id"]

    async def reviews(self, *, board: str | None = None) -> list[Review]:
        """The certified windows that are held for review or need a revision."""
        response = await self._get({"board": board}, "finals", "review")
        return [answer(Review, each) for each in response["windows"]]

    async def approve(
        self,
        board: str,
        window: str,
        reviewed_hash: str,
        *,
        generation: int | None = None,
        as_is: bool = False,
    ) -> Review:
        """Release a held window to the feed. It needs the admin scope.

        `reviewed_hash` is the `hash` of the final standings that you reviewed. If the window has
        different standings by now, this raises FinalChanged. With `as_is`, the window is released
        even if it needs a revision or cannot be checked.
        """
        path = path_of("boards", board, "windows", window, "approve")
        body = {"hash": reviewed_hash, **({"as_is": True} if as_is else {})}
        query = {"generation": generation}
        return answer(Review, await self.request("POST", path, body, query, repeatable=True))

    async def late_changes(
        self,
        board: str,
        window: str,
        *,
        limit: int = 100,
        offset: int = 0,
        generation: int | None = None,
    ) -> LateChanges:
        """The members whose score changed after certification, and those who are banned now."""
        query = {"limit": limit, "offset": offset, "generation": generation}
        path = "boards", board, "windows", window, "late"
        return answer(LateChanges, await self._get(query, *path))
