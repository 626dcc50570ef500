"""Exceptions, with one type per API error code.

TallyringError
|-- Unreachable      no region responded in time
|   |-- BadCertificate
|   `-- Overloaded   the call waited in this client until its time was up
|-- OutboxFull       the entries were not queued
|-- EntriesRejected  `flush` found queued entries that cannot count
`-- Refused          a region rejected the request
    |-- NotRanked, UnknownBoard, KeyExpired ...     permanent
    `-- Unavailable                                 temporary, or limited to one region
        `-- Busy, RateLimited, TooStale ...
"""

from __future__ import annotations

import json
import re
import reprlib
from collections.abc import Mapping, Sequence
from copy import deepcopy
from typing import Any, ClassVar, NamedTuple

from tallyring.entry import Entry

# These blame the request or its credentials. After any other proxy status, try another region.
_FINAL_PROXY_STATUSES = frozenset({400, 401, 403, 407, 414, 431})
# An `Authorization` header, which some gateways quote in their errors, or a URL's password. The
# second form starts only after a delimiter, so that a long body takes linear time.
_CREDENTIALS = re.compile(r"\b(?:Bearer|Basic) \S+|(^|[\s/])[^\s/:]*:[^\s/]+(?=@)")


class TallyringError(Exception):
    """Base class of all client errors.

    entries: those of a failed write that were not accepted. Resend them unchanged to retry safely.
    definite: True if nothing was stored; False if that is unknown, or only some entries were.
    """

    entries: tuple[Entry, ...] = ()
    definite = True

    def __reduce__(self) -> tuple[Any, ...]:
        """Pickle and copy it without `__init__`, whose parameters differ from `args`."""
        return _uninitialized, (type(self), self.args), vars(self)


def _uninitialized(kind: type[TallyringError], args: tuple[object, ...]) -> TallyringError:
    return kind.__new__(kind, *args)


def copy_of(error: TallyringError) -> TallyringError:
    """An equal error for another caller, which shares no attribute or traceback with the first."""
    copy = _uninitialized(type(error), error.args)
    for name, value in vars(error).items():  # `deepcopy` is slow, and overload needs many copies
        setattr(copy, name, value if isinstance(value, bool) else deepcopy(value))
    copy.__cause__ = error.__cause__
    return copy


class OutboxFull(TallyringError):
    """The outbox or tally is full; the entries were not queued."""


class Unreachable(TallyringError):
    """No region responded in time."""

    def __init__(self, text: str, *, definite: bool = False, timed_out: bool = False) -> None:
        super().__init__(text)
        self.definite = definite
        self.timed_out = timed_out


class BadCertificate(Unreachable):
    """A region's TLS certificate is expired, untrusted or issued for another name."""


class Overloaded(Unreachable):
    """This client had more calls than it could send in time, and did not send this one."""


class Refused(TallyringError):
    """A region rejected the request. Also raised for error codes without a subclass.

    code: the stable error code; empty if the response came from a proxy.
    detail, hint: the cause and a suggested fix. Their wording may change.
    retry_after_s: seconds to wait before retrying.
    document: the complete response body.
    """

    _types: ClassVar[dict[str, type[Refused]]] = {}

    def __init_subclass__(cls) -> None:
        """Register the type under its code: NotRanked is `not_ranked`."""
        if not cls.__name__.startswith("_"):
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


class Rejection(NamedTuple):
    """A queued entry that cannot count, and the reason."""

    entry: Entry
    error: Refused


class EntriesRejected(TallyringError):
    """`flush` found queued entries that cannot count. All other entries were delivered.

    rejected: each of them, with its error.
    """

    definite = False

    def __init__(self, rejected: Sequence[Rejection], *, are_kept: bool) -> None:
        self.rejected = tuple(rejected)
        entry, error = rejected[0]
        kept = "; they stay in the outbox until discard_rejected() is called" if are_kept else ""
        super().__init__(
            f"queued entries were rejected ({len(rejected)}){kept}."
            f" The first is for board {entry.board!r}: {error}"
        )


class Unavailable(Refused):
    """The request is valid and may succeed later or in another region."""


def refusal(document: Mapping[str, Any], status: int = 0, retry_after_s: float = 1.0) -> Refused:
    """Convert a problem document, or one rejected entry of a batch, to an exception."""
    others = Unavailable if status >= 500 else Refused
    kind = Refused._types.get(document.get("code", ""), others)
    return kind(document, status, retry_after_s)


