"""Selects the slow cases that only `.ci/run --release` runs."""

import re
from collections import defaultdict

from tests import tiers
from tests.releases import VERSIONS

# The parameters and fixtures whose value, if it is an integer, is a number of shards.
SHARD_PARAMETERS = {"shards", "agent", "finals", "game", "region", "regions", "ring", "started"}
# These test the simulator's oracles. Its seeds on the unchanged product always run.
PLANTED_BUGS = re.compile(r"/test_simulator\w*\.py::(\w+_is_detected|test_omitting_a_rule)")


def release_cases(items):
    """The similar cases of all modules, and the cases of long modules that tiers.toml omits.

    A case that it lists with its parameters runs even if it is similar to another.
    """
    omitted = _similar_cases(items)
    for item in items:
        listed = tiers.LONG.get(tiers.module_of(item.nodeid))
        if listed is None or not item.get_closest_marker("slow"):
            continue
        if item.name in listed:
            omitted.discard(item)
        elif item.originalname not in listed:
            omitted.add(item)
    return omitted


def _similar_cases(items):
    """One-shard twins of sharded cases, the cases of a test's middle releases, and planted bugs."""
    selected, tests = set(), defaultdict(list)
    for item in items:
        if item.get_closest_marker("every_case") or not item.get_closest_marker("slow"):
            continue
        if PLANTED_BUGS.search(item.nodeid):
            selected.add(item)
        elif hasattr(item, "callspec"):
            tests[item.path, item.originalname].append(item)
    for cases in tests.values():
        selected.update(_twins(cases), _middle(cases))
    return selected


def _twins(cases):
    for name in SHARD_PARAMETERS & cases[0].callspec.params.keys():
        parameters = [case.callspec.params for case in cases]
        twins = [each | {name: 1} for each in parameters if each[name] in (2, 4)]
        yield from (case for case in cases if case.callspec.params in twins)


def _middle(cases):
    ages = {
        case: [*VERSIONS].index(match[0])
        for case in cases
        if (match := re.search("|".join(VERSIONS), case.callspec.id))
    }
    return [case for case, age in ages.items() if min(ages.values()) < age < max(ages.values())]
