"""Draws what clients write on boards with keys, windows, actors and kept results.

Each of the themes `keyed`, `windows` and `boards` has boards of its own. A key is a real one: it is
tried at one to three agents, again at the same one, late, twice in one batch, and now and then with
other content.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace
from itertools import cycle
from random import Random

from msgspec.structs import replace as replace_spec

from agent.boards.definition import Definition
from agent.boards.rules.add_range import AddRange
from agent.boards.score_format import Column
from agent.boards.windows.spec import WindowSpec
from tests.simulator import events as ev
from tests.simulator.events import HOUR_MS, START_MS, Event, Figure
from tests.simulator.plain import ADDED, column_weights
from tests.simulator.themes import FINAL_THEMES

MEMBERS = ("ada", "bo", "cy", "dan")
ERASABLE = ("dan", "eve")
ALL, HOUR, DAY = WindowSpec("all"), WindowSpec("hour"), WindowSpec("day")
_HOURS = (
    WindowSpec("hour", grace="0s", keep="30m"),
    WindowSpec("hour", grace="5m", keep="1h"),
    WindowSpec("hour", grace="10m", keep="6h"),
)
_DAYS = (WindowSpec("day", grace="0s", keep="1h"), WindowSpec("day", grace="1h", keep="6h"))

# An occurrence ends as the run begins, on the hour.
_CUP = WindowSpec("season:cup", start="2027-01-15T05:30:00.000Z", every="1h", duration="30m")

_KEYED = tuple(
    Definition(rule="sum", key_retention=retention, windows=windows)
    for retention in ("1m", "5m", "10m")
    for windows in (
        (ALL,),
        (ALL, _HOURS[0]),
        (ALL, _HOURS[1], _DAYS[0]),
        (_HOURS[1],),
        (ALL, _HOURS[2]),
    )
)
# Of so many windows no finals are made: that has a theme of its own.
_WINDOWED = tuple(
    (replace_spec(hour, certify=False), *rest)
    for hour in _HOURS
    for rest in (
        (),
        (replace_spec(_DAYS[0], certify=False),),
        (
            replace_spec(_DAYS[1], certify=False),
            replace_spec(_CUP, grace=hour.grace, keep=hour.keep, certify=False),
        ),
        (ALL,),
    )
)
_CLOSING = tuple(
    WindowSpec("hour", grace=grace, keep=keep)
    for grace, keep in (("1s", "1m"), ("2s", "1m"), ("2s", "1h"), ("4s", "1h"))
)
_SERIES = ((ALL,), (ALL, DAY), (ALL, _HOURS[2]))
_COLUMNS = (
    Column("points", -2_000, 2_000),
    Column("penalty", -200, 200, order="low", decimals=1),
    Column("goals", -2_000, 2_000),
)


def _in_each_series(definition: Definition) -> tuple[Definition, ...]:
    return tuple(replace_spec(definition, windows=windows) for windows in _SERIES)


def _partly_limited(definitions: Iterable[Definition]) -> tuple[Definition, ...]:
    """Limit `add` in every other definition, so that regions disagree and retries meet changes."""
    limits = cycle((None, AddRange(-2, 3)))
    return tuple(replace_spec(definition, add=next(limits)) for definition in definitions)


def _keeping_results(definition: Definition) -> tuple[Definition, ...]:
    series = ((DAY,), (DAY, HOUR))
    return tuple(replace_spec(definition, results="keep", windows=windows) for windows in series)


THEME_BOARDS: dict[str, dict[str, tuple[Definition, ...]]] = {
    "keyed": {"clicks": _KEYED, "wins": _KEYED},
    "windows": {
        "clicks": _partly_limited(
            Definition(rule="sum", windows=windows, key_retention="10m") for windows in _WINDOWED
        ),
        "laps": tuple(
            Definition(rule="best", order="low", windows=windows) for windows in _WINDOWED
        ),
        "mood": tuple(Definition(rule="latest", windows=windows) for windows in _WINDOWED),
        "runs": tuple(
            Definition(rule="best", results="keep", windows=windows)
            for windows in _WINDOWED
            if ALL not in windows
        ),
        "likes": tuple(Definition(rule="distinct", windows=windows) for windows in _WINDOWED),
    },
    "boards": {
        "likes": (Definition(rule="distinct"), Definition(rule="distinct", windows=(ALL, DAY))),
        "visits": (Definition(rule="unique"), Definition(rule="unique", windows=(ALL, DAY))),
        "runs": (
            Definition(rule="best", results="keep", windows=(DAY,)),
            Definition(rule="best", results="keep", windows=(DAY, HOUR)),
        ),
        "points": (
            Definition(rule="sum", results="keep", windows=(DAY,)),
            Definition(rule="sum", results="keep", windows=(HOUR, DAY)),
        ),
        "clicks": (Definition(rule="sum", key_retention="10m"),),
        "laps": (Definition(rule="best"),),
    },
    "means": {
        "laps": tuple(replace_spec(spec, rule="mean", min_entries=3) for spec in _KEYED),
        "laps-1": _partly_limited(replace_spec(spec, rule="mean") for spec in _KEYED),
        "runs": (
            Definition(rule="mean", results="keep", min_entries=2, windows=(DAY,)),
            Definition(rule="mean", results="keep", min_entries=2, windows=(DAY, HOUR)),
        ),
    },
    "reuse": {"clicks": _in_each_series(Definition(rule="sum", key_retention="3h"))},
    "formats": {
        "clicks": _in_each_series(Definition(rule="sum", decimals=2, key_retention="10m")),
        "laps": _in_each_series(Definition(rule="best", order="low", decimals=3)),
        "stars": _in_each_series(Definition(rule="mean", decimals=1)),
        "league": _in_each_series(Definition(rule="sum", columns=_COLUMNS)),
        "records": _in_each_series(Definition(rule="best", columns=_COLUMNS)),
        "form": _in_each_series(Definition(rule="latest", columns=_COLUMNS)),
        "races": _keeping_results(Definition(rule="sum", best_of=2, decimals=1)),
        "rounds": _keeping_results(Definition(rule="sum", best_of=2, order="low")),
        "jumps": _keeping_results(Definition(rule="mean", best_of=2)),
    },
    "corrections": {
        "clicks": _in_each_series(Definition(rule="sum", key_retention="1d")),
        "league": _in_each_series(Definition(rule="sum", columns=_COLUMNS, key_retention="1d")),
        "laps": _in_each_series(Definition(rule="best", order="low", decimals=3)),
        "records": _in_each_series(Definition(rule="best")),
        "mood": _in_each_series(Definition(rule="latest")),
    },
    # The run begins with the hour: that of before closes while it lasts.
    "finals": {
        "laps": tuple(
            Definition(
                rule="best",
                order="low",
                windows=(ALL, replace_spec(_CUP, grace=hour.grace, keep=hour.keep)),
            )
            for hour in _CLOSING
        ),
        "clicks": tuple(
            Definition(rule="sum", ties="shared", key_retention="10m", windows=(ALL, hour))
            for hour in _CLOSING
        ),
        "runs": tuple(Definition(rule="sum", results="keep", windows=(hour,)) for hour in _CLOSING),
    },
}
"""By theme and board, the definitions that it may have: all of one shape. The other themes draw
from `DEFINITIONS` in script.py."""
THEME_BOARDS["deadlines"] = {
    board: tuple(
        replace_spec(
            each, windows=(*each.windows[:-1], replace_spec(each.windows[-1], certify_after=after))
        )
        for each in definitions
        for after in ("0s", "0s", "0s", "1s", None)
    )
    for board, definitions in THEME_BOARDS["finals"].items()
}
_NAMES = {
    "boards": (*MEMBERS, "eve"),
    "finals": (*MEMBERS, "eve"),
    "deadlines": (*MEMBERS, "eve"),
    "formats": ("ada", "dan"),
    "corrections": ("ada", "dan"),
}
REUSE_GAP_MS = 46 * 60_000  # far enough for a key to name a new event


class Entries:
    """Draws what clients do, with the chance of a script."""

    def __init__(self, theme: str, r: Random) -> None:
        self._theme = theme
        self._boards = THEME_BOARDS.get(theme, {})
        self._r = r
        self._key = 0
        self._results: list[tuple[Figure, int]] = []

    def definitions(self, agents: int) -> list[Event]:
        """The boards of a theme, each defined at all agents at once."""
        r = self._r
        events: list[Event] = []
        for board, known in self._boards.items():
            two = r.choice(known), r.choice(known)
            if self._theme in FINAL_THEMES and r.random() < 0.7:
                two = two[0], two[0]
            events += [
                ev.Change(START_MS, place, "define", board, r.choice(two))
                for place in range(agents)
            ]
        return events

    def change(self, at: int, place: int) -> Event:
        """A board gets other windows, or another retention."""
        board = self._r.choice(sorted(self._boards))
        return ev.Change(at, place, "define", board, self._r.choice(self._boards[board]))

    def draw(self, kind: str, at: int, place: int, agents: int) -> tuple[Event, list[Event]]:
        """What a client does now, and what it will do later."""
        match kind:
            case "moderate":
                return self._moderate(at, place), []
            case "contrary":
                return self._contrary(at, place, agents)
            case "reuse":
                first, *later = self._reuse(at, agents)
                return first, later
            case "correct" if self._r.random() < 0.3:
                first, *later = self._discounts(at, agents)
                return first, later
            case "correct":
                return self._adjust(at, place, agents)
            case _:
                return self._entries(at, place, agents)

    # --- entries ---------------------------------------------------------------------------

    def _entries(self, at: int, place: int, agents: int) -> tuple[Event, list[Event]]:
        r = self._r
        figure = self._figure(at)
        requests: list[tuple[Figure, ...]] = [(figure,)]
        if self._is_kept(figure):
            self._results.append((figure, place))
        while r.random() < 0.35:
            more = self._figure(at, figure.member)
            if r.random() < 0.3:
                requests.append((more, self._figure(at)))
            else:
                requests.append((more,))
        if r.random() < 0.15:
            requests.append((figure,))
        r.shuffle(requests)
        disk = "works"
        if all(len(request) == 1 for request in requests):
            disk = r.choice(ev.DISKS)
        later: list[Event] = []
        if figure.key is not None:
            times = r.choice((0, 1, 1, 2))
            later += [self._retry(figure, at, r.randrange(agents)) for _ in range(times)]
        if self._theme == "formats" and self._is_kept(figure):
            imported = (replace(self._figure(at, board=figure.board), imported=True),)
            later += [
                ev.Writes(at + r.randint(0, 400), r.randrange(agents), (imported,))
                for _ in range(r.randint(1, 2))
            ]
        return ev.Writes(at, place, tuple(requests), disk), later

    def _retry(self, figure: Figure, at: int, place: int) -> Event:
        """The same once more, soon or late, there or elsewhere; at times with another amount."""
        r = self._r
        when = at + r.choice((0, r.randint(0, 400), r.randint(0, 400), 90_000, 900_000, HOUR_MS))
        if self._theme in FINAL_THEMES:
            when = at + r.choice((0, r.randint(0, 400), r.randint(0, 4_000)))
        number = figure.number + (1 if figure.number and r.random() < 0.1 else 0)
        number = number or figure.number
        again = replace(figure, number=number)
        return ev.Writes(when, place, ((again,),), "works")

    def _reuse(self, at: int, agents: int) -> list[Event]:
        """One key for several events, in any order of their dates. Each reaches several agents."""
        r = self._r
        self._key += 1
        member, key = r.choice(MEMBERS[:2]), f"k{self._key}"
        events: list[Event] = []
        for gaps in r.sample(range(4), r.randint(2, 4)):
            number, at_ms = r.choice((1, 1, -1)) * 10**gaps, at - 60_000 - gaps * REUSE_GAP_MS
            request = (Figure("clicks", member, number, at_ms=at_ms, key=key),)
            events += [
                ev.Writes(at + r.choice((0, 0, 30, 400)), place, (request,))
                for place in r.sample(range(agents), r.randint(2, agents))
            ]
        return events

    def _figure(self, at: int, member: str | None = None, board: str = "") -> Figure:
        r = self._r
        if self._theme == "keyed":
            board = r.choice((*self._boards, "counters"))
        board = board or r.choice(sorted(self._boards))
        member = member or r.choice(_NAMES.get(self._theme, MEMBERS[:3]))
        rule = "sum" if board == "counters" else self._boards[board][0].rule
        at_ms: int | None = at - r.choice((0, 0, 0, 1_000, 30_000))
        if self._theme == "windows":
            at_ms = self._near_a_bound(at)
        if self._theme in FINAL_THEMES and r.random() < 0.85:
            at_ms = START_MS - r.choice((1, 1_000, 1_000, r.randint(1, 60_000)))
        key = None
        if self._is_kept(Figure(board, member, 0)) or (
            rule in ADDED and r.random() < (0.7 if self._theme == "keyed" else 0.4)
        ):
            self._key += 1
            key = f"k{self._key}"
        elif r.random() < 0.3 and self._theme not in FINAL_THEMES:
            # The oracle of corrections has no hybrid clock to order undated `latest` entries by.
            at_ms = at_ms if (self._theme, rule) == ("corrections", "latest") else None
        if self._theme in ("formats", "corrections"):
            return Figure(board, member, self._number(board), at_ms=at_ms, key=key)
        if rule in ("distinct", "unique"):
            actor = r.choice(("u1", "u2", "u3", "u4", f"v{r.randrange(40)}", "eve"))
            present = rule == "unique" or r.random() < 0.6
            return Figure(board, member, 0, at_ms=at_ms, actor=actor, present=present)
        number = r.choice((1, 1, 2, 3, 5)) * (r.choice((1, 1, 1, -1)) if rule in ADDED else 7)
        if r.random() < 0.05:
            number = 0
        return Figure(board, member, number, at_ms=at_ms, key=key)

    def _number(self, board: str) -> int:
        """An amount or score, in units of the board's last decimal place and column."""
        r, definition = self._r, self._boards[board][0]
        if definition.columns:
            first, *others = column_weights(definition)
            points = r.randint(0 if definition.rule == "sum" else 1, 3)
            return points * first + sum(r.randint(-9, 9) * weight for weight in others)
        if definition.rule in ADDED:
            return r.choice((0, 1, 2, 3, 7, 29, 57, -1, -7, -29))
        self._key += 1  # no two are equal, so that none is a retry
        return r.randint(1, 60) * 1_000 + self._key

    def _is_kept(self, figure: Figure) -> bool:
        return figure.board in self._boards and self._boards[figure.board][0].results is not None

    def late(self, at: int, place: int) -> Event:
        """An entry of the end of the last hour."""
        member = self._r.choice(MEMBERS[:3])
        return ev.Writes(at, place, ((Figure("clicks", member, 1, at_ms=at - at % HOUR_MS - 1),),))

    def _near_a_bound(self, at: int) -> int:
        """A time around the bound of an hour, or a while ago."""
        r = self._r
        bound = at - at % HOUR_MS
        return r.choice(
            (
                at,
                at,
                at - r.randint(0, 60_000),
                bound - 1,
                bound,
                bound - r.randint(0, 900_000),
                at - r.randint(0, 6 * HOUR_MS),
            )
        )

    # --- who does what to whom -------------------------------------------------------------

    def _adjust(self, at: int, place: int, agents: int) -> tuple[Event, list[Event]]:
        """A correction or import, with retries, rivals and entries at about the same time."""
        r = self._r
        board, member = r.choice(sorted(self._boards)), r.choice((*_NAMES[self._theme], "bo"))
        # One member is never corrected, because that would supersede all of its imports.
        acts = ("import",) if member == "bo" else ("set", "set", "remove", "import")

        def draw(when: int, where: int) -> ev.Adjust:
            act = r.choice(acts)
            at_ms = r.choice((None, when - r.choice((0, 300, 40_000))))
            window = r.choice((None, None, "all"))
            key = "" if at_ms is None else r.choice("abc")
            number = self._number(board)
            return ev.Adjust(when, where, act, board, member, number, window, at_ms, key)

        event = draw(at, place)
        later: list[Event] = []
        for _ in range(r.randint(0, 3)):
            when, where = at + r.choice((0, 5, 300, 30_000)), r.randrange(agents)
            match r.choice(("retry", "rival", "import", "entry", "entry")):
                case "retry":
                    number = event.number + (r.random() < 0.2)
                    later.append(replace(event, at=when, place=where, number=number))
                case "import":
                    later.append(replace(draw(when, place), act="import"))
                case "rival":
                    later.append(draw(when, where))
                case _:
                    later.append(ev.Writes(when, where, ((self._figure(when, member, board),),)))
        return event, later

    def _discounts(self, at: int, agents: int) -> list[Event]:
        """A new member's entries, which partly replicate; then discounts among other requests."""
        r = self._r
        self._key += 1
        board, member = r.choice(("clicks", "league")), f"m{self._key}"
        places = [r.randrange(agents) for _ in range(r.randint(2, 4))]
        events: list[Event] = []
        for place in places:
            figure = self._figure(at, member, board)
            retried = figure.key is not None and r.random() < 0.5
            receivers = (place, r.randrange(agents)) if retried else (place,)
            events += [ev.Writes(at, where, ((figure,),)) for where in receivers]
            peer = (place + r.randrange(1, agents)) % agents
            events.append(ev.Exchange(at + 1, place, peer, (1,), (1,), 0, False))
        for act in ("discount", *r.choices(("discount", "set", "remove", "import", "entry"), k=2)):
            when, where = at + r.choice((10, 11, 400, 30_000)), r.randrange(agents)
            if act == "entry":
                events.append(ev.Writes(when, where, ((self._figure(when, member, board),),)))
            else:
                number = r.choice(places) if act == "discount" else self._number(board)
                events.append(ev.Adjust(when, where, act, board, member, number))
        return events

    def _moderate(self, at: int, place: int) -> Event:
        r = self._r
        act = r.choice(("ban", "ban", "lift", "retract", "retract", "retract", "erase"))
        if act == "retract" and self._results:
            figure, there = r.choice(self._results[-6:])
            where = there if r.random() < 0.7 else place
            return ev.Moderate(at, where, act, figure.board, figure.member, figure.key or "")
        if act == "erase" and r.random() < 0.5:
            return ev.Moderate(at, place, act, "", r.choice(ERASABLE))
        board, member = r.choice((("", "ada"), ("laps", "ada"), ("laps", "bo")))
        until_ms = r.choice((None, at + 30_000, at + 900_000)) if act == "ban" else None
        what = "lift" if act == "lift" else "ban"
        return ev.Moderate(at, place, what, board, member, until_ms=until_ms)

    def _contrary(self, at: int, place: int, agents: int) -> tuple[Event, list[Event]]:
        r = self._r
        self._key += 1
        actor, member = f"c{self._key}", r.choice(MEMBERS[:3])
        like = Figure("likes", member, 0, actor=actor)
        when = at + r.choice((300, 1_000, 60_000, 300_000, 900_000))
        other = r.choice([other_place for other_place in range(agents) if other_place != place])
        both = (place, other) if r.random() < 0.5 else (other, place)
        later: list[Event] = [ev.Contrary(when, *both, "likes", member, actor)]
        later += [
            ev.Exchange(when - back, other, place, (1,), (1,), 0, False) for back in (200, 100)
        ]
        return ev.Writes(at, place, ((like,),)), later
