"""Reads tiers.toml. A module is named by its path within tests/, such as `unit/test_mean.py`."""

import re
import tomllib
from functools import cache
from pathlib import Path, PurePosixPath

TESTS = Path(__file__).parent
_tiers = tomllib.loads((TESTS / "tiers.toml").read_text())
QUICK, BUDGET_S, LONG = _tiers["quick"], _tiers["budget"], _tiers["long"]

QUICK_TEST_S_MAX = 60  # with its fixtures; several times the slowest test, for a busy machine


@cache
def is_quick(module):
    return any(PurePosixPath(module).is_relative_to(path) for path in QUICK)


def runs_quick_tier(config):
    return config.getoption("markexpr") == "not slow"


def module_of(node_id):
    return node_id.partition("::")[0].removeprefix("tests/")


def all_modules():
    return sorted(path.relative_to(TESTS).as_posix() for path in TESTS.rglob("test_*.py"))


def defined_tests(module):
    """The names of a module's test functions, without importing it."""
    return re.findall(r"^ *(?:async )?def (test\w*)", (TESTS / module).read_text(), re.MULTILINE)


def count_in_ci(module):
    """How many tests or listed cases of the module CI runs."""
    if module in LONG:
        return len(LONG[module])
    return max(len(defined_tests(module)), 1)  # a state machine's test is not a function
