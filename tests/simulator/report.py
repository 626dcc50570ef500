"""Runs one seed, reports on it, and shortens a failing script."""

from __future__ import annotations

import traceback
from collections.abc import Sequence
from contextlib import ExitStack
from dataclasses import dataclass, replace
from functools import partial

from tests.simulator.agent import SimulatedAgent
from tests.simulator.ending import Ending
from tests.simulator.events import Event, told
from tests.simulator.faults import MakeDisk
from tests.simulator.group_events import has_groups
from tests.simulator.rules import WithoutRules, patched
from tests.simulator.script import Settings, script_of, settings_of
from tests.simulator.shard_events import has_deletions, has_past_imports
from tests.simulator.shards.deletions import DeletionWorld
from tests.simulator.shards.families import FamilyWorld, has_family
from tests.simulator.shards.items import ItemWorld, has_items
from tests.simulator.shards.leagues import LeagueWorld
from tests.simulator.shards.merges import has_merges
from tests.simulator.shards.past_imports import PastWorld
from tests.simulator.shards.sign_ins import SignInWorld
from tests.simulator.shards.world import ShardedWorld
from tests.simulator.sqlite_disk import sqlite_disks
from tests.simulator.world import World

STEPS = 150
PROBLEMS_SHOWN_MAX = 10
SHRINK_RUNS_MAX = 2_000


@dataclass(frozen=True, slots=True)
class Report:
    """What a run found.

    ok: whether nothing was wrong; else `problems` says what, the first of them first.
    faults: by kind, how many faults really happened.
    events, exchanges: how many there were.
    writes: how many writes were committed and followed to the end.
    theme: what the run was mostly about.
    trace: what happened, line by line, if it was asked for.
    script: the shortest script that fails, as sentences, if it was asked for.
    command: the command that repeats this run.
    """

    seed: int
    ok: bool
    problems: tuple[str, ...]
    faults: dict[str, int]
    events: int
    exchanges: int
    agents: int
    command: str
    writes: int = 0
    theme: str = ""
    trace: tuple[str, ...] = ()
    script: tuple[str, ...] = ()


def simulate(
    seed: int,
    *,
    steps: int = STEPS,
    agents: int | None = None,
    theme: str | None = None,
    omit: frozenset[str] = frozenset(),
    store: str = "memory",
    trace: bool = False,
    shrink: bool = False,
) -> Report:
    """Run one seed.

    Args:
        steps: how many events the script has.
        agents: how many agents begin; by default the seed decides (2 to 6).
        theme: what the run is mostly about (script.THEMES); by default the seed decides.
        omit: letters of rules that are left out (rules.RULES).
        store: what the agents' disks are: in "memory", or the files of their own store ("sqlite").
            The result is the same.
        trace: also say what happened.
        shrink: if the run fails, report the shortest script found that still fails.
    """
    settings = replace(settings_of(seed, steps, agents, theme, omit), sqlite=store == "sqlite")
    script: Sequence[Event] = script_of(settings)
    world = play(settings, script, trace=trace)
    if world.problems and shrink:
        script = shortest(settings, script)
        world = play(settings, script, trace=trace)
    options = f"--seed {seed}"
    options += "" if steps == STEPS else f" --steps {steps}"
    options += "" if agents is None else f" --agents {agents}"
    options += "" if theme is None else f" --theme {theme}"
    options += f" --omit {','.join(sorted(omit))}" if omit else ""
    options += "" if store == "memory" else f" --store {store}"
    return Report(
        seed=seed,
        ok=not world.problems,
        problems=tuple(world.problems[:PROBLEMS_SHOWN_MAX]),
        faults=dict(sorted((kind, times) for kind, times in world.seen.items() if times)),
        events=len(script),
        exchanges=world.exchanges,
        agents=settings.agents,
        command=f'make simulate ARGS="{options}"',
        writes=world.writes,
        theme=settings.theme,
        trace=tuple(world.trace),
        script=tuple(told(event) for event in script) if world.problems and shrink else (),
    )


def play(
    settings: Settings, script: Sequence[Event], *, trace: bool = False
) -> World | ShardedWorld:
    """Play a script and heal; an exception of the product is a problem."""
    agent_type = WithoutRules if settings.omit else SimulatedAgent
    with patched(settings.omit), ExitStack() as stack:
        make_disk: MakeDisk = partial(agent_type.store_type, omit=settings.omit)
        if settings.sqlite:
            make_disk = stack.enter_context(sqlite_disks())
        sharded = LeagueWorld if has_groups(settings.seed) else ShardedWorld
        sharded = FamilyWorld if has_family(settings.seed) else sharded
        sharded = ItemWorld if has_items(settings.seed) else sharded
        sharded = SignInWorld if has_merges(settings.seed) else sharded
        sharded = PastWorld if has_past_imports(settings.seed) else sharded
        sharded = DeletionWorld if has_deletions(settings.seed) else sharded
        world = (
            sharded(settings, make_disk, trace=trace)
            if settings.theme == "shards"
            else World(settings, agent_type, make_disk, trace=trace)
        )
        try:
            if isinstance(world, ShardedWorld):
                world.play(script)
            else:
                _play_and_heal(world, script)
        except Exception as error:  # noqa: BLE001 -- the finding must carry the seed that leads to it
            where = traceback.extract_tb(error.__traceback__)[-1]
            place = f"{where.name}, {where.filename.rsplit('/', 1)[-1]}:{where.lineno}"
            world.problems.append(f"{error!r} in {place}")
    return world


def _play_and_heal(world: World, script: Sequence[Event]) -> None:
    if world.settings.acquainted:
        Ending(world).acquaint()
    world.run(script)
    if not world.problems:
        Ending(world).heal()


def shortest(settings: Settings, script: Sequence[Event]) -> list[Event]:
    """A short script that still fails: delta debugging (Zeller, Hildebrandt, 2002)."""
    events, parts = list(script), 2
    for _ in range(SHRINK_RUNS_MAX):
        size = max(1, len(events) // parts)
        for start in range(0, len(events), size):
            fewer = events[:start] + events[start + size :]
            if play(settings, fewer).problems:
                events, parts = fewer, max(2, parts - 1)
                break
        else:
            if size == 1:
                break
            parts = min(len(events), parts * 2)
    return events
