"""Entries as clients send them, and the checks that need no board."""

from __future__ import annotations

import re
from datetime import UTC, datetime, timedelta
from functools import lru_cache
from hashlib import blake2b
from typing import TYPE_CHECKING, Annotated, Any, TypeAlias

import msgspec

from agent.durations import duration_text
from agent.errors import Malformed, OutOfRange
from agent.limits import (
    AHEAD_MS_MAX,
    GROUP_BYTES_MAX,
    GROUPINGS_MAX,
    KEY_BYTES_MAX,
    MEMBER_BYTES_MAX,
    SCORE_MAX,
    TIME_MS_MAX,
    TIME_MS_MIN,
)

_RFC_3339 = re.compile(
    r"\d{4}-\d\d-\d\d[T ]\d\d:\d\d:\d\d(\.\d+)?(Z|[+-]\d\d:\d\d)", re.ASCII | re.IGNORECASE
)
_UUID_7 = re.compile(
    r"[0-9a-f]{8}-[0-9a-f]{4}-7[0-9a-f]{3}-[89ab][0-9a-f]{3}-[0-9a-f]{12}", re.IGNORECASE
)
_CROCKFORD = "0123456789ABCDEFGHJKMNPQRSTVWXYZ"
_ULID = re.compile(f"[0-7][{_CROCKFORD}]{{25}}", re.IGNORECASE)
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_MILLISECOND = timedelta(milliseconds=1)
SECONDS = range(10**9, 10**10)
"""Numbers that may be Unix seconds (years 2001 to 2286) sent in place of milliseconds."""
NEAR_PRESENT_MS = 366 * 86_400_000
ERASED_ACTOR = b"~erased:"
"""What the name of an erased actor is replaced by begins with; the hash follows, in hex."""


# As a request is decoded, `data` is its undecoded bytes: see agent/crdt/body.py. msgspec takes no
# union of these and None.
if TYPE_CHECKING:
    Data: TypeAlias = Any
else:
    Data = msgspec.Raw

if TYPE_CHECKING:
    Whole = int
else:
    Whole = Annotated[float, msgspec.Meta(multiple_of=1)]
"""A whole number in a body, which may be written as `10.0`: some languages have no other numbers.
The type that has it is a `Numbers`, and holds integers."""


class Numbers(msgspec.Struct, frozen=True):
    """A type whose numbers are all whole ones."""

    def __post_init__(self) -> None:
        """Have integers where the body has `10.0`."""
        for name in self.__struct_fields__:
            number = getattr(self, name)
            if type(number) is float:
                msgspec.structs.force_setattr(self, name, int(number))


# What the OpenAPI document says of them; the checks are further down.
Name = Annotated[
    str, msgspec.Meta(extra_json_schema={"minLength": 1, "maxLength": MEMBER_BYTES_MAX})
]
KeyText = Annotated[
    str, msgspec.Meta(extra_json_schema={"minLength": 1, "maxLength": KEY_BYTES_MAX})
]
GroupValue = Annotated[
    str, msgspec.Meta(extra_json_schema={"minLength": 1, "maxLength": GROUP_BYTES_MAX})
]
EntryGroups = Annotated[
    dict[str, GroupValue | None], msgspec.Meta(extra_json_schema={"maxProperties": GROUPINGS_MAX})
]
Amount = Annotated[
    int | float, msgspec.Meta(extra_json_schema={"minimum": -SCORE_MAX, "maximum": SCORE_MAX})
]
# The OpenAPI document shows a bare `int | float` as an integer; the format marks real fractions.
Number: TypeAlias = int | Annotated[float, msgspec.Meta(extra_json_schema={"format": "double"})]
DecimalAmount = Annotated[
    Number, msgspec.Meta(extra_json_schema={"minimum": -SCORE_MAX, "maximum": SCORE_MAX})
]
Score: TypeAlias = Number | dict[str, Number]
"""A score in the API: a number, or a number per column (agent/boards/score_format.py)."""
Time = int | float | Annotated[str, msgspec.Meta(extra_json_schema={"format": "date-time"})]


