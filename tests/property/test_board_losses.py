"""For random boards and changes, the statement of losses equals what really disappears.

The test reads every window through the actions that users call, changes the board, lets retention
run, and reads again. All windows end at a midnight, and changes happen at noon, so nothing expires
between the two readings unless the change causes it.
"""

from contextlib import suppress
from random import Random
from typing import NamedTuple

import msgspec
import pytest

from agent.boards.definition import Definition
from agent.boards.windows.spec import name_of_id
from agent.errors import Conflict, Refused
from agent.service.boards.definitions import define_board, reset_board, retire_board
from agent.service.boards.deletion import delete_board
from agent.service.boards.losses.assessment import COUNTED_RANGES_MAX
from agent.service.finals.standings import show_final
from agent.service.score_list import list_scores
from agent.service.stored_tiers import list_tiers
from agent.service.windows import list_windows
from tests.integration.fixtures.deletion_rig import one_region, replacement

pytestmark = pytest.mark.virtual_time

BOARD = "xp"
PLAYERS = [f"p{number}" for number in range(6)]
SLIDING = ("last:2d", "last:4d")
SEASON = {"name": "season:s", "start": "2026-12-01T00:00:00Z", "end": "2026-12-04T00:00:00Z"}
CHANGES = 7
RETENTION_DAYS = 0.05  # a removed window is deleted after an hour
SEEDS_AND_SHARDS = [(seed, 2 if seed % 3 == 2 else 1) for seed in range(1, 13)]


class Reading(NamedTuple):
    """What users can read. Windows are keyed by (generation, ID).

    scores: `served`, `hidden` or `unreadable`; deleted windows are absent.
    finals: how many of `listed`, `without a generation` and `with one` find the final standings.
    tiers: the members that have a tier.
    """

    scores: dict[tuple[int, str], str]
    members: dict[tuple[int, str], set[str]]
    finals: dict[tuple[int, str], int]
    tiers: set[str]


def random_definition(random, zone, rule):
    def ending(window):
        return window | {
            "keep": random.choice(["1d", "2d", "30d", "30d"]),
            "keep_finals": random.choice([None, None, "1d", "3d"]),
            "certify": random.random() < 0.85,
        }

    day = ending({"name": "day", "zone": zone})
    candidates = [day, day, {"name": "all"}, ending({"name": "week"}), ending(SEASON)]
    windows = {each["name"]: each for each in candidates if random.random() < 0.7} or {"day": day}
    definition = {"rule": rule, "windows": [*windows.values()]}
    if "day" in windows and day["certify"] and random.random() < 0.5:
        tiers = [
            {"name": "bronze", "promote": 2},
            {"name": "silver", "promote": 1},
            {"name": "gold"},
        ]
        tiers = [*tiers[: random.choice([1, 2])], {"name": random.choice(["gold", "elite"])}]
        definition["groups"] = [{"name": "league", "size": 10, "window": "day", "tiers": tiers}]
    elif random.random() < 0.6:
        definition["windows"].append({"name": random.choice(SLIDING), "zone": zone})
    return msgspec.convert(definition, Definition)


def random_change(random, board):
    """An action and its arguments. The agent may reject it."""
    kinds = ["define"] * 6 + ["reset", "redefine", "retire", "delete"]
    kind = random.choice(["define", "delete"] if board.retired else kinds)
    if kind == "retire":
        return retire_board, {}
    if kind == "reset":
        return reset_board, {}
    if kind == "delete":
        generation = random.randint(0, board.generation)
        return delete_board, random.choice([{}, {"generation": generation}])
    zone = random.choice(["UTC", "UTC", "Europe/Berlin"])
    rule = random.choice(["best", "best", "latest"])
    definition = random_definition(random, zone, rule)
    if kind == "redefine":
        return reset_board, {"definition": definition}
    return replacement(board, definition)


def board_of(regions):
    return regions.agents["a"].queue.state.catalog.find(BOARD)


async def members_of(regions, window, generation):
    try:
        page = await regions.call(list_scores, board=BOARD, window=window, generation=generation)
    except Refused as error:
        if error.status not in (404, 409):
            raise
        return set()
    return {row.member for row in page.scores}


async def has_final(regions, window, generation):
    try:
        await regions.call(show_final, board=BOARD, window=window, generation=generation)
    except Refused:
        return False
    return True


async def read(regions, played):
    """Read all windows that were ever played."""
    board, stored = board_of(regions), await regions.scored(BOARD)
    reading = Reading({}, {}, {}, set())
    listed = set()
    if not board.retired:
        windows = (await regions.call(list_windows, board=BOARD)).windows
        listed = {each.window for each in windows if each.final}
    slidings = {(board.generation, name) for name in SLIDING}
    for key in played | slidings:
        generation, window = key
        is_latest = generation == board.generation
        if members := await members_of(regions, window, generation):
            reading.members[key] = members
            is_served = is_latest and await members_of(regions, window, None)
            reading.scores[key] = "served" if is_served else "hidden"
        elif key in stored:
            reading.scores[key] = "unreadable"
        if await has_final(regions, window, generation):
            reading.finals[key] = 1 + is_latest + (is_latest and window in listed)
    with suppress(Refused):
        page = await regions.call(list_tiers, board=BOARD, grouping="league")
        reading.tiers.update(row.member for row in page.tiers if row.source != "default")
    return reading


