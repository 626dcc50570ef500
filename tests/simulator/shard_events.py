"""Draws the layout and the events of a sharded run from its seed."""

from __future__ import annotations

from random import Random
from typing import NamedTuple

from msgspec.structs import replace

from agent.boards.definition import Definition
from agent.boards.groupings import Grouping
from agent.boards.tiers import Tier
from agent.boards.windows.spec import WindowSpec
from tests.simulator.events import START_MS, Event, ShardStep
from tests.simulator.group_events import has_groups

BOARD = "cup"
REGIONS = ("a", "b", "c")
SHARDS_MAX = 4
MEMBERS = tuple(f"m{number}" for number in range(8))  # two in each of four shards
MODERATED = MEMBERS[:3]
MINUTE_MS = 60_000
DEADLINE_MS = 5 * MINUTE_MS
FAULTS = ("down", "isolate", "lag", "detach", "clock")
WEIGHTS = {
    "work": 100,
    "write": 30,
    "override": 5,
    "isolate": 5,
    "down": 3,
    "lag": 2,
    "detach": 2,
    "ban": 2,
    "lift": 1,
    "erase": 2,
}
TIERS = (
    Tier("low", promote=1),
    Tier("middle", promote=1, relegate=1, size=2),
    Tier("top", relegate=3, size="all"),
)
LEAGUE = Grouping("league", 3, tiers=TIERS, min_score=2)
COUNTRY = Grouping("country", lock=True)
LEAGUE_WEIGHTS = WEIGHTS | {"write": 60, "tier": 3, "country": 10, "override": 2, "ban": 4}
DELETION_WEIGHTS = WEIGHTS | {"keep": 5, "approve": 6, "clock": 2, "delete": 3}
DELETION_WEIGHTS |= {"reset": 1, "retire": 1, "override": 2}
KEEP_FINALS_MINUTES = (0, 10, 10, 60, 120)  # 0 unsets it


def has_deletions(seed: int) -> bool:
    """Whether a seed's sharded run deletes history."""
    return seed % 1_000 >= 900


def has_past_imports(seed: int) -> bool:
    """Whether a seed's sharded run imports past results."""
    return 300 <= seed % 1_000 < 400


class Layout(NamedTuple):
    """The ring at the start. `spread`: the regions where a second agent runs the odd shards."""

    shards: int
    spread: frozenset[str]
    definition: Definition


def layout_of(seed: int) -> Layout:
    """The layout of a seed."""
    r = Random(f"layout {seed}")
    window = WindowSpec("hour", grace="0s", keep="30m", certify_after=r.choice((None, "5m")))
    definition = Definition(
        rule=r.choice(("sum", "best")),
        order=r.choice(("high", "low")),
        ties=r.choice(("member", "shared")),
        windows=(window,),
        groups=(LEAGUE, COUNTRY) if has_groups(seed) else None,
    )
    if has_deletions(seed):
        definition = replace(
            definition,
            windows=(replace(window, keep_finals="10m"), WindowSpec("all")),
            groups=(replace(LEAGUE, window="hour"),) if seed % 3 else None,
            review="manual" if seed % 2 else None,
        )
    if has_past_imports(seed):
        definition = replace(definition, windows=(replace(window, keep="3h"), WindowSpec("all")))
    spread = frozenset(region for region in REGIONS if r.random() < 0.3)
    return Layout(r.choice((1, 2, 2, 4)), spread, definition)


def script_of(seed: int, steps: int) -> list[Event]:
    """The events of a seed, over about three hours, or six with deletions."""
    r, at = Random(f"shards {seed}"), START_MS
    events: list[Event] = []
    unsplit: list[str] = []
    # A slow split meets more faults, and may outlast the script.
    split_rate, split_pace = (0.05, 0.04) if seed % 4 == 2 else (0.01, 0.3)
    weights, step_ms_max = LEAGUE_WEIGHTS if has_groups(seed) else WEIGHTS, 150_000
    if has_deletions(seed):
        weights, step_ms_max = DELETION_WEIGHTS, 300_000
    for _ in range(steps):
        at += r.randint(1, step_ms_max)
        if not unsplit and r.random() < split_rate:
            unsplit = r.sample(REGIONS, len(REGIONS))
        if unsplit and r.random() < split_pace:
            events.append(ShardStep(at, "split", unsplit.pop(), chance=r.getrandbits(32)))
        else:
            events.append(step := _step(r, at, weights))
            if step.act == "isolate" and step.minutes and r.random() < 0.5:
                events += _overrides_during(r, step)
    return sorted(events, key=lambda event: event.at)


def _overrides_during(r: Random, partition: ShardStep) -> list[ShardStep]:
    """Overrides on both sides of a partition, which conflicts need."""
    regions = partition.region, r.choice(REGIONS)
    times = (partition.at + r.randrange(partition.minutes * MINUTE_MS) for _ in regions)
    return [
        ShardStep(at, "override", region, chance=r.getrandbits(32))
        for at, region in zip(times, regions, strict=True)
    ]


def _step(r: Random, at: int, weights: dict[str, int]) -> ShardStep:
    (act,) = r.choices([*weights], [*weights.values()])
    region, chance = r.choice(REGIONS), r.getrandbits(32)
    if act == "clock":  # always the same region, so that the others have the right time
        return ShardStep(at, act, REGIONS[-1], shards=tuple(range(SHARDS_MAX)), minutes=30)
    if act in ("keep", "delete"):
        number = r.choice(KEEP_FINALS_MINUTES if act == "keep" else (0, 0, 1, 2))
        return ShardStep(at, act, region, number=number)
    if act in FAULTS:
        shards = range(SHARDS_MAX) if r.random() < 0.5 else [r.randrange(r.choice((2, 4)))]
        minutes = r.choice((0, 10, 30, 70))
        return ShardStep(at, act, region, shards=tuple(shards), minutes=minutes, chance=chance)
    if act in ("write", "tier", "country"):
        return ShardStep(at, act, region, r.choice(MEMBERS), r.randint(1, 3))
    if act in ("work", "override", "approve", "reset", "retire"):
        return ShardStep(at, act, "" if act == "work" else region, chance=chance)
    return ShardStep(at, act, region, r.choice(MODERATED), chance=chance)
