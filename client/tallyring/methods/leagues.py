"""Reads and writes of the tiers of leagues."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import islice

from tallyring._http.transport import path_of
from tallyring.answers import Imported, Written, answer
from tallyring.arguments import to_id
from tallyring.ids import AnyId, Id
from tallyring.importing import add_refused
from tallyring.leagues import MemberTier, TierWritten
from tallyring.methods.base import BaseClient

BATCH_TIERS = 1_000


class LeagueMethods(BaseClient):
    """Members' tiers. `league` is the name of a grouping with `tiers`."""

    async def tier(
        self, board: str, league: str, member: Id, *, after: Written | str | None = None
    ) -> MemberTier:
        """A member's tier, whether or not it has played in the current window."""
        path = path_of("boards", board, "groups", league, "tiers", to_id("member", member))
        return answer(MemberTier, await self._read(after, "GET", path, {}, ranks=False))

    async def set_tier(self, board: str, league: str, member: Id, tier: Id) -> TierWritten:
        """Set a member's tier, and move its seat in the current window. Requires `admin`."""
        path = path_of("boards", board, "groups", league, "tiers", to_id("member", member))
        body = {"tier": to_id("tier", tier)}
        return answer(TierWritten, await self._request_with_region("PUT", path, body, {}))

    async def import_tiers(
        self, board: str, league: str, tiers: Mapping[AnyId, Id] | Iterable[tuple[Id, Id]]
    ) -> Imported:
        """Set any number of tiers by member, in batches. Requires `admin`.

        An unknown tier raises Malformed and ends the import, which can be repeated.
        """
        pairs = iter(tiers.items() if isinstance(tiers, Mapping) else tiers)
        path, summary, sent = path_of("boards", board, "groups", league, "tiers"), Imported(), 0
        while batch := list(islice(pairs, BATCH_TIERS)):
            rows = [
                {"member": to_id("member", member), "tier": to_id("tier", tier)}
                for member, tier in batch
            ]
            response = await self.request("POST", path, {"tiers": rows})
            summary.imported += response["changed"]
            summary.unchanged += response["unchanged"]
            add_refused(summary, response["refused"], sent)
            sent += len(batch)
        return summary
