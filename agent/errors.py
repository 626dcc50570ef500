"""Every error that Tallyring raises on purpose, in one tree.

Each error says what happened to the state (`definite`: nothing was stored) and, where there is
something to do, what to do next (`hint`). `code` is stable and listed in docs/reference/errors.md.
"""

from __future__ import annotations

import os
import re
from dataclasses import dataclass
from typing import Any, TypeVar

from msgspec import UNSET, UnsetType

AnyError = TypeVar("AnyError", bound=BaseException)
_SOCKET_ADDRESS = re.compile(r"\('([^']+)', (\d+)(?:, \d+, \d+)?\)")
_FAILED_CONNECT = re.compile(r"\[Errno (\d{1,4})\] Connect call failed ([^\s,]+)")
_ERRNO = re.compile(r"\[Errno -?\d+\] ")


class TallyringError(Exception):
    """The root of the tree; never raised itself."""


@dataclass(frozen=True, slots=True)
class EntryError:
    """Why one entry of a batch was refused.

    `index` counts from 0 in the request's own order. `field`, `text`: see Refused.
    `definite` is false if the entry may have been stored.
    """

    index: int
    code: str
    text: str
    hint: str = ""
    field: str = ""
    definite: bool = True

    @property
    def detail(self) -> str:
        """One sentence, with the field in front."""
        return f"{self.field}: {self.text}" if self.field else self.text


class Refused(TallyringError):
    """A request was refused as a whole. Nothing was stored.

    Args:
        code: stable name of the reason, as in docs/reference/errors.md.
        text: one sentence that names the limit.
        field: of an entry, which the text is about; empty where the text names what it is about.
        hint: what the caller can do next; empty where there is nothing.
        errors: for a batch, one item for each refused entry (the first ones, bounded).
    """

    status = 400
    title = "Request rejected"
    definite = True

    def __init__(
        self,
        code: str,
        text: str,
        *,
        field: str = "",
        hint: str = "",
        errors: tuple[EntryError, ...] = (),
        retry_after_s: int | None = None,
    ) -> None:
        super().__init__(text)
        self.code = code
        self.text = text
        self.field = field
        self.hint = hint
        self.errors = errors
        self.retry_after_s = retry_after_s

    def __str__(self) -> str:
        return self.detail

    @property
    def detail(self) -> str:
        """One sentence, with the field in front."""
        return f"{self.field}: {self.text}" if self.field else self.text


class Malformed(Refused):
    """400: the request does not fit the contract."""

    title = "Malformed request"

    def __init__(
        self, text: str, *, field: str = "", hint: str = "", errors: tuple[EntryError, ...] = ()
    ) -> None:
        super().__init__("malformed", text, field=field, hint=hint, errors=errors)


class Unauthorized(Refused):
    """401: no token or an unknown one; between agents, no valid proof."""

    status = 401
    title = "Authentication required"

    def __init__(self, detail: str, *, hint: str = "") -> None:
        super().__init__("unauthorized", detail, hint=hint)


class Forbidden(Refused):
    """403: the caller is known, but may not do this."""

    status = 403
    title = "Forbidden"

    def __init__(self, detail: str, *, code: str = "forbidden", hint: str = "") -> None:
        super().__init__(code, detail, hint=hint)


class RemovedAgent(Forbidden):
    """403: an operator's change of an agent that the ring has removed."""

    def __init__(self, name: str) -> None:
        detail = f"agent {name!r} was permanently removed from the ring"
        super().__init__(detail, code="removed")


class NotFound(Refused):
    """404: there is no such board, window, member on a board, or route.

    total: of a member or a final that is missing: how many members there are; None where it says
        nothing.
    """

    status = 404
    title = "Not found"
    total: int | None = None


class NotRanked(NotFound):
    """404: the member is not on the board.

    previous: its rank in the window before, where that was asked for.
    waiting: in a league, whether it has a score and is waiting for a seat.
    """

    def __init__(self, detail: str, total: int) -> None:
        super().__init__("not_ranked", detail)
        self.total = total
        self.previous: Any = UNSET
        self.waiting: bool | UnsetType = UNSET


class MethodNotAllowed(Refused):
    """405: the route has other methods; `allow` lists them."""

    status = 405
    title = "Method not allowed"

    def __init__(self, detail: str, allow: str) -> None:
        super().__init__("method_not_allowed", detail, hint=f"allowed: {allow}")
        self.allow = allow


class Conflict(Refused):
    """409: the request contradicts what is stored."""

    status = 409
    title = "Conflict"


class Gone(Refused):
    """410: it existed and does not any more (key_expired, member_erased, final_deleted)."""

    status = 410
    title = "Gone"


class MemberErased(Gone):
    """410: a name that was erased."""

    def __init__(self, field: str = "member") -> None:
        text = "this name was erased and cannot be reused"
        super().__init__("member_erased", text, field=field)


class Changed(Refused):
    """412: the resource changed since the caller read it (final_changed)."""

    status = 412
    title = "Precondition failed"


class TooLarge(Refused):
    """413: over a limit on size; the limit is named."""

    status = 413
    title = "Request too large"

    def __init__(self, text: str, *, field: str = "", hint: str = "") -> None:
        super().__init__("too_large", text, field=field, hint=hint)


class UnsupportedMedia(Refused):
    """415: the body's Content-Type is neither JSON nor msgpack."""

    status = 415
    title = "Unsupported media type"

    def __init__(self, detail: str, *, hint: str = "") -> None:
        super().__init__("unsupported_media", detail, hint=hint)


class OutOfRange(Refused):
    """422: outside the board's limits (out_of_range, grow_only, tie_budget, window_closed)."""

    status = 422
    title = "Value out of range"


