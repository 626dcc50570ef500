"""Errors: a type for each code of the API, and what another try can change.

TallyringError
|-- Unreachable      no region answered in time
|-- OutboxFull       nothing more can wait; the entries were not taken
`-- Refused          a region answered, and refused
    |-- NotRanked, UnknownBoard, KeyExpired ...     for good
    `-- Unavailable                                 for now, or there alone
        `-- Busy, RateLimited, TooStale ...
"""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import TYPE_CHECKING, Any, ClassVar

if TYPE_CHECKING:
    from tallyring.entry import Entry

# These blame the request or its credentials. After any other proxy status, try another region.
_FINAL_PROXY_STATUSES = frozenset({400, 401, 403, 407, 414, 431})


class TallyringError(Exception):
    """The root of this package's errors.

    entries: of a write that failed. Sent again as they are, they count once.
    definite: nothing was stored; else it may have been.
    """

    entries: tuple[Entry, ...] = ()
    definite = True


class OutboxFull(TallyringError):
    """Too many entries wait already: these were not taken."""


class Unreachable(TallyringError):
    """No region answered in time."""

    def __init__(self, text: str, *, definite: bool = False, timed_out: bool = False) -> None:
        super().__init__(text)
        self.definite = definite
        self.timed_out = timed_out


class Refused(TallyringError):
    """A region refused the request. Codes that have no type of their own are of this one.

    code: stable name of the reason, as docs/errors.md lists them; empty if no agent answered.
    detail, hint: what is wrong, and what to do next. Their words may change.
    retry_after_s: when to try again.
    document: the whole answer.
    """

    _types: ClassVar[dict[str, type[Refused]]] = {}

    def __init_subclass__(cls) -> None:
        """Register the type under its code: NotRanked is `not_ranked`."""
        cls._types[re.sub(r"(?<=.)([A-Z])", r"_\1", cls.__name__).lower()] = cls

    def __init__(self, document: Mapping[str, Any], status: int, retry_after_s: float) -> None:
        self.code = str(document.get("code", ""))
        self.detail = str(document.get("detail", ""))
        self.hint = str(document.get("hint", ""))
        self.definite = bool(document.get("definite", status < 500))
        self.status = status
        self.retry_after_s = retry_after_s
        self.document = document
        hint = f" ({self.hint})" if self.hint else ""
        super().__init__(f"{self.code or status}: {self.detail}{hint}")


class Unavailable(Refused):
    """Refused for now, or by this region alone: nothing is wrong with the request."""


def refusal(document: Mapping[str, Any], status: int = 0, retry_after_s: float = 1.0) -> Refused:
    """The error of a problem document, or of one refused entry of a batch."""
    others = Unavailable if status >= 500 else Refused
    kind = Refused._types.get(document.get("code", ""), others)
    return kind(document, status, retry_after_s)


def error_of(status: int, headers: Mapping[str, str], body: bytes) -> Refused | Unreachable:
    """The error of an answer that is no success."""
    try:
        document = json.loads(body)
    except ValueError:
        document = None
    retry_after = headers.get("Retry-After", "")
    retry_after_s = float(retry_after if retry_after.isdecimal() else 0) or 1.0
    # API gateways also return JSON with a `code`; only an agent adds `definite`.
    if isinstance(document, dict) and document.keys() >= {"code", "definite"}:
        return refusal(document, status, retry_after_s)
    text = body[:200].decode(errors="replace")
    if "Location" in headers:
        text = f"redirect to {headers['Location']}"
    detail = f"HTTP {status} from a server that is not an agent: {text}"
    if status >= 500:
        return Unreachable(detail)
    if status == 413:  # the proxy's limit is lower than the agent's, so smaller batches may pass
        return refusal({"code": "too_large", "detail": detail}, status)
    kind = Refused if status in _FINAL_PROXY_STATUSES else Unavailable
    return kind({"detail": detail}, status, retry_after_s)


class Malformed(Refused):
    """The request is not what the board or the API takes."""


class NoKeys(Refused):
    """The board takes no keys: one with the rule `trend`. The clients leave them out there."""


class Unauthorized(Refused):
    """No token, or one that the agent does not know."""


class Forbidden(Refused):
    """The token lacks the scope, or the board."""


class UnknownBoard(Refused):
    """Never defined, retired, or its definition has not arrived in this region yet."""


class UnknownWindow(Refused):
    """The board has no such window, or it is kept no longer."""


class NotRanked(Refused):
    """The member is not on the board, in this window. Often an ordinary answer."""


class BoardConflict(Refused):
    """The stored numbers depend on what was to be changed: the board has to be reset for it."""


class KeyConflict(Refused):
    """The key was counted for this member with other content. The first one stands."""


class KeyExpired(Refused):
    """Older than the board's `key_retention`: whether it was counted can't be told any more."""


class MemberErased(Refused):
    """The member, or the actor, was erased, and its name is closed for good."""


class TooLarge(Refused):
    """Over a limit on size or number."""


class OutOfRange(Refused):
    """A score, an amount or a time outside the board's range."""


class GrowOnly(Refused):
    """A negative amount on a board that only grows."""


class TieBudget(Refused):
    """The score range leaves no room for times. Narrow it, or choose other ties."""


class WindowClosed(Refused):
    """No window of the board takes entries of this time any more, or yet."""


class RateLimited(Unavailable):
    """Over the board's rate for one member."""


class Removed(Unavailable):
    """This agent was removed from the ring; others take the request."""


class Leaving(Unavailable):
    """This agent is leaving the ring; others take the request."""


class Fork(Unavailable):
    """This agent is a copy of another one; others take the request."""


class Internal(Unavailable):
    """A fault of the agent; its log says which."""


class Busy(Unavailable):
    """Too much waits there, its disk is full, or it is stopping."""


class NotCounted(Unavailable):
    """Nothing is wrong with this entry: another one of its batch was refused."""


class TooStale(Unavailable):
    """The region does not have the write yet that the read is to include."""


class Rebuilding(Unavailable):
    """The region's ranks are being filled."""


class RankStoreDown(Unavailable):
    """The region's Redis does not answer; writes and counters go on."""
