"""Streams profiles to the batch route."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterable, Mapping
from datetime import datetime
from itertools import islice
from typing import Any

from tallyring.answers import Imported, Profile
from tallyring.entry import unix_ms
from tallyring.errors import Unavailable, refusal
from tallyring.transport import Query

BATCH_PROFILES = 250  # stays below the limit on a request's `data`

Profiles = Mapping[str, Profile | str] | Iterable[tuple[str, Profile | str]]
"""By member, a profile or only its name."""


def profile_time(at: datetime | int | None) -> int | None:
    """The `at` of a profile write. Without one, the agent orders the write."""
    return None if at is None else unix_ms(at)


async def send_profiles(
    post: Callable[[object, Query], Awaitable[Any]], profiles: Profiles, at: datetime | int | None
) -> Imported:
    """Send all profiles and add up the responses."""
    pairs = iter(profiles.items() if isinstance(profiles, Mapping) else profiles)
    summary, sent, at_ms = Imported(), 0, profile_time(at)
    while batch := list(islice(pairs, BATCH_PROFILES)):
        rows = [
            {"member": member, "name": each.name, "data": each.data, "at": at_ms}
            if isinstance(each, Profile)
            else {"member": member, "name": each, "at": at_ms}
            for member, each in batch
        ]
        response = await post({"profiles": rows}, {"partial": "true"})
        summary.imported += response["changed"]
        summary.unchanged += response["unchanged"]
        summary.superseded += response["superseded"]
        for problem in response["refused"]:
            error = refusal(problem)
            if isinstance(error, Unavailable):
                error.definite = False  # other profiles were stored
                raise error
            summary.refused[sent + problem["index"]] = error
        sent += len(batch)
    return summary
