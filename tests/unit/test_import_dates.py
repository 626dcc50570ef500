"""A date without a time counts in that date's windows, or is rejected."""

from datetime import UTC, date, time
from zoneinfo import ZoneInfo

import pytest

from agent.boards.windows.spec import WindowSpec
from agent.entry import rfc3339
from cluster.commands.transfer.reshaping.dates import DatePlacer

DAY = date(2027, 3, 6)
RESET_AT_4 = WindowSpec("day", reset_hour=4)


def season(start, end=None, **options):
    return WindowSpec(
        "season:cup", start=f"2027-{start}:00Z", end=end and f"2027-{end}:00Z", **options
    )


@pytest.mark.parametrize(
    ("windows", "expected"),
    [
        ([season("02-27T18:00", every="7d", duration="4h")], "03-06T18:00"),
        ([season("02-27T18:00", every="7d")], "03-06T18:00"),
        ([season("03-01T18:00", every="1d", duration="8h"), RESET_AT_4], "03-06T18:00"),
        ([season("03-01T18:00", every="1d")], "03-06T18:00"),
        ([season("03-01T23:00", every="1d", zone="Asia/Tokyo")], "03-06T00:00"),
        ([season("03-05T18:00", every="7d", duration="2d")], "03-06T00:00"),
        ([season("03-05T18:00", every="7d", duration="8h"), RESET_AT_4], "03-06T04:00"),
        ([season("03-07T18:00", every="7d", duration="4h")], "03-06T00:00"),
        ([season("03-01T00:00", "03-06T23:59")], "03-06T00:00"),
        ([season("03-06T04:00", "04-06T04:00"), RESET_AT_4], "03-06T04:00"),
        ([season("02-06T04:00", "03-06T04:00"), RESET_AT_4], "03-06T04:00"),
    ],
)
def test_date_is_placed_in_its_season(windows, expected):
    assert rfc3339(DatePlacer(tuple(windows), UTC).place(DAY).at_ms) == f"2027-{expected}:00.000Z"


@pytest.mark.parametrize(
    "windows",
    [
        (season("03-01T06:00", every="12h", duration="1h"),),
        (season("03-06T18:00", "03-06T22:00"),),
        (season("03-01T01:00", every="1d", duration="1h"), RESET_AT_4),
    ],
)
def test_doubtful_date_needs_a_time_of_day(windows):
    with pytest.raises(ValueError, match="--time-of-day"):
        DatePlacer(windows, UTC).place(DAY)
    placed = DatePlacer(windows, ZoneInfo("Europe/Berlin"), time(19, 30)).place(DAY)
    assert rfc3339(placed.at_ms) == "2027-03-06T18:30:00.000Z"
