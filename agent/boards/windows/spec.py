"""Window specs as a definition has them: validation, defaults, and their series.

A window spec becomes a *series* (series.py): all windows of one name in one zone. A sliding window
is none: it is the sum of the newest buckets of one.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from functools import lru_cache
from typing import Annotated

import msgspec

from agent.boards.windows.repeating import RepeatingSeason, Schedule
from agent.boards.windows.series import (
    ENDLESS,
    SPAN_MS,
    WEEKDAYS,
    Calendar,
    Season,
    Series,
    Weekday,
)
from agent.boards.windows.zones import DAY_MS, HOUR_MS, is_zone, zone_of
from agent.durations import DURATION, UNIT_MS, duration_text, parse_duration
from agent.entry import Whole, rfc3339, time_ms
from agent.errors import Malformed, OutOfRange
from agent.limits import TIME_MS_MAX

_SEASON = re.compile(r"season:[a-z0-9._-]{1,32}")
_SLIDING = re.compile(r"last:([1-9][0-9]?)([dh])")
_SLIDING_MAX = {"d": 92, "h": 72}
_WHOLE_MS = re.compile(r"[^.]*(\.[0-9]{1,3}0*)?[^.0-9][^.]*")
# Frozen, as are those of `keep`: definitions are stored without what equals a default.
_GRACE_MS, GRACE_MS_MAX = 600_000, 7 * DAY_MS
_KEEP_MS_MIN, _KEEP_MS_MAX = 1_000, 3_660 * DAY_MS
_CERTIFY_AFTER_MS_MAX = 366 * DAY_MS
_EVERY_MS_MIN, _EVERY_MS_MAX = 1_000, 366 * DAY_MS
_KEPT_PERIODS = 8  # the default `keep` of a repeating season
_OCCURRENCES_MAX = 5_000  # open or retained at once: each is a sorted set and in the window index
_CLOCK_CHANGE_MS = SPAN_MS["day"] - DAY_MS
_KEEP_MS = {"hour": 2, "day": 8, "week": 35, "month": 400, "year": 400, "season": 400}
_KEEP_MS = {kind: days * DAY_MS for kind, days in _KEEP_MS.items()}


# What the OpenAPI document says of them.
Duration = Annotated[str, msgspec.Meta(extra_json_schema={"pattern": f"^{DURATION.pattern}$"})]
Moment = Annotated[str, msgspec.Meta(extra_json_schema={"format": "date-time"})]


class WindowSpec(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A time window in a board definition.

    name: `all`, `hour`, `day`, `week`, `month`, `year`, `season:NAME`, or sliding: `last:7d`,
        `last:24h`.
    zone: the IANA time zone for the boundaries of hours, days, weeks, months, years and repeating
        seasons.
    grace: how long after its end a window accepts late entries; 10 minutes by default.
    keep: how long it is retained after that; the default depends on the kind of window.
    start, end: the bounds of a season in RFC 3339; the end is exclusive. With `every`, they bound
        all occurrences together, and `end` is optional and can be changed until it is reached.
    certify: whether it gets certified final standings; not for `all` and sliding windows.
    week_start: the first day of a `week`; Monday by default.
    reset_hour: the local hour at which a day, week, month or year starts; midnight by default.
    certify_after: how long after it closes a majority of agents certifies it without the
        unreachable ones; by default, certification waits for every agent.
    every: repeats a season at this interval, in the wall-clock time of its zone.
    duration: the length of each occurrence; by default it lasts until the next one.
    keep_yesterday: keep the ranks from the start of today, for `compare=yesterday`. With it, `all`
        and seasons also have a `zone` and a `reset_hour`, which say when a day starts.
    review: false exempts it from the board's `review`, so that it is released when certified.
    keep_finals: how long after its end its final standings are deleted; by default, never. They
        stay while they are held, can be revised, or are needed by a league.
    """

    name: Annotated[str, msgspec.Meta(extra_json_schema={"minLength": 1})]
    zone: str = "UTC"
    grace: Duration | None = None
    keep: Duration | None = None
    start: Moment | None = None
    end: Moment | None = None
    certify: bool = True
    week_start: Weekday | None = None
    reset_hour: Annotated[Whole, msgspec.Meta(ge=0, le=23)] | None = None
    certify_after: Duration | None = None
    every: Duration | None = None
    duration: Duration | None = None
    keep_yesterday: bool = False
    review: bool = True
    keep_finals: Duration | None = None

    @property
    def slides(self) -> bool:
        """Whether it slides: it is the newest days or hours of a series."""
        return is_sliding(self.name)

    @property
    def endless(self) -> bool:
        """Whether it takes entries of all times, and never closes."""
        return self.name == "all"