class Entry(msgspec.Struct, forbid_unknown_fields=True, omit_defaults=True, gc=False):
    """A single write.

    Set `add` on `sum`, `mean` and `trend` boards, `score` on `best` and `latest` boards, and
    `actor` on `distinct` and `unique` boards. On `distinct` boards, `present: false` removes the
    actor. On a board with `columns`, `add` and `score` are objects with a number per column; `add`
    may omit columns.

    `at` is the event time as RFC 3339 or Unix milliseconds and defaults to the agent's clock. `key`
    is an idempotency key. `data` is up to 1 KiB of JSON that is returned with the score. Integers
    may be written as `236.0`.

    `groups` names the member's group, or its tier, in any of the board's groupings. An omitted
    grouping keeps its group, and null leaves it. An entry with only `groups` gives no score.

    With `skip_closed`, an entry that no window of its board accepts is skipped instead of rejected.
    With `undated`, `at` is only the time of this attempt: if the board still retains `key`, the
    entry is a retry, whatever time the first one had.
    """

    member: Name
    add: DecimalAmount | dict[str, DecimalAmount] | None = None
    score: DecimalAmount | dict[str, DecimalAmount] | None = None
    actor: Name | None = None
    present: bool | None = None
    at: Time | None = None
    key: KeyText | None = None
    data: Data = None
    groups: EntryGroups | None = None
    skip_closed: bool | None = None
    undated: bool | None = None


class BoardEntry(Entry, forbid_unknown_fields=True, omit_defaults=True, kw_only=True, gc=False):
    """An entry with a `board` field, for batches that span several boards."""

    board: str


def pseudonym(name: bytes) -> bytes:
    """The hash that replaces an erased actor's name. It has no key, so all regions agree on it."""
    return ERASED_ACTOR + blake2b(name, digest_size=16, person=b"actor").hexdigest().encode()


def name_bytes(name: str, field: str = "member") -> bytes:
    """The UTF-8 bytes of a member's or a counter's name.

    Raises:
        Malformed: empty, over 256 bytes, or with a NUL or an unpaired surrogate.
    """
    try:
        data = name.encode()
    except UnicodeEncodeError:
        raise Malformed("not valid Unicode (an unpaired surrogate)", field=field) from None
    if not data:
        raise Malformed(f"must not be empty (1 to {MEMBER_BYTES_MAX} bytes of UTF-8)", field=field)
    if len(data) > MEMBER_BYTES_MAX:
        raise Malformed(
            f"{len(data)} bytes of UTF-8 exceed the limit of {MEMBER_BYTES_MAX}", field=field
        )
    if 0 in data:
        raise Malformed("must not contain a NUL character", field=field)
    return data


def check_in_path(name: bytes, field: str) -> None:
    """Refuse a new name that clients take out of paths (RFC 3986, section 5.2.4).

    Nobody could ban it, and a ban that is lifted would go to the board itself: httpx sends `DELETE
    /v1/boards/cup/bans/..` as `DELETE /v1/boards/cup`, which retires it.

    Raises:
        Malformed
    """
    if name in (b".", b".."):
        raise Malformed(
            f"{name.decode()!r} is not allowed because HTTP clients remove it from URL paths",
            field=field,
            hint="choose another name; this one could not be read, banned or erased",
        )


def key_bytes(key: str) -> bytes:
    """The UTF-8 bytes of an idempotency key.

    Raises:
        Malformed: empty, over 128 bytes, or with an unpaired surrogate.
    """
    try:
        data = key.encode()
    except UnicodeEncodeError:
        raise Malformed("not valid Unicode (an unpaired surrogate)", field="key") from None
    if not 0 < len(data) <= KEY_BYTES_MAX:
        raise Malformed(f"must be 1 to {KEY_BYTES_MAX} bytes long", field="key")
    return data


def time_in(key: str) -> int | None:
    """The time in a UUIDv7 or a ULID, in ms since 1970; else None.

    RFC 9562, section 5.7; github.com/ulid/spec.
    """
    if _UUID_7.fullmatch(key):
        return int(key.replace("-", "")[:12], 16)
    if _ULID.fullmatch(key):
        ms = 0
        for letter in key[:10].upper():
            ms = ms * 32 + _CROCKFORD.index(letter)
        return ms
    return None


def integer(number: int | float, field: str, hint: str = "") -> int:
    """The integer behind a JSON number; `236.0` is one, `236.5` is not.

    Raises:
        Malformed: not an integer.
        OutOfRange: beyond +-(2**53 - 1).
    """
    if isinstance(number, float):
        if not number.is_integer():
            raise Malformed(f"{number!r} is not an integer", field=field, hint=hint)
        number = int(number)
    if not -SCORE_MAX <= number <= SCORE_MAX:
        raise OutOfRange(
            "out_of_range", f"{number} exceeds the limit of +-{SCORE_MAX} (2^53 - 1)", field=field
        )
    return number


