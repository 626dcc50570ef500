"""The query by which a write requests its members' new ranks."""

from __future__ import annotations

from time import monotonic

from tallyring._http.transport import Query

# An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With less time left
# than this, a stored write could time out.
PATIENT_S = 1.0


def rank_query(rank: bool | str, deadline: float) -> Query:
    """The query parameters of a write with this `rank` argument."""
    if not rank:
        return {}
    left_s = max(0, deadline - monotonic())
    return {
        "rank": "true",
        "window": rank if isinstance(rank, str) else None,
        "rank_wait_ms": int(left_s * 1000 / 2) if left_s < PATIENT_S else None,
    }