def is_sliding(name: str) -> bool:
    """Whether a window is a sliding one: the last days or hours, made of buckets."""
    return name.startswith("last:")


def name_of_id(id: str) -> str:  # noqa: A002 - it is what everyone calls it
    """The name of a window's series, by the window's id.

    Sliding windows and seasons that do not repeat are their own series.
    """
    if id.startswith("season:"):
        return ":".join(id.split(":", 2)[:2])
    if id.startswith("last:"):
        return id
    return id.partition(":")[0]


def check(spec: WindowSpec, field: str) -> WindowSpec:
    """A window's normal form, so that equal meanings compare equal. `field` is where it stands.

    Raises:
        Malformed: a field is outside its form, or does not go with this window; it is named.
    """
    kind = _kind_of(spec.name, field)
    every, duration = _repetition(spec, kind, field)
    if spec.keep_yesterday and kind in ("hour", "day"):
        raise Malformed(
            f"{field}.keep_yesterday: not allowed for {spec.name!r}, which starts empty every day",
            hint="use compare=previous for the ranks of the window before it",
        )
    if kind in SPAN_MS or kind == "last" or every or spec.keep_yesterday:
        if not is_zone(spec.zone):
            raise Malformed(
                f"{field}.zone: {spec.zone[:80]!r} is not a time zone of the IANA database",
                hint="for example UTC, Europe/Berlin or America/New_York; names are case-sensitive",
            )
    elif spec.zone != "UTC":
        raise Malformed(
            f"{field}.zone: not allowed for {spec.name!r}",
            hint="`all` has a zone only with `keep_yesterday`, and a season only with that or"
            " `every`",
        )
    for name, value in (("grace", spec.grace), ("keep", spec.keep)):
        if value is not None and kind in ("all", "last"):
            hint = "it never closes" if kind == "all" else "its buckets are kept as long as needed"
            raise Malformed(f"{field}.{name}: not allowed for {spec.name!r}", hint=hint)
    for name, is_on in (("certify", spec.certify), ("review", spec.review)):
        if not is_on and kind in ("all", "last"):
            hint = "it never closes"
            raise Malformed(f"{field}.{name}: not allowed for {spec.name!r}", hint=hint)
    grace = _duration(spec.grace, _GRACE_MS, 0, GRACE_MS_MAX, f"{field}.grace")
    keep = _duration(spec.keep, _default_keep_ms(spec), _KEEP_MS_MIN, _KEEP_MS_MAX, f"{field}.keep")
    start, end = _bounds(spec, field, kind == "season")
    normal = WindowSpec(
        spec.name,
        spec.zone,
        grace,
        keep,
        start,
        end,
        spec.certify,
        *_calendar_options(spec, kind, field),
        _certify_after(spec, f"{field}.certify_after"),
        every,
        duration,
        spec.keep_yesterday,
        spec.review,
        _keep_finals(spec, f"{field}.keep_finals"),
    )
    if every:
        _check_schedule(normal, field)
    return normal


def _repetition(spec: WindowSpec, kind: str, field: str) -> tuple[str | None, str | None]:
    """The normal form of `every` and `duration`."""
    if spec.every is None:
        if spec.duration is not None:
            hint = "a season that does not repeat has an `end` instead"
            raise Malformed(f"{field}.duration: requires `every`", hint=hint)
        return None, None
    if kind != "season":
        raise Malformed(f"{field}.every: only allowed for a season, not {spec.name!r}")
    every_ms = parse_duration(spec.every, f"{field}.every")
    if not _EVERY_MS_MIN <= every_ms <= _EVERY_MS_MAX:
        bounds = f"{duration_text(_EVERY_MS_MIN)}..{duration_text(_EVERY_MS_MAX)}"
        raise Malformed(f"{field}.every: {spec.every} is outside {bounds}")
    duration = _duration(spec.duration, every_ms, _EVERY_MS_MIN, every_ms, f"{field}.duration")
    return duration_text(every_ms), duration


def _check_schedule(spec: WindowSpec, field: str) -> None:
    """Check the options of a repeating season against each other."""
    series, start_ms = series_of(spec), _time(spec.start, f"{field}.start")
    if start_ms < 0:
        raise Malformed(f"{field}.start: a repeating season cannot start before 1970")
    first = series.at(start_ms)
    if first is None or first.start_ms != start_ms:
        raise Malformed(
            f"{field}.start: its local time occurs twice in {spec.zone}, and this is the second",
            hint="use the first, or a time outside the repeated hour",
        )
    count = (series.grace_ms + _keep_ms(spec)) // parse_duration(str(spec.every), "every")
    if count > _OCCURRENCES_MAX:
        raise Malformed(
            f"{field}.keep: `grace` and `keep` would retain {count} occurrences; the maximum is"
            f" {_OCCURRENCES_MAX}",
            hint="final standings remain available after `keep`",
        )