def error_of(status: int, headers: Mapping[str, str], body: bytes) -> Refused | Unreachable:
    """Convert an unsuccessful response, from an agent or a proxy, to an exception."""
    try:
        document = json.loads(body)
    except ValueError:
        document = None
    retry_after = headers.get("Retry-After", "")
    retry_after_s = float(retry_after if retry_after.isdecimal() else 0) or 1.0
    # API gateways also return JSON with a `code`; only an agent adds `definite`.
    if isinstance(document, dict) and document.keys() >= {"code", "definite"}:
        return refusal(document, status, retry_after_s)
    text = body.decode(errors="replace")
    if "Location" in headers:
        text = f"redirect to {headers['Location']}"
    text = _CREDENTIALS.sub(r"\1[hidden]", text)[:200]  # truncating first could hide a match
    detail = f"HTTP {status} from a server that is not an agent: {text}"
    if status >= 500:
        return Unreachable(detail)
    if status == 413:  # the proxy's limit is lower than the agent's, so smaller batches may pass
        return refusal({"code": "too_large", "detail": detail}, status)
    kind = Refused if status in _FINAL_PROXY_STATUSES else Unavailable
    return kind({"detail": detail}, status, retry_after_s)


class Malformed(Refused):
    """The request is invalid for this route or board."""


class _InvalidArgument(Malformed, TypeError, ValueError):
    """The client rejected an argument. Callers may catch any of the three types."""


def invalid(field: str, expected: str, value: object) -> Malformed:
    """The error for an argument that is rejected before anything is sent or queued."""
    detail = f"{field}: expected {expected}, got {reprlib.repr(value)}"
    error = _InvalidArgument({"code": "malformed", "detail": detail, "definite": True}, 400, 0)
    error.args = (detail,)
    return error


class NoKeys(Refused):
    """A `trend` board rejected an idempotency key. The client retries without it."""


class Unauthorized(Refused):
    """The token is missing or unknown."""


class Forbidden(Refused):
    """The token does not grant this scope or board."""


class UnknownBoard(Refused):
    """The board is undefined, retired or not yet replicated to this region."""


class BoardRetired(UnknownBoard):
    """The entry's board was retired."""


class UnknownWindow(Refused):
    """The window does not exist or has expired."""


class NotRanked(Refused):
    """The member has no score in this window, or no rank in the requested group."""

    @property
    def waiting(self) -> bool:
        """Whether it has a score, and is waiting for a seat in the requested league."""
        return self.document.get("waiting") is True


class NotCertified(Refused):
    """The window, or this version of it, has no final standings in this region yet."""


class FinalChanged(Refused):
    """The final standings have another hash than expected. Read the feed's item again."""


class FinalDeleted(Refused):
    """`keep_finals` or the deletion of their board has deleted these final standings."""


class BoardConflict(Refused):
    """The change conflicts with the board's stored scores or current definition."""


class KeyConflict(Refused):
    """The idempotency key was already used for this member with different parameters."""


class KeyExpired(Refused):
    """The entry is older than `key_retention`, so a duplicate could not be detected."""


class MemberErased(Refused):
    """The member or actor was erased, and its name is permanently blocked."""


class FeatureUnsupported(Refused):
    """An agent in the ring must be upgraded before this feature can be used."""


class TooLarge(Refused):
    """The request exceeds a size or count limit."""


class OutOfRange(Refused):
    """A score, amount or time is outside the board's range."""


class GrowOnly(Refused):
    """A negative amount was sent to a grow-only board."""


class TieBudget(Refused):
    """The score range leaves too few bits to break ties by time. Narrow it or change `ties`."""


class WindowClosed(Refused):
    """No open window contains the entry's time."""


class RateLimited(Unavailable):
    """The board's per-member rate limit, or a player's read limit, was exceeded."""


class Removed(Unavailable):
    """The agent was removed from the ring."""


class Leaving(Unavailable):
    """The agent is leaving the ring."""


class Fork(Unavailable):
    """The agent is running on a copy of another agent's data."""


class Internal(Unavailable):
    """The agent failed unexpectedly; see its log."""


class Busy(Unavailable):
    """The agent is overloaded, out of disk space or shutting down."""


class NotCounted(Unavailable):
    """The entry is valid, but another entry in its batch was rejected."""


class NotReplicated(Unavailable):
    """One region stored the write, but no other region confirmed it in time."""


class TooStale(Unavailable):
    """The write given as `after` has not reached this region yet."""


class Rebuilding(Unavailable):
    """The region's ranks are being rebuilt."""


class RankStoreDown(Unavailable):
    """The region's Redis is unreachable. Writes and counter reads still work."""
