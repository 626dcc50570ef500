"""Reads and writes of the tiers of leagues."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice

from tallyring.answers import Imported, Written, answer
from tallyring.importing import add_refused
from tallyring.leagues import MemberTier, TierWritten
from tallyring.methods.base import BaseClient
from tallyring.transport import path_of

BATCH_TIERS = 1_000


class LeagueMethods(BaseClient):
    """Members' tiers. `league` is the name of a grouping with `tiers`."""

    async def tier(
        self, board: str, league: str, member: str, *, after: Written | str | None = None
    ) -> MemberTier:
        """A member's tier, whether or not it has played in the current window."""
        path = path_of("boards", board, "groups", league, "tiers", member)
        return answer(MemberTier, await self._read(after, "GET", path, {}, ranks=False))

    async def set_tier(self, board: str, league: str, member: str, tier: str) -> TierWritten:
        """Set a member's tier, and move its seat in the current window. Requires `admin`."""
        path = path_of("boards", board, "groups", league, "tiers", member)
        return answer(TierWritten, await self._request_with_region("PUT", path, {"tier": tier}, {}))

    async def import_tiers(
        self, board: str, league: str, tiers: Mapping[str, str] | Iterable[tuple[str, str]]
    ) -> Imported:
        """Set any number of tiers by member, in batches. Requires `admin`.

        An unknown tier raises Malformed and ends the import, which can be repeated.
        """
        pairs = iter(tiers.items() if isinstance(tiers, Mapping) else tiers)
        path, summary, sent = path_of("boards", board, "groups", league, "tiers"), Imported(), 0
        while batch := list(islice(pairs, BATCH_TIERS)):
            rows = [{"member": member, "tier": tier} for member, tier in batch]
            response = await self.request("POST", path, {"tiers": rows})
            summary.imported += response["changed"]
            summary.unchanged += response["unchanged"]
            add_refused(summary, response["refused"], sent)
            sent += len(batch)
        return summary
