"""Windows cover time in every zone without a gap or an overlap.

The oracle is independent: the standard library's local time, instant by instant.
"""

from __future__ import annotations

from datetime import UTC, datetime, timedelta
from functools import cache
from importlib.resources import files
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest
from hypothesis import given, settings
from hypothesis import strategies as st

from agent.boards.windows.series import KEYS, Series, Window
from agent.boards.windows.spec import WindowSpec, series_of
from agent.boards.windows.zones import zone_of
from agent.limits import TIME_MS_MAX, TIME_MS_MIN

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
EPOCH = datetime(1970, 1, 1, tzinfo=UTC)
NAMES = ("hour", "day", "week", "month")
ZONES = sorted(files("tzdata").joinpath("zones").read_text("ascii").split())
FROM_MS, TO_MS = 31_536_000_000, 2_871_763_200_000  # 1971 to 2060
ID_FORMATS = {
    "hour": "hour:%Y-%m-%dT%H",
    "day": "day:%Y-%m-%d",
    "week": "week:%G-W%V",
    "month": "month:%Y-%m",
}


@cache
def python_zone(name: str) -> ZoneInfo:
    with files("tzdata").joinpath("zoneinfo", *name.split("/")).open("rb") as file:
        return ZoneInfo.from_file(file, key=name)


def local(zone: str, at_ms: int) -> datetime:
    return (EPOCH + timedelta(milliseconds=at_ms)).astimezone(python_zone(zone))


@st.composite
def zoned_times(draw: st.DrawFn) -> tuple[str, int]:
    """A time zone and a time, often near a change of the zone's UTC offset."""
    zone = draw(st.sampled_from(ZONES))
    at_ms = draw(st.integers(FROM_MS, TO_MS))
    changes = zone_of(zone).changes(at_ms - 400 * DAY_MS, at_ms)
    if len(changes) and draw(st.booleans()):
        near_ms = changes[draw(st.integers(0, len(changes) - 1))].at_ms
        step_ms = draw(st.sampled_from([-DAY_MS, -HOUR_MS, -60_000, -1, 1, 60_000, HOUR_MS]))
        return zone, near_ms + step_ms * draw(st.integers(0, 3))
    return zone, at_ms


def around(series: Series, at_ms: int, count: int) -> list[Window]:
    """The window at a time and `count` neighbours on each side, by `before` and `after`."""
    window = series.at(at_ms)
    for _ in range(count):
        assert window is not None
        window = series.before(window)
    windows = []
    for _ in range(2 * count + 1):
        assert window is not None
        windows.append(window)
        window = series.after(window)
    return windows


@pytest.mark.parametrize("name", NAMES)
@settings(max_examples=50)
@given(zoned_time=zoned_times())
def test_windows_tile_time_and_ids_sort_as_time(name: str, zoned_time: tuple[str, int]) -> None:
    zone, at_ms = zoned_time
    series = series_of(WindowSpec(name, zone))
    windows = around(series, at_ms, 4)
    assert any(window.start_ms <= at_ms < window.end_ms for window in windows)
    for one, next_one in pairwise(windows):
        assert one.end_ms == next_one.start_ms
        assert one.id < next_one.id
    for window in windows:
        assert window.start_ms < window.end_ms
        assert series.window(window.id) == window
        for inside_ms in (
            window.start_ms,
            (window.start_ms + window.end_ms) // 2,
            window.end_ms - 1,
        ):
            assert series.at(inside_ms) == window
        if window.start_ms >= FROM_MS + 25 * 365 * DAY_MS:
            assert window.end_ms - window.start_ms <= series.span_ms


@pytest.mark.parametrize("name", NAMES)
@settings(max_examples=50)
@given(zoned_time=zoned_times())
def test_window_id_matches_the_wall_clock(name: str, zoned_time: tuple[str, int]) -> None:
    zone, at_ms = zoned_time
    series = series_of(WindowSpec(name, zone))
    window = series.at(at_ms)
    assert window is not None
    local_id = local(zone, at_ms).strftime(ID_FORMATS[name])
    id_prefix = window.id[: len(local_id)]
    # The ID follows the latest wall-clock time so far, which matters after the clock is set back.
    seen = {
        local(zone, at_ms - back).strftime(ID_FORMATS[name]) for back in range(0, DAY_MS, 60_000)
    }
    seen |= {local(zone, at_ms - back).strftime(ID_FORMATS[name]) for back in (1, 1_000)}
    assert id_prefix == max(seen | {local_id})
    # A window starts at the first instant with its ID; an hour also starts at an offset change.
    first, before = local(zone, window.start_ms), local(zone, window.start_ms - 1)
    assert first.strftime(ID_FORMATS[name]) > before.strftime(ID_FORMATS[name]) or (
        name == "hour" and first.utcoffset() != before.utcoffset()
    )


@given(zoned_time=zoned_times())
def test_an_hour_has_one_offset(zoned_time: tuple[str, int]) -> None:
    zone, at_ms = zoned_time
    window = series_of(WindowSpec("hour", zone)).at(at_ms)
    assert window is not None
    inside = range(window.start_ms, window.end_ms, 30_000)
    assert len({local(zone, ms).utcoffset() for ms in (*inside, window.end_ms - 1)}) == 1


@given(zoned_time=zoned_times())
def test_offset_matches_the_standard_library(zoned_time: tuple[str, int]) -> None:
    zone, at_ms = zoned_time
    offset = local(zone, at_ms).utcoffset()
    assert timedelta(milliseconds=zone_of(zone).offset_ms(at_ms)) == offset


@pytest.mark.parametrize("name", NAMES)
@given(zone=st.sampled_from(ZONES), at_ms=st.integers(TIME_MS_MIN - DAY_MS, TIME_MS_MAX + DAY_MS))
def test_any_time_has_a_window_or_none_and_no_error(name: str, zone: str, at_ms: int) -> None:
    series = series_of(WindowSpec(name, zone))
    window = series.at(at_ms)
    if window is None:
        assert not TIME_MS_MIN + DAY_MS <= at_ms <= TIME_MS_MAX
        return
    assert window.start_ms <= at_ms < window.end_ms
    assert series.window(window.id) == window


@given(text=st.text(max_size=30), name=st.sampled_from(NAMES))
def test_window_lookup_handles_arbitrary_text(text: str, name: str) -> None:
    for window_id in (text, f"{name}:{text}", f"{name}:2026-10-25{text}"):
        for series in (series_of(WindowSpec(name, "Europe/Berlin")), KEYS):
            window = series.window(window_id)
            assert window is None or window.id == window_id


@pytest.mark.parametrize("zone", ZONES[:: len(ZONES) // 40])
def test_every_offset_change_is_found(zone: str) -> None:
    """Compare with a sample every six hours, in two years with many time zone rule changes."""
    for year in (1975, 2011):
        start_ms = (datetime(year, 1, 1, tzinfo=UTC) - EPOCH) // timedelta(milliseconds=1)
        hours = range(start_ms, start_ms + 366 * DAY_MS, 6 * HOUR_MS)
        offsets = [local(zone, ms).utcoffset() for ms in hours]
        seen = sum(one != next_one for one, next_one in pairwise(offsets))
        assert len(zone_of(zone).changes(hours[0], hours[-1])) == seen
