"""The recipe for weekly gains is exact across retries, week boundaries and a partition."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager
from datetime import UTC, datetime, timedelta
from threading import Barrier
from types import SimpleNamespace
from unittest.mock import patch

import pytest
from tallyring import WindowClosed

from cluster.testing.ring import Ring
from tests.unit.documents import fences, page


class CrashError(Exception):
    """The reporting process stopped between two calls."""


@pytest.fixture(scope="module")
def guide():
    source = "".join(block.body for block in fences(page("docs/guides/gains.md")))
    exec(source, names := {})  # noqa: S102
    return SimpleNamespace(**names)


@pytest.fixture(scope="module")
def ring(guide):
    with Ring(["eu", "us"], now=datetime(2040, 1, 2, tzinfo=UTC)) as ring:
        guide.create_boards(ring.client("eu", timeout_s=60))
        ring.converge()
        yield ring


@pytest.fixture
def clients(ring):
    """Both regions' clients, one minute before the end of a week without entries."""
    ring.heal()  # a failed test may have left a partition
    sunday = ring.now + timedelta(days=13 - ring.now.weekday())
    ring.set_time(sunday.replace(hour=23, minute=59))
    return [ring.client(name, timeout_s=60) for name in ("eu", "us")]


@pytest.fixture
def report(ring, guide):
    """Reports a player's totals in order, at the ring's time."""

    def report(game, player, *totals):
        for total in totals:
            guide.report(game, player, total, ring.now)

    return report


def gains(ring, clients, window="week"):
    """The ranking in each region, after replication."""
    ring.converge()
    pages = [game.top("xp.gain", window=window) for game in clients]
    return [{row.member: row.score for row in top} for top in pages]


@contextmanager
def crash_after(game, method):
    """Lets one call of the client's method complete, and then stops its caller."""
    original = getattr(game, method)

    def crash(*arguments, **options):
        original(*arguments, **options)
        raise CrashError

    with patch.object(game, method, crash), pytest.raises(CrashError):
        yield


def test_first_repeated_and_lower_reports_are_not_gains(ring, clients, report):
    eu, us = clients
    report(eu, "ann", 5_000_000_000)
    report(eu, "bob", 0)
    assert gains(ring, clients) == [{"ann": 0, "bob": 0}] * 2
    report(eu, "ann", 5_000_000_030, 5_000_000_030, 5_000_000_010)
    report(eu, "bob", 7, 12)
    assert gains(ring, clients) == [{"ann": 30, "bob": 12}] * 2
    report(us, "ann", 5_000_000_030, 4_000_000_000, 5_000_000_031)
    assert gains(ring, clients) == [{"ann": 31, "bob": 12}] * 2


def test_gain_belongs_to_the_week_that_first_shows_it(ring, clients, guide, report):
    eu, _ = clients
    sunday = ring.now
    report(eu, "cy", 100, 150)
    report(eu, "idle", 10, 15)
    ring.advance(minutes=2)
    report(eu, "cy", 120, 150, 180)
    report(eu, "idle", 15)
    for total in (170, 180):  # delayed, while the old week is still open
        guide.report(eu, "cy", total, sunday)
    assert gains(ring, clients, "previous:week") == [{"cy": 50, "idle": 5}] * 2
    assert gains(ring, clients) == [{"cy": 30}] * 2

    ring.advance(days=70)  # the weeks with these reports have expired
    with pytest.raises(WindowClosed):
        guide.report(eu, "idle", 19, sunday)
    report(eu, "idle", 19)
    assert gains(ring, clients) == [{"idle": 4}] * 2


def test_crash_after_any_call_loses_and_repeats_nothing(ring, clients, report):
    eu, _ = clients
    methods = ("explain", "score", "write")
    for method in methods:
        for total in (100, 130):
            with crash_after(eu, method):
                report(eu, method, total)
            report(eu, method, total)
    assert gains(ring, clients) == [dict.fromkeys(methods, 30)] * 2

    for method in methods:
        with crash_after(eu, method):
            report(eu, method, 135)  # never retried
    ring.advance(minutes=2)
    for method in methods:
        report(eu, method, 142)
    assert gains(ring, clients, "previous:week") == [{"explain": 30, "score": 30, "write": 35}] * 2
    assert gains(ring, clients) == [{"explain": 12, "score": 12, "write": 7}] * 2


def test_concurrent_reports_count_the_highest_total_once(ring, clients, report):
    totals = {"same": [150, 150, 150], "different": [170, 120, 150]}
    for player in totals:
        report(clients[0], player, 100)
    ring.converge()
    ring.advance(minutes=2)
    calls = [(game, name, total) for game in clients for name in totals for total in totals[name]]
    all_have_read = Barrier(len(calls), timeout=60)

    def race(game, player, total):
        def explain(*arguments):
            explanation = game.explain(*arguments)
            all_have_read.wait()
            return explanation

        report(SimpleNamespace(explain=explain, score=game.score, write=game.write), player, total)

    with ThreadPoolExecutor(len(calls)) as pool:
        for future in [pool.submit(race, *call) for call in calls]:
            future.result()
    assert gains(ring, clients) == [{"same": 50, "different": 70}] * 2


def test_partition_within_a_week_counts_the_highest_total_once(ring, clients, report):
    eu, us = clients
    for player in ("dee", "eli"):
        report(eu, player, 100)
    ring.converge()
    ring.advance(minutes=2)
    ring.partition("us")
    report(eu, "dee", 120, 150)
    report(us, "dee", 150)
    report(eu, "eli", 120, 170)
    report(us, "eli", 110, 160)
    report(eu, "new", 500)
    report(us, "new", 540)
    assert gains(ring, clients) == [
        {"dee": 50, "eli": 70, "new": 0},
        {"dee": 50, "eli": 60, "new": 0},
    ]
    ring.heal()
    assert gains(ring, clients) == [{"dee": 50, "eli": 70, "new": 0}] * 2
    report(us, "eli", 171)
    report(us, "new", 541)
    assert gains(ring, clients) == [{"dee": 50, "eli": 71, "new": 41}] * 2


def test_partition_across_weeks_is_exact_only_with_one_region_per_player(ring, clients, report):
    eu, us = clients
    for player in ("stays", "moves"):
        report(eu, player, 100)
    ring.converge()
    ring.partition("us")
    for player in ("stays", "moves"):
        report(eu, player, 150)
    ring.advance(minutes=2)
    report(eu, "stays", 180)
    report(us, "moves", 180)
    ring.heal()
    assert gains(ring, clients, "previous:week") == [{"stays": 50, "moves": 50}] * 2
    assert gains(ring, clients) == [{"stays": 30, "moves": 80}] * 2