def real_losses(before, after):
    """(kind, effect, generation, window ID) of everything that is less accessible."""
    order = ["deleted", "unreadable", "hidden", "served"]
    losses = set()
    for key, old in before.scores.items():
        new = after.scores.get(key, "deleted")
        if order.index(new) < order.index(old):
            # A sliding window stores nothing that could show which of the two it is.
            is_gone = key[1] in SLIDING and new != "hidden"
            losses.add(("scores", "gone" if is_gone else new, *key))
    for key, old in before.finals.items():
        if after.finals.get(key, 0) < old:
            losses.add(("finals", "hidden" if key in after.finals else "deleted", *key))
    return losses


def windows_in(loss, candidates):
    """The keys of a stated range, which must have as many as it says."""
    keys = [
        (generation, window)
        for generation, window in candidates
        if (generation, name_of_id(window)) == (loss.generation, loss.name)
        and loss.first <= window <= loss.last
    ]
    assert len(keys) == loss.windows, loss
    return keys


def stated_losses(items, before):
    losses = set()
    for loss in items:
        if loss.kind not in ("scores", "finals") or loss.effect == "shortened":
            continue
        keys = windows_in(loss, before.scores if loss.kind == "scores" else before.finals)
        is_gone = loss.name in SLIDING and loss.effect != "hidden"
        losses.update((loss.kind, "gone" if is_gone else loss.effect, *key) for key in keys)
    return losses


def check_member_counts(items, before):
    for loss in [each for each in items if each.kind == "scores"][:COUNTED_RANGES_MAX]:
        keys = windows_in(loss, before.scores)
        if all(key in before.members for key in keys):
            members = len(set().union(*map(before.members.get, keys)))
            assert 0 < loss.members_min <= members
            assert loss.members_min == members or loss.windows > 1 or loss.name in SLIDING


async def play(regions, random, played):
    if not board_of(regions).retired:
        players = random.sample(PLAYERS, random.choice([1, 3, 6]))  # one leaves a shard empty
        with suppress(Refused):  # the board may have only a season that has ended
            await regions.play(BOARD, {name: random.randint(1, 99) for name in players})
    await regions.wait()
    stored = await regions.scored(BOARD)
    played.update(key for key in stored if name_of_id(key[1]) not in ("keys", "~tiers"))


async def check_change(regions, random, played):
    """Make one change, and return its losses after comparing them with the statement."""
    before = await read(regions, played)
    while True:
        old = board_of(regions)
        action, fields = random_change(random, old)
        with suppress(Conflict):
            planned = await regions.call(action, board=BOARD, preview=True, **fields)
            break
    assert board_of(regions).cells == old.cells
    items = (await regions.call(action, board=BOARD, **fields)).losses.items
    assert items == planned.losses.items
    await regions.wait(days=RETENTION_DAYS)
    after = await read(regions, played)
    assert stated_losses(items, before) == real_losses(before, after), (old.definition, fields)
    check_member_counts(items, before)
    stated_tiers = [each for each in items if (each.kind, each.effect) == ("tiers", "unreadable")]
    assert sum(each.members_min for each in stated_tiers) == len(before.tiers - after.tiers)

    # Today's window gets its final standings tomorrow, unless the statement says otherwise.
    await regions.wait(days=1 - RETENTION_DAYS)
    if not old.retired and any(
        spec.name == "day" and spec.certify for spec in old.definition.windows
    ):
        today = (old.generation, old.resolve("previous:day", regions.clock.ms).id)
        if before.scores.get(today) == "served":
            cancelled = [
                (each.generation, each.last) for each in items if each.kind == "certification"
            ]
            assert await has_final(regions, today[1], today[0]) == (today not in cancelled)
    return items


@pytest.mark.parametrize(("seed", "shards"), SEEDS_AND_SHARDS)
async def test_statement_equals_what_disappears(tmp_path, seed, shards):
    random, played, kinds = Random(seed), set(), set()
    async with one_region(tmp_path, shards) as regions:
        definition = random_definition(random, "UTC", "best")
        await regions.call(define_board, board=BOARD, definition=definition)
        for _ in range(3):
            await play(regions, random, played)
            await regions.wait(days=1)
        for _ in range(CHANGES):
            await play(regions, random, played)
            items = await check_change(regions, random, played)
            kinds.update(each.kind for each in items)
    assert "scores" in kinds, "the seed must lose some scores"