def _certify_after(spec: WindowSpec, field: str) -> str | None:
    if spec.certify_after is None:
        return None
    if spec.endless or spec.slides:
        raise Malformed(f"{field}: not allowed for {spec.name!r}", hint="it never closes")
    if not spec.certify:
        raise Malformed(f"{field}: not allowed when `certify` is false")
    ms = parse_duration(spec.certify_after, field)
    if ms > _CERTIFY_AFTER_MS_MAX:
        raise Malformed(
            f"{field}: {spec.certify_after} is outside 0s..{duration_text(_CERTIFY_AFTER_MS_MAX)}",
            hint="omit it to wait for every agent",
        )
    return duration_text(ms)


def _keep_finals(spec: WindowSpec, field: str) -> str | None:
    if spec.keep_finals is not None and (spec.endless or spec.slides):
        raise Malformed(f"{field}: not allowed for {spec.name!r}", hint="it has no final standings")
    return _duration(spec.keep_finals, 0, _KEEP_MS_MIN, _KEEP_MS_MAX, field)


def _calendar_options(spec: WindowSpec, kind: str, field: str) -> tuple[Weekday | None, int | None]:
    """The normal form of `week_start` and `reset_hour`."""
    if spec.week_start is not None and kind != "week":
        raise Malformed(f"{field}.week_start: only allowed for 'week', not {spec.name!r}")
    unit = buckets_of(spec)[0].name if spec.slides else kind
    has_days = unit != "hour" and (unit in SPAN_MS or spec.keep_yesterday)
    if spec.reset_hour and not has_days:
        raise Malformed(
            f"{field}.reset_hour: not allowed for {spec.name!r}",
            hint="days, weeks, months, years and sliding windows of days have a reset hour, as do"
            " `all` and seasons with `keep_yesterday`",
        )
    week_start = None if spec.week_start == "monday" else spec.week_start
    return week_start, int(spec.reset_hour or 0) or None


def _kind_of(name: str, field: str) -> str:
    """The part of a window's name that its rules hang on."""
    if name == "all" or name in SPAN_MS:
        return name
    if _SEASON.fullmatch(name):
        return "season"
    match = _SLIDING.fullmatch(name)
    if match is not None and int(match[1]) <= _SLIDING_MAX[match[2]]:
        return "last"
    if is_sliding(name):
        hint = "last:1d to last:92d, or last:1h to last:72h"
    elif name.startswith("season:"):
        hint = "a season's name has 1 to 32 of a-z, 0-9, '.', '_', '-'"
    else:
        hint = "all, hour, day, week, month, year, season:NAME, last:7d or last:24h"
    raise Malformed(f"{field}.name: {name[:80]!r} is not a window", hint=hint)


def _duration(text: str | None, default: int, least: int, most: int, field: str) -> str | None:
    if text is None:
        return None
    ms = parse_duration(text, field)
    if not least <= ms <= most:
        raise Malformed(
            f"{field}: {text} is outside {duration_text(least)}..{duration_text(most)}",
            hint="omit it to use the default" + (f", {duration_text(default)}" if default else ""),
        )
    return None if ms == default else duration_text(ms)


def _bounds(spec: WindowSpec, field: str, season: bool) -> tuple[str | None, str | None]:
    """The normal form of start and end, which only seasons have."""
    if not season:
        for name, value in (("start", spec.start), ("end", spec.end)):
            if value is not None:
                raise Malformed(
                    f"{field}.{name}: not allowed for {spec.name!r}",
                    hint="only a season has a start and an end",
                )
        return None, None
    start_ms = _time(spec.start, f"{field}.start")
    if spec.every and spec.end is None:
        return rfc3339(start_ms), None
    end_ms = _time(spec.end, f"{field}.end")
    if end_ms <= start_ms:
        raise Malformed(
            f"{field}.end: {rfc3339(end_ms)} is not after {field}.start, {rfc3339(start_ms)}",
            hint="the end of a season is exclusive",
        )
    return rfc3339(start_ms), rfc3339(end_ms)


