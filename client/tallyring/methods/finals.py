"""Reads of certified final standings."""

from __future__ import annotations

from collections.abc import AsyncGenerator

from tallyring.answers import answer
from tallyring.finals import Final, FinalPage, FinalRank, Finals, LateChanges, final_page
from tallyring.methods.base import PAGE, BaseClient, flag


class FinalMethods(BaseClient):
    """Certified results, and the feed that announces them."""

    async def final_rank(
        self,
        board: str,
        window: str,
        member: str,
        *,
        group: str | None = None,
        version: int | None = None,
        generation: int | None = None,
        profiles: bool = False,
    ) -> FinalRank:
        """A member's certified rank, score and band; or NotCertified, or NotRanked."""
        query = {"group": group, "version": version, "generation": generation}
        query["profiles"] = flag(profiles)
        path = "boards", board, "windows", window, "final", member
        return answer(FinalRank, await self._get(query, *path))

    async def final_top(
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
    ) -> FinalPage:
        """A page of certified standings, overall or of a `group` such as `country:DE`."""
        query = {"group": group, "version": version, "generation": generation}
        query |= {"limit": limit, "offset": offset, "profiles": flag(profiles)}
        return final_page(await self._get(query, "boards", board, "windows", window, "final"))

    async def finals(
        self, cursor: str | None = None, *, board: str | None = None, limit: int = 100
    ) -> Finals:
        """The certified and revised standings after a cursor. Deduplicate them by `id`."""
        query = {"cursor": cursor, "board": board, "limit": limit}
        return answer(Finals, await self._get(query, "finals"))

    async def final_pages(self, final: Final, *, limit: int = PAGE) -> AsyncGenerator[FinalPage]:
        """Yield all pages of an item of the feed; FinalChanged if a region has other rows."""
        for offset in range(0, final.members, limit):
            page = await self.final_top(
                final.board,
                final.window,
                limit=limit,
                offset=offset,
                version=final.version,
                generation=final.generation,
            )
            yield final.checked(page)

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
