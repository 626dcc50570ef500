"""Parses common spellings of dates and times."""

from __future__ import annotations

import re
from collections.abc import Mapping
from contextlib import suppress
from datetime import UTC, date, datetime, time, timedelta, tzinfo
from functools import lru_cache

_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
_UNIX = re.compile(r"(\d{9,10}|\d{13})(\.\d+)?")  # 12 digits could be YYYYMMDDhhmm
_COMPACT = re.compile(r"^(20\d{6})(\d{4}|\d{6})$")
COMPACT_HOUR = re.compile(r"(199|20\d)\d{7}")
_UNIX_SECONDS_MAX = 10**11  # the year 5138 in seconds, 1973 in milliseconds
_CLOCK = re.compile(
    r"(?:T|,? (?:AT )?)(?P<hour>\d\d?)(?P<rest>:\d\d(?::\d\d(?:[.,]\d+)?)?) ?(?P<half>[AP]M)?"
    r" ?(?P<utc>Z|UTC|GMT)?(?P<offset>[+-]\d\d(?::?\d\d)?)?$"
)
_ORNAMENTS = re.compile(r"^(MON|TUE|WED|THU|FRI|SAT|SUN)[A-Z]*|(?<=\d)(ST|ND|RD|TH)|(?<=SEP)T\b")
_UNAMBIGUOUS = ("%Y %m %d", "%d %b %Y", "%d %B %Y", "%b %d %Y", "%B %d %Y", "%d %b %y", "%Y %b %d")
_LAYOUTS = {
    "dmy": ("%d %m %Y", "%d %m %y"),
    "mdy": ("%m %d %Y", "%m %d %y"),
    "ymd": ("%y %m %d",),
}
_GERMAN_SHORT = re.compile(
    r"\d\d\.\d\.\d\d"
)  # `17.5.26`; dotted dates that start with the year pad
_DATE_CHARS_MAX = len("YYYY-MM-DD")


def time_readings(text: str) -> Mapping[str, date]:
    """Return the time under each date order that fits, or raise ValueError.

    The value is a `datetime` only if the text has a time of day.
    """
    text = _COMPACT.sub(r"\1T\2", " ".join(text.upper().split()))
    with suppress(ValueError):
        if _UNIX.fullmatch(text):
            number = float(text)
            ms = round(number * 1_000 if number < _UNIX_SECONDS_MAX else number)
            return dict.fromkeys(_LAYOUTS, _EPOCH + timedelta(milliseconds=ms))
        if not text[:9].isdecimal() or len(text) == len("YYYYMMDD"):
            kind = date if len(text) <= _DATE_CHARS_MAX else datetime
            return dict.fromkeys(_LAYOUTS, kind.fromisoformat(text))
    with suppress(ValueError):
        clock = _CLOCK.search(text)
        days = _dates(text[: clock.start()] if clock else text)
        if days and clock:
            return {
                order: datetime.combine(day, _time_of_day(clock)) for order, day in days.items()
            }
        if days:
            return days
    raise ValueError("is not a date; use RFC 3339, for example 2026-11-30T13:00:00Z")


def compact_hour(text: str) -> datetime | None:
    """Read YYYYMMDDHH, if the text fits. It is then also a number of Unix seconds, after 2032."""
    if COMPACT_HOUR.fullmatch(text):
        with suppress(ValueError):
            return datetime.fromisoformat(f"{text[:8]}T{text[8:]}")
    return None


def instants_ms(moment: date, zone: tzinfo | None) -> list[int]:
    """Convert a time, which is in `zone` unless it has an offset. A date alone means midnight.

    A local time that a clock change skips or repeats has two readings, the earlier one first.
    """
    if not isinstance(moment, datetime):
        moment = datetime.combine(moment, time())
    if moment.tzinfo is not None:
        return [_since_epoch_ms(moment)]
    if zone is None:
        raise ValueError("has no UTC offset and the board uses local time; pass --timezone")
    first, second = (moment.replace(tzinfo=zone, fold=fold) for fold in (0, 1))
    if moment.time() == time() or first.utcoffset() == second.utcoffset():
        return [_since_epoch_ms(first)]
    return sorted([_since_epoch_ms(first), _since_epoch_ms(second)])


def unix_ms(moment: date, zone: tzinfo | None) -> int:
    """As `instants_ms`, but raise ValueError if the time has two readings."""
    at_ms, *others = instants_ms(moment, zone)
    if others:
        raise ValueError(f"is skipped or repeated by a clock change in {zone}; add an offset")
    return at_ms


def _since_epoch_ms(moment: datetime) -> int:
    return (moment - _EPOCH) // timedelta(milliseconds=1)


@lru_cache(4_096)
def _dates(text: str) -> dict[str, date]:
    words = re.sub(r"[-/., ]+", " ", _ORNAMENTS.sub("", text)).strip()
    days = {}
    for order, layouts in _LAYOUTS.items():
        for layout in (*_UNAMBIGUOUS, *layouts):
            with suppress(ValueError):
                days[order] = datetime.strptime(words, layout).replace(tzinfo=UTC).date()
                break
    if _GERMAN_SHORT.fullmatch(text) and "dmy" in days:
        days.pop("ymd", None)
    return days


def _time_of_day(clock: re.Match[str]) -> time:
    hour = int(clock["hour"])
    if clock["half"]:
        if not 1 <= hour <= 12:
            raise ValueError("hour is out of range")
        hour = hour % 12 + (12 if clock["half"] == "PM" else 0)
    offset = clock["offset"] or ("Z" if clock["utc"] else "")
    return time.fromisoformat(f"{hour:02}{clock['rest']}{offset}")