def _time(text: str | None, field: str) -> int:
    hint = "RFC 3339 with an offset, for example 2026-11-30T13:00:00Z"
    if text is None:
        raise Malformed(
            f"{field}: missing; a season requires `start`, and `end` or `every`", hint=hint
        )
    try:
        # The greatest time as the clock's: a season may begin at any time.
        ms = time_ms(text, TIME_MS_MAX, field)
    except OutOfRange as refused:
        raise Malformed(refused.detail, hint=hint) from None
    if not _WHOLE_MS.fullmatch(text):
        raise Malformed(
            f"{field}: {text[:40]!r} is finer than a millisecond",
            hint="use a fixed time in whole seconds; changing it later requires a reset",
        )
    return ms


@lru_cache(4096)
def series_of(spec: WindowSpec) -> Series:
    """The series of a window in its normal form that is not a sliding one."""
    assert not spec.slides, spec.name
    if spec.endless:
        return ENDLESS
    grace_ms = parse_duration(spec.grace, "grace") if spec.grace else _GRACE_MS
    keep_ms = _keep_ms(spec)
    after_ms = parse_duration(spec.certify_after, "certify_after") if spec.certify_after else None
    if spec.name in SPAN_MS:
        parts = (spec.zone, WEEKDAYS.index(spec.week_start or "monday"), int(spec.reset_hour or 0))
        return Calendar(
            spec.name, grace_ms, keep_ms, SPAN_MS[spec.name], parts, spec.certify, after_ms
        )
    start_ms = _time(spec.start, "start")
    end_ms = _time(spec.end, "end") if spec.end else TIME_MS_MAX + 1
    if spec.every:
        every_ms = parse_duration(spec.every, "every")
        duration_ms = parse_duration(spec.duration or spec.every, "duration")
        origin_ms = start_ms + zone_of(spec.zone).offset_ms(start_ms)
        fixed = ("every", "duration", "start", "zone")
        return RepeatingSeason(
            spec.name,
            grace_ms,
            keep_ms,
            duration_ms + _CLOCK_CHANGE_MS,
            (f"{spec.zone} {every_ms} {duration_ms}", start_ms, end_ms),
            spec.certify,
            after_ms,
            schedule=Schedule(spec.zone, origin_ms, every_ms, duration_ms, end_ms),
            options={name: getattr(spec, name) for name in fixed},
        )
    bounds = ("", start_ms, end_ms)
    return Season(spec.name, grace_ms, keep_ms, end_ms - start_ms, bounds, spec.certify, after_ms)


def _keep_ms(spec: WindowSpec) -> int:
    return parse_duration(spec.keep, "keep") if spec.keep else _default_keep_ms(spec)


def _default_keep_ms(spec: WindowSpec) -> int:
    if spec.every is None:
        return _KEEP_MS.get(spec.name.partition(":")[0], 0)
    periods_ms = _KEPT_PERIODS * parse_duration(spec.every, "every")
    return min(max(periods_ms, HOUR_MS), _KEEP_MS["season"])


def buckets_of(spec: WindowSpec) -> tuple[WindowSpec, int]:
    """The spec of a sliding window's buckets (days or hours), and their number.

    The buckets are kept long enough for that, and a day more for agents that are behind.
    """
    match = _SLIDING.fullmatch(spec.name)
    assert match is not None, spec.name
    count, name = int(match[1]), "day" if match[2] == "d" else "hour"
    keep_ms = max(_KEEP_MS[name], count * UNIT_MS[match[2]] + DAY_MS)
    return _kept(WindowSpec(name, spec.zone, reset_hour=spec.reset_hour), keep_ms), count


def _kept(spec: WindowSpec, keep_ms: int) -> WindowSpec:
    keep = None if keep_ms == _KEEP_MS[spec.name] else duration_text(keep_ms)
    return msgspec.structs.replace(spec, keep=keep)


def all_series(specs: Iterable[WindowSpec]) -> tuple[Series, ...]:
    """What entries are counted in: the windows themselves and the buckets of sliding ones.

    Each once: days that are a window and buckets too have its grace, and the longer keep.
    """
    specs_by_name: dict[tuple[str, str], WindowSpec] = {}
    for spec in sorted(specs, key=lambda spec: spec.slides):
        if not spec.slides:
            specs_by_name[spec.name, spec.zone] = spec
            continue
        bucket, _ = buckets_of(spec)
        known = specs_by_name.get((bucket.name, bucket.zone), bucket)
        specs_by_name[bucket.name, bucket.zone] = _kept(
            known, max(_keep_ms(known), _keep_ms(bucket))
        )
    return tuple(series_of(spec) for spec in specs_by_name.values())
