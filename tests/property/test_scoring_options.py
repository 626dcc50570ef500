"""Decimals, columns, `best_of` and calendar options against oracles that share no agent code."""

import random
from datetime import UTC, datetime, timedelta
from zoneinfo import ZoneInfo

import pytest

from agent.boards.windows.series import WEEKDAYS
from agent.boards.windows.spec import WindowSpec, check, series_of
from agent.entry import Entry
from agent.replica.moderation import Retract
from agent.store.total_fold import add_up
from tests.simulator import plain
from tests.unit.core_agents import NOW_MS, TODAY, check_equal, meet, three
from tests.unit.test_score_formats import defined

COLUMNS = [
    {"name": "a", "min": -200, "max": 200},
    {"name": "b", "min": -20, "max": 20, "order": "low", "decimals": 1},
    {"name": "c", "min": -200, "max": 200},
]
# Per format: its definition, and an entry's amount from integers of which higher ones are better.
FORMATS = {
    "high": ({"decimals": 1, "ties": "shared"}, lambda a: a / 10),
    "low": ({"decimals": 2, "order": "low", "ties": "shared"}, lambda a: -a / 100),
    "columns": ({"columns": COLUMNS}, lambda a, b, c: {"a": a, "b": -b / 10, "c": c}),
}
RULES = [
    {"rule": "sum"},
    {"rule": "best"},
    {"rule": "latest"},
    {"rule": "sum", "results": "keep"},
    {"rule": "best", "results": "keep"},
    {"rule": "sum", "results": "keep", "best_of": 3},
]


def expected_of(rule, results):
    if rule["rule"] == "sum":
        best = sorted(results, reverse=True)[: rule.get("best_of")]
        return tuple(map(sum, zip(*best, strict=True)))
    return max(results) if rule["rule"] == "best" else results[-1]


@pytest.mark.parametrize("rule", RULES, ids=str)
@pytest.mark.parametrize("name", FORMATS)
@pytest.mark.parametrize("seed", range(2))
def test_scores_converge_to_the_oracle(rule, name, seed):
    rng, (fields, amount) = random.Random(seed), FORMATS[name]
    definition = defined(**rule, **fields, windows=[{"name": "day"}])
    agents, results = three(definition), {}
    space = agents[0].space("b", TODAY)
    for step in range(20):
        entries = []
        for number in range(3 * step, 3 * step + 3):
            member, key = rng.choice("mnop"), str(number)
            units = tuple(rng.randint(-3, 3) for _ in range(3 if name == "columns" else 1))
            results.setdefault(member, {})[key] = units
            value = {"add" if rule["rule"] == "sum" else "score": amount(*units)}
            entries.append(Entry(member, key=key, at=NOW_MS - 100 + number, **value))
        for agent in rng.sample(agents, rng.randint(1, 2)):
            agent.write("b", *entries)
        if "results" in rule and step % 3 == 0:
            key = max(results[member], key=results[member].get)
            del results[member][key]
            rng.choice(agents).must(Retract("b", member.encode(), key.encode(), NOW_MS, (space,)))
        reader, writer = rng.sample(agents, 2)
        reader.pull(writer, rng.choice((2, 500)))
        reader.check()
    meet(*agents)
    check_equal(agents)

    expected = {member: expected_of(rule, [*each.values()]) for member, each in results.items()}
    stored = {}
    for member, units in expected.items():
        owner = (space, member.encode())
        slots = {key[2]: value for key, value in agents[0].cells().items() if key[:2] == owner}
        standing = definition.scoring.standing_of(slots.items())
        assert definition.score_format.show(standing.score) == amount(*units)
        assert standing[:2] == plain.score(definition, slots)
        retracted = {owner[1]: {slot[1:] for slot in slots if slot[:1] == b"X"}}
        cells = [(slot, *value) for slot, value in sorted(slots.items())]
        assert add_up(owner[1], cells, retracted.get) == agents[0].total("b", TODAY, member)
        stored[member] = -standing.score if definition.low else standing.score
    assert sorted(stored, key=stored.get) == sorted(expected, key=expected.get)


def window_id(spec, ms):
    """The ID by the latest wall-clock time so far, which also covers a clock that went back."""
    moment, zone = datetime.fromtimestamp(ms // 1000, UTC), ZoneInfo(spec.zone)
    earlier = (moment - timedelta(minutes=minutes) for minutes in range(0, 75, 15))
    local = max(each.astimezone(zone).replace(tzinfo=None) for each in earlier)
    day = local - timedelta(hours=spec.reset_hour or 0)
    if spec.name == "week" and spec.week_start is None:
        return day.strftime("week:%G-W%V")
    while spec.name == "week" and day.strftime("%A").lower() != spec.week_start:
        day -= timedelta(days=1)
    return spec.name + day.strftime({"year": ":%Y", "month": ":%Y-%m"}.get(spec.name, ":%Y-%m-%d"))


@pytest.mark.parametrize("zone", ["UTC", "Europe/Berlin", "America/Havana", "Australia/Lord_Howe"])
@pytest.mark.parametrize("hour", [0, 2, 23])
def test_calendar_boundaries(zone, hour):
    kinds = [("day", None, 370), ("month", None, 14), ("year", None, 3)]
    for name, week_start, count in kinds + [("week", day, 16) for day in WEEKDAYS]:
        spec = check(WindowSpec(name, zone, week_start=week_start, reset_hour=hour), "w")
        series = series_of(spec)
        window = series.at(1_703_000_000_000)  # before the leap year 2024
        for _ in range(count):
            assert window_id(spec, window.start_ms) == window.id
            assert window_id(spec, window.end_ms - 1) == window.id
            assert series.window(window.id) == window == series.at(window.end_ms - 1)
            assert window.end_ms - window.start_ms <= series.span_ms
            following = series.after(window)
            assert (following.start_ms, following.id > window.id) == (window.end_ms, True)
            window = following


def test_a_week_is_found_only_by_its_first_day():
    series = series_of(WindowSpec("week", week_start="sunday"))
    assert series.at(NOW_MS).id == "week:2026-11-29"
    for id_ in ("week:2026-11-30", "week:2026-W49", "week:0001-01-01"):
        assert series.window(id_) is None


@pytest.mark.parametrize("order", ["high", "low"])
def test_mean_of_the_best_results(order):
    options = {"best_of": 3, "min_entries": 2, "order": order, "ties": "shared"}
    definition = defined(rule="mean", results="keep", windows=[{"name": "day"}], **options)
    rng, agents, results = random.Random(0), three(definition), {}
    space, pick = agents[0].space("b", TODAY), max if order == "high" else min
    for step in range(20):
        results[str(step)] = amount = rng.randint(-9, 9)
        rng.choice(agents).write("b", Entry("m", add=amount, key=str(step), at=NOW_MS - step))
        if step % 3 == 1:
            del results[key := pick(results, key=results.get)]
            rng.choice(agents).must(Retract("b", b"m", key.encode(), NOW_MS, (space,)))
        meet(*agents)
        check_equal(agents)
        best = sorted(results.values(), reverse=order == "high")[:3]
        expected = 1000 * sum(best) // len(best) if len(best) >= 2 else None
        standing = definition.scoring.standing(agents[0].total("b", TODAY))
        assert (standing and standing.score) == expected
