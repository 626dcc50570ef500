"""Writes one history in the shapes in which people save it.

A history is a list of plays, each worth 1. Every shape returns the texts of its files and the
options that a reader of the guide would pass.
"""

import csv
import io
import json
from collections import Counter
from datetime import UTC, date, datetime, time, timedelta
from itertools import accumulate
from typing import NamedTuple
from zoneinfo import ZoneInfo

FIRST_DAY = date(2039, 10, 20)  # clocks go back on 30 October in Berlin, and 6 November in New York
DAYS = 24
MEMBERS = ["/home", "Lee, Ann", "007", "Total War", "Zoë", "a|b"]
SHAPES = {}


class History(NamedTuple):
    """`plays` has pairs of an aware local time and a member. Days start at `reset_hour`."""

    plays: list
    zone: ZoneInfo
    reset_hour: int

    def day_of(self, moment):
        return (moment.replace(tzinfo=None) - timedelta(hours=self.reset_hour)).date()

    def rows(self):
        """The sorted triples of date, member and sum."""
        sums = Counter((self.day_of(moment), member) for moment, member in self.plays)
        return sorted((day, member, count) for (day, member), count in sums.items())

    def days(self):
        return sorted({day for day, _, _ in self.rows()})

    def members(self):
        return sorted({member for _, member in self.plays})

    def grid(self):
        """Each member's sum on every date, with None where it has no plays."""
        sums = {(day, member): count for day, member, count in self.rows()}
        return {each: [sums.get((day, each)) for day in self.days()] for each in self.members()}


class Saved(NamedTuple):
    files: list[str]
    options: list[str]


def random_history(random, zone, reset_hour):
    """Members start and pause at random. One plays in every hour, also while clocks change."""
    zone = ZoneInfo(zone)
    start = datetime.combine(FIRST_DAY, time(reset_hour), zone).astimezone(UTC)
    hours = [start + timedelta(hours=hour) for hour in range(DAYS * 24)]
    plays = [(hour + timedelta(minutes=30), MEMBERS[0]) for hour in hours]
    for member in MEMBERS:
        for day in range(random.randrange(5), DAYS):
            count = random.choice([0, random.randint(1, 9), random.randint(10, 40)])
            for _ in range(count):
                moment = hours[day * 24] + timedelta(seconds=random.randrange(86_400))
                plays.append((moment, member))
    plays += [(hours[12], MEMBERS[0])] * random.randint(1_000, 1_500)  # needs a thousands separator
    plays = [(moment.astimezone(zone), member) for moment, member in sorted(plays)]
    return History(plays, zone, reset_hour)


def table(rows, **dialect):
    text = io.StringIO()
    csv.writer(text, **dialect).writerows(rows)
    return text.getvalue()


def plain(rows):
    return table([("date", "member", "score"), *rows])


def shape(function):
    SHAPES[function.__name__] = function
    return function


@shape
def plain_rows(history):
    return Saved([plain(history.rows())], [])


@shape
def running_totals(history):
    rows = [
        (day, member, total)
        for member, sums in history.grid().items()
        for day, total in zip(history.days(), accumulate(n or 0 for n in sums), strict=True)
    ]
    return Saved([plain(sorted(rows, reverse=True))], ["--running-totals", "--no-baseline"])


@shape
def lifetime_totals_with_a_file_per_day(history):
    days = [history.days()[0] - timedelta(days=1), *history.days()]
    totals = {
        member: [*accumulate((n or 0 for n in sums), initial=10_000 * len(member))]
        for member, sums in history.grid().items()
    }
    files = [
        plain((day, member, totals[member][index]) for member in totals)
        for index, day in enumerate(days)
    ]
    return Saved(files, ["--running-totals", "--baseline"])


@shape
def midnights_in_utc(history):
    rows = [(f"{day} 00:00:00+00:00", *rest) for day, *rest in history.rows()]
    return Saved([plain(rows)], ["--midnights", "dates"])


@shape
def local_midnights_written_in_utc(history):
    rows = [
        (datetime.combine(day, time(), history.zone).astimezone(UTC), *rest)
        for day, *rest in history.rows()
    ]
    return Saved([plain(rows)], ["--midnights", "dates"])


@shape
def midnights_as_unix_times(history):
    rows = [
        {"at": int(datetime.combine(day, time(), UTC).timestamp()), "member": member, "score": n}
        for day, member, n in history.rows()
    ]
    return Saved([json.dumps(rows)], ["--midnights", "dates"])