def check_not_seconds(at: int | float | str, now_ms: int, field: str) -> None:
    """Reject (OutOfRange) a number that, read as Unix seconds, is within a year of `now_ms`.

    Other small numbers are valid times in 1970, which historical data contains.
    """
    if isinstance(at, str) or not SECONDS.start <= at < SECONDS.stop:
        return
    if abs(at * 1_000 - now_ms) <= NEAR_PRESENT_MS:
        raise OutOfRange(
            "out_of_range",
            f"{at} looks like Unix seconds; expected milliseconds",
            field=field,
            hint=f"send {round(at * 1_000)}, or an RFC 3339 timestamp",
        )


def time_ms(at: int | float | str, now_ms: int, field: str = "at") -> int:
    """The time of an event in ms since 1970, from RFC 3339 or integer milliseconds.

    Raises:
        Malformed: not a time, or one without an offset from UTC.
        OutOfRange: further than 60 s ahead of `now_ms`, outside the years 1 to 4199, or in seconds.
    """
    check_not_seconds(at, now_ms, field)
    ms = _ms_in(at) if isinstance(at, str) else integer(at, field)
    if ms is None:
        raise Malformed(
            f"{str(at)[:40]!r} is not an RFC 3339 time",
            field=field,
            hint="for example 2026-11-30T13:00:00Z, or Unix milliseconds as an integer",
        )
    if not TIME_MS_MIN <= ms <= TIME_MS_MAX:
        raise OutOfRange("out_of_range", f"{ms} ms is outside the years 1 to 4199", field=field)
    if ms > now_ms + AHEAD_MS_MAX:
        raise OutOfRange(
            "out_of_range",
            f"{rfc3339(ms)} is more than {duration_text(AHEAD_MS_MAX)} ahead of this agent's clock,"
            f" which shows {rfc3339(now_ms)}",
            field=field,
            hint="check the client's clock",
        )
    return ms


@lru_cache(4_096)
def _ms_in(at: str) -> int | None:
    """The time in an RFC 3339 text; None for other texts. An entry's is read twice."""
    # `fromisoformat` reads more than RFC 3339 allows: weeks, times without seconds, a NUL.
    try:
        moment = datetime.fromisoformat(at.upper()) if _RFC_3339.fullmatch(at) else None
    except ValueError:
        moment = _leap_second(at)
    return None if moment is None else (moment - _EPOCH) // _MILLISECOND


def _leap_second(at: str) -> datetime | None:
    """The time of a leap second: the last millisecond before it, so that it stays in its day.

    None for other texts. Leap seconds are at the end of a month in UTC (ITU-R TF.460).
    """
    if at[17:19] != "60":
        return None
    try:
        before = datetime.fromisoformat(f"{at[:17]}59.999{at[19:].lstrip('.0123456789')}".upper())
        following = before.astimezone(UTC) + _MILLISECOND
    except (ValueError, OverflowError):
        return None
    return before if (following.day, following.hour, following.minute) == (1, 0, 0) else None


def given_time(entry: Entry) -> int | float | str | None:
    """The time that an entry carries: its `at`, else that in its key."""
    if entry.at is None and entry.key is not None:
        return time_in(entry.key)
    return entry.at


def load_time_ms(entry: Entry, now_ms: int) -> int:
    """The time for which to load what an entry reads, before it is checked."""
    at = given_time(entry)
    if at is not None and type(at) is not int:
        try:
            return time_ms(at, now_ms)
        except (Malformed, OutOfRange):
            return now_ms
    return at if at is not None and TIME_MS_MIN <= at <= TIME_MS_MAX else now_ms


def rfc3339(ms: int) -> str:
    """A time in ms since 1970 as RFC 3339 in UTC, with milliseconds.

    A time outside of what entries may carry (a damaged or a newer agent's cell) clamps: it is
    shown, since it is never refused.
    """
    if not TIME_MS_MIN <= ms <= TIME_MS_MAX:
        ms = min(max(ms, TIME_MS_MIN), TIME_MS_MAX)
    days, ms = divmod(ms, 86_400_000)
    minute, second = _MINUTES[ms // 60_000], _SECONDS[ms // 1_000 % 60]
    return f"{_date(days)}{minute}{second}{_FRACTIONS[ms % 1_000]}"


# Every row of a page has a time, and `datetime` would format it at several times the cost.
_MINUTES = [f"T{hour:02}:{minute:02}:" for hour in range(24) for minute in range(60)]
_SECONDS = [f"{second:02}" for second in range(60)]
_FRACTIONS = [f".{ms:03}Z" for ms in range(1_000)]


@lru_cache(4_096)
def _date(days: int) -> str:
    return (_EPOCH + timedelta(days=days)).date().isoformat()
