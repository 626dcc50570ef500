"""All calls to Tallyring. Each is safe to repeat, in any region."""

import os
from contextlib import suppress
from datetime import date, datetime, time, timedelta
from typing import Any
from zoneinfo import ZoneInfo

from tallyring import Client, NotCertified, NotRanked, TooStale, Unreachable, Window, Written

# Each date starts first in this zone, and ends 26 hours later in the last one.
FIRST_ZONE = ZoneInfo("Pacific/Kiritimati")
DAY = Window(name="day", zone=FIRST_ZONE.key, grace="27h")  # one more hour for queued results

if "REGIONS" not in os.environ:
    raise SystemExit("Set REGIONS to your agents' URLs, or start local ones with: python run.py")
regions, token = os.environ["REGIONS"].split(), os.getenv("TALLYRING_TOKEN")
game = Client(regions, token=token, outbox="results.outbox")


def create_boards(window: Window = DAY) -> None:
    """Run this when you deploy. It leaves existing boards unchanged."""
    game.create("times", rule="best", order="low", decimals=1, ties="shared", windows=[window])
    game.create("likes", rule="distinct", members="items")


def start_of(day: date) -> datetime:
    """An `at` within this date's window that is not in any of its players' future."""
    return datetime.combine(day, time.min, FIRST_ZONE)


def submit(player: str, day: date, seconds: float) -> Written:
    """Record a solve. The result has no position, rank or neighbors if it was queued."""
    seconds, at, window = round(seconds, 1), start_of(day), f"day:{day}"
    return game.score("times", player, seconds, at=at, rank=window, around=1, profiles=True)


def set_like(player: str, day: date, is_liked: bool, after: str | None = None) -> str | None:
    """Like or unlike a puzzle. `after` is the position of the player's previous change."""
    change = game.like if is_liked else game.unlike
    try:
        return change("likes", str(day), player, after=after).position
    except (TooStale, Unreachable):  # that change may have been lost with its region
        return change("likes", str(day), player).position


def merge_guest(guest: str, player: str, name: str, day: date) -> str | None:
    """Name a player, and move whatever has arrived of a guest's times and like."""
    game.set_profile(player, name)
    if game.is_liked("likes", str(day), guest):  # a merge does not move likes
        set_like(player, day, is_liked=True)
        set_like(guest, day, is_liked=False)
    return game.merge_member(guest, into=player, boards=["times"]).position


def standings(player: str, day: date, after: str | None) -> dict[str, Any]:
    """What the page shows, including the write at `after` if a region has it."""
    window, me = f"day:{day}", None
    top = game.top("times", window=window, limit=5, profiles=True, after=after)
    after = after if top.includes_after else None  # do not wait for it again
    with suppress(NotRanked):
        me = game.rank("times", player, window=window, around=2, profiles=True, after=after)
    (likes,) = game.lookup("likes", [str(day)], actor=player, after=after)
    return {"top": top, "me": me, "likes": likes, **latest_winners(day)}


def latest_winners(day: date) -> dict[str, Any]:
    """Yesterday's certified winners, or earlier ones while other time zones still play."""
    for days_ago in (1, 2, 3):
        earlier = day - timedelta(days=days_ago)
        with suppress(NotCertified):
            final = game.final_top("times", f"day:{earlier}", limit=100, profiles=True)
            podium = [row for row in final if row.rank <= 3 and not row.banned]  # with ties
            return {"winners": podium, "winners_day": earlier}
    return {}
