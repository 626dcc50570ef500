"""The query by which a write requests its members' new ranks and neighbors."""

from __future__ import annotations

from time import monotonic

from tallyring._http.transport import Query
from tallyring.errors import invalid

AROUND_MAX = 100  # as in the HTTP API
# An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With less time left
# than this, a stored write could time out.
PATIENT_S = 1.0


def ranking_of(rank: object, around: object, profiles: object) -> Query | None:
    """Validate these arguments of a write, and return their query; None if it requests no rank."""
    if not isinstance(rank, bool | str) or rank == "":
        raise invalid("rank", "a boolean, or a window's name or ID", rank)
    if isinstance(around, bool) or not isinstance(around, int) or not 0 <= around <= AROUND_MAX:
        raise invalid("around", f"an integer from 0 to {AROUND_MAX}", around)
    if not isinstance(profiles, bool):
        raise invalid("profiles", "a boolean", profiles)
    if not (rank or around or profiles):
        return None
    return {
        "rank": "true",
        "window": rank if isinstance(rank, str) else None,
        "neighbors": around or None,
        "profiles": "true" if profiles else None,
    }


def rank_query(ranking: Query | None, deadline: float) -> Query:
    """The query parameters of one attempt of a write."""
    if ranking is None:
        return {}
    left_s = max(0, deadline - monotonic())
    return {**ranking, "rank_wait_ms": int(left_s * 1000 / 2) if left_s < PATIENT_S else None}