@shape
def overlapping_exports(history):
    """The first export was made during its last day."""
    rows, days = history.rows(), history.days()
    first = [(day, m, n // 2 if day == days[15] else n) for day, m, n in rows if day <= days[15]]
    return Saved([plain(first), plain(row for row in rows if row[0] >= days[8])], ["--later-wins"])


def with_daily_totals(history, label, *, comes_first):
    rows = []
    for day in history.days():
        own = [row for row in history.rows() if row[0] == day]
        total = [(day, label, sum(row[2] for row in own))]
        rows += total + own if comes_first else own + total
    return rows


@shape
def a_total_below_each_day(history):
    rows = with_daily_totals(history, "Total", comes_first=False)
    return Saved([plain([*rows, ("Grand Total", "", len(history.plays))])], ["--total-row", "skip"])


@shape
def an_unlabelled_total_above_each_day(history):
    rows = with_daily_totals(history, "All pages", comes_first=True)
    return Saved([plain(rows)], ["--total-row", "skip"])


@shape
def a_total_below_the_header(history):
    rows = [("", "", len(history.plays), "Grand total"), *history.rows()]
    return Saved([plain(rows)], ["--total-row", "skip"])


@shape
def one_row_per_play_in_local_time(history):
    rows = [(f"{moment:%Y-%m-%d %H:%M:%S}", member) for moment, member in history.plays]
    options = ["--at-column", "played_at", "--member-column", "player", "--count-rows"]
    return Saved([table([("played_at", "player"), *rows])], options)


@shape
def one_row_per_play_in_utc(history):
    rows = [(moment.astimezone(UTC).isoformat(), member) for moment, member in history.plays]
    return Saved([table([("at", "member"), *rows])], ["--count-rows"])


@shape
def compact_hours(history):
    sums = Counter((f"{moment:%Y%m%d%H}", member) for moment, member in history.plays)
    return Saved([plain((*key, count) for key, count in sums.items())], [])


@shape
def one_file_per_member(history):
    files, options = [], ["--score-column", "views"]
    for member in history.members():
        rows = [(day, count) for day, name, count in history.rows() if name == member]
        files.append(table([("date", "views"), *rows]))
        options += ["--member", member]
    return Saved(files, options)


@shape
def one_column_per_member(history):
    days = zip(history.days(), *history.grid().values(), strict=True)
    rows = [(*row, sum(filter(None, row[1:]))) for row in days]
    text = table([("Date", *history.members(), "Total"), *rows], delimiter=";")
    return Saved([text], ["--columns", "members", "--total-row", "skip"])


@shape
def one_field_per_member(history):
    rows = [
        {"date": str(day)} | {name: count for each, name, count in history.rows() if each == day}
        for day in history.days()
    ]
    text = "\n".join(map(json.dumps, rows))
    return Saved([text], ["--columns", "members"])


@shape
def one_column_per_date_with_running_totals(history):
    headers = [f"{day.month}/{day.day}/{day:%y}" for day in history.days()]
    rows = [
        (member, 51.5, *accumulate(n or 0 for n in sums)) for member, sums in history.grid().items()
    ]
    options = [
        "--columns",
        "dates",
        "--member-column",
        "Region",
        "--running-totals",
        "--no-baseline",
    ]
    return Saved([table([("Region", "Lat", *headers), *rows])], options)


@shape
def pivot_table(history):
    grid = history.grid()
    grid["Grand Total"] = [sum(filter(None, day)) for day in zip(*grid.values(), strict=True)]
    rows = [(member, *sums, sum(filter(None, sums))) for member, sums in grid.items()]
    header = ("Row Labels", *(f"{day:%d-%b-%Y}" for day in history.days()), "Grand Total")
    options = ["--columns", "dates", "--member-column", "Row Labels", "--total-row", "skip"]
    return Saved([table([("Sum of views", "Column Labels"), header, *rows])], options)


@shape
def psql_csv(history):
    options = ["--at-column", "day", "--member-column", "page", "--score-column", "views"]
    return Saved([table([("day", "page", "views"), *history.rows()], lineterminator="\n")], options)


@shape
def spreadsheet_from_the_us(history):
    rows = [(f"{d.month}/{d.day}/{d.year} 0:00", m, f"{n:,}") for d, m, n in history.rows()]
    total = ("Total", "", f"{len(history.plays):,}")
    options = ["--at-column", "Day", "--member-column", "Page", "--score-column", "Views"]
    options += ["--decimal-mark", ".", "--midnights", "dates", "--total-row", "skip"]
    return Saved(["\ufeff" + table([("Day", "Page", "Views"), *rows, total])], options)


@shape
def months(history):
    sums = Counter((f"{history.day_of(moment):%Y-%m}", member) for moment, member in history.plays)
    return Saved([plain((*key, count) for key, count in sums.items())], [])


@shape
def one_column_per_year(history):
    sums = Counter(member for _, member in history.plays)
    rows = [(member, "NA", count) for member, count in sums.items()]
    return Saved([table([("member", 2038, 2039), *rows])], ["--columns", "dates"])
