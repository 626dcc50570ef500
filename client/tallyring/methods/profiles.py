"""Reads and writes of profiles."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable, Mapping
from datetime import datetime
from itertools import islice
from typing import Any

from tallyring._http.transport import Query, path_of
from tallyring.answers import Imported, Profile, ProfileWritten, Written, answer
from tallyring.arguments import to_id, with_ids
from tallyring.entry import unix_ms
from tallyring.errors import Refused
from tallyring.ids import AnyId, Id
from tallyring.importing import add_refused
from tallyring.methods.base import BaseClient

BATCH_PROFILES = 250  # stays below the limit on a request's `data`

Profiles = Mapping[AnyId, Profile | str] | Iterable[tuple[Id, Profile | str]]
"""By member, a profile or only its name."""


class ProfileMethods(BaseClient):
    """Display names and data, shared by all boards."""

    async def set_profile(
        self, member: Id, name: str, data: Any = None, *, at: datetime | int | None = None
    ) -> ProfileWritten:
        """Replace a member's profile. The later write wins; it is never queued in the outbox."""
        body = {"name": name, "data": data, "at": _profile_time(at)}
        return await self._write_profile("PUT", member, body, {})

    async def set_profiles(
        self, profiles: Profiles[AnyId], *, at: datetime | int | None = None
    ) -> Imported:
        """Set any number of profiles, in batches. Rejected ones are returned in `refused`."""
        pairs = iter(profiles.items() if isinstance(profiles, Mapping) else profiles)
        summary, sent, at_ms = Imported(), 0, _profile_time(at)
        while batch := list(islice(pairs, BATCH_PROFILES)):
            rows = [
                {"member": member, "name": each.name, "data": each.data, "at": at_ms}
                if isinstance(each, Profile)
                else {"member": member, "name": each, "at": at_ms}
                for member, each in batch
            ]
            body, query = {"profiles": [*map(with_ids, rows)]}, {"partial": "true"}
            response = await self.request("POST", "/v1/profiles", body, query)
            summary.imported += response["changed"]
            summary.unchanged += response["unchanged"]
            summary.superseded += response["superseded"]
            add_refused(summary, response["refused"], sent)
            sent += len(batch)
        return summary

    async def delete_profile(
        self, member: Id, *, at: datetime | int | None = None
    ) -> ProfileWritten:
        """Delete a member's profile and keep its scores."""
        return await self._write_profile("DELETE", member, None, {"at": _profile_time(at)})

    async def profile(self, member: Id, *, after: Written | str | None = None) -> Profile | None:
        """A member's profile; None if it has none."""
        try:
            document = await self._read(
                after, "GET", path_of("profiles", to_id("member", member)), {}, ranks=False
            )
        except Refused as error:
            if error.code != "unknown_profile":
                raise
            return None
        return answer(Profile, document)

    async def profiles(self) -> AsyncGenerator[tuple[str, Profile]]:
        """Yield every member that has a profile, with its profile."""
        async for row in self._items_by_cursor("/v1/profiles", "profiles"):
            yield row["member"], answer(Profile, row)

    async def _write_profile(
        self, method: str, member: Id, body: object, query: Query
    ) -> ProfileWritten:
        response = await self._request_with_region(
            method, path_of("profiles", to_id("member", member)), body, query
        )
        return answer(ProfileWritten, {**response, "superseded": ()})


def _profile_time(at: datetime | int | None) -> int | None:
    """The `at` of a profile write. Without one, the agent orders the write."""
    return None if at is None else unix_ms(at)
