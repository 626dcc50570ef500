"""Requests and results of `POST /v1/ranks`, in which each read succeeds or fails independently."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from typing import Any, Required, TypeAlias, TypedDict

from tallyring.answers import Among, Page, Rank, answer
from tallyring.errors import NotRanked, Refused, Unavailable, UnknownBoard, UnknownWindow, refusal
from tallyring.finals import FinalRank
from tallyring.ids import Id

READS_PATH = "/v1/ranks"


class ReadRequest(TypedDict, total=False):
    """One read: the rank of `member`, the ranks among `members`, or the top `limit` members.

    With `final`, the certified result of `member`. With `group_of`, the top of its group.
    `exact` is as in `rank`.
    """

    board: Required[str]
    window: str | None
    member: Id
    neighbors: int
    previous: bool
    members: Sequence[Id]
    limit: int
    group: str | None
    group_of: Id
    profiles: bool
    final: bool
    compare: str | None
    exact: bool | None


ReadResult: TypeAlias = Page | Rank | Among | FinalRank | Refused


def result_of(document: Mapping[str, Any], *, includes_after: bool) -> ReadResult:
    """Decode the result of one read."""
    if "code" in document:
        error = refusal(document, document["status"])
        if includes_after or not isinstance(error, NotRanked | UnknownBoard | UnknownWindow):
            return error
        detail = f"the write of `after` has not arrived, and may change this: {error.detail}"
        return refusal({"code": "too_stale", "detail": detail, "definite": True}, 503)
    if "hash" in document:
        return answer(FinalRank, document)
    fields = {**document, "includes_after": includes_after}
    if "member" in document:
        return answer(Rank, fields)
    return answer(Among if "missing" in document else Page, fields)


def with_fallback(path: str, current: Any, stale: Any) -> Any:
    """A current response, in which the failed reads of a batch keep their stale results."""
    if path != READS_PATH or stale is None:
        return current
    pairs = zip(current["reads"], stale["reads"], strict=True)
    reads = [new if new.get("code") in (None, "not_ranked") else old for new, old in pairs]
    return {**current, "reads": reads}


def region_failure(path: str, response: Any) -> Unavailable | None:
    """The error of a batch in which every read failed temporarily: another region may serve it."""
    if path == READS_PATH and all(read.get("status", 0) >= 500 for read in response["reads"]):
        error = refusal(response["reads"][0], response["reads"][0]["status"])
        return error if isinstance(error, Unavailable) else None
    return None