class RateLimited(Refused):
    """429: too many entries of one member, or reads of one player; the limit is named."""

    status = 429
    title = "Rate limit exceeded"

    def __init__(self, text: str, *, field: str, retry_after_s: int) -> None:
        super().__init__("rate_limited", text, field=field, retry_after_s=retry_after_s)


IN_PROGRESS = "in_progress"
"""The internal code of a `busy` whose work continues. Released clients retry only known codes."""


class Unavailable(Refused):
    """503: not now (busy, too_stale, rebuilding, rank_store_down). Nothing was stored."""

    status = 503
    title = "Service unavailable"


class Indefinite(TallyringError):
    """503: the write may have been stored (the commit's outcome is unknown)."""

    status = 503
    title = "Outcome unknown"
    definite = False
    code = "busy"

    def __init__(self, detail: str, *, hint: str = "") -> None:
        super().__init__(detail)
        self.detail = detail
        self.hint = hint


class NotReplicated(Indefinite):
    """504: stored here, but no other region has confirmed it in time.

    errors: with `partial`, the entries of the batch that were refused.
    """

    status = 504
    title = "Replication timed out"
    code = "not_replicated"

    def __init__(self, detail: str, *, hint: str, errors: tuple[EntryError, ...] = ()) -> None:
        super().__init__(detail, hint=hint)
        self.errors = errors


class ConfigError(TallyringError):
    """The configuration can't be used. `field` is its dotted name, e.g. `ring.secret_file`."""

    def __init__(self, field: str, detail: str, *, hint: str = "") -> None:
        super().__init__(f"{field}: {detail}" + (f" ({hint})" if hint else ""))
        self.field = field
        self.detail = detail
        self.hint = hint


class StoreError(TallyringError):
    """The agent's files can't be used: foreign, newer or damaged, or the disk fails."""


class AccessDenied(StoreError):
    """The bucket's policy or the folder's permissions forbid a request to the backup store."""


class DamagedCell(StoreError):
    """A cell does not fit its fingerprint: it was edited, or the disk decays.

    It is neither served nor joined until it is mended from the other agents.
    """

    def __init__(self, key: tuple[bytes, bytes, bytes]) -> None:
        space = key[0]
        board = space[1 : 1 + space[0]].decode(errors="backslashreplace") if space else ""
        super().__init__(  # no member or slot: this text is logged, and the name may be erased
            f"corrupt cell on board {board!r}; run 'tallyring audit --repair' to restore it from"
            " peers"
        )
        self.key = key


class NotAdmitted(StoreError):
    """The ring does not take this agent in; `hint` says what to do."""

    def __init__(self, detail: str, hint: str) -> None:
        super().__init__(f"{detail}; {hint}")
        self.detail = detail
        self.hint = hint


class Rejoining(StoreError):
    """A removed agent must exit with all of its shards, so that it starts under its next name."""

    def __init__(self, removed: str, successor: str) -> None:
        super().__init__(
            f"agent {removed!r} was removed from the ring; its next start rejoins as {successor!r}"
        )


class ExchangeRefused(TallyringError):
    """A peer's message was refused. Nothing of it was stored and no cursor moved.

    Args:
        reason: truncated, malformed, too_large, wire_version, unauthorized, replay, other_ring,
            removed, self, challenge, stale_boot, fork, unreachable, busy or refused.
        detail: one sentence.
        about: (agent, incarnation, url) of whom it is about, where that is known.
        proven: whether an agent of the ring has signed it, and not any other server.
    """

    def __init__(
        self,
        reason: str,
        detail: str,
        *,
        about: tuple[str, int, str] = ("", 0, ""),
        proven: bool = False,
    ) -> None:
        super().__init__(f"{reason}: {detail}")
        self.reason = reason
        self.detail = detail
        self.about = about
        self.proven = proven


def first_error(group: BaseExceptionGroup[AnyError]) -> AnyError:
    """The error of the task that failed first; the other tasks failed because of it."""
    error = group.exceptions[0]
    return first_error(error) if isinstance(error, BaseExceptionGroup) else error


def copy_of(error: AnyError) -> AnyError:
    """An equal error without the traceback, for each caller that one failure is answered to.

    A traceback keeps the frames, and so the requests, of all who raised the same object.
    """
    copy = type(error).__new__(type(error), *error.args)
    copy.__dict__.update(error.__dict__)
    return copy


def drop_frames(error: BaseException | None) -> None:
    """Drop the traceback of an answered error, which holds the request in memory.

    Where a frame still names the error, the two would wait for the cycle collector.
    """
    while error is not None:
        error.__traceback__ = None
        error = error.__context__


def words_of(error: BaseException) -> str:
    """An error's text for an operator, without the Python literals that libraries put in it.

    An error that has no text, as most timeouts, is described by its type.
    """
    error = getattr(error, "os_error", error)  # aiohttp's wrapper quotes it
    name, text = type(error).__name__, str(error)
    if name == "ServerDisconnectedError":  # its text may be a partly parsed response
        return "connection closed by the peer"
    if text == str(error.args):
        text = ": ".join(map(str, error.args))
    text = _SOCKET_ADDRESS.sub(_host_and_port, text)
    if attempts := _FAILED_CONNECT.findall(text):  # one per address of the host
        causes = [(os.strerror(int(number)), address) for number, address in attempts]
        return causes[0][0] if len(causes) == 1 else ", ".join(map(" at ".join, causes))
    timed_out = name.endswith("TimeoutError")  # also those of libraries, which are no TimeoutError
    return _ERRNO.sub("", text).strip() or ("timed out" if timed_out else name)


def _host_and_port(address: re.Match[str]) -> str:
    host, port = address.groups()
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"
