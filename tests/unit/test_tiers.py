"""The tiers stay within their budgets, and tiers.toml names tests that exist."""

import subprocess
import sys
from collections import Counter

import pytest

from tests import durations, tiers
from tests.durations import Duration


@pytest.mark.parametrize("tier", ["quick", "slow"])
def test_tier_is_within_its_budget(tier):
    test_counts = {module: tiers.count_in_ci(module) for module in tiers.all_modules()}
    seconds = durations.estimate(durations.read(), test_counts)[tier]
    assert seconds <= tiers.BUDGET_S[tier], 'see "Budget" in tests/README.md'


def test_unrecorded_tests_cost_the_mean_of_their_module_or_folder():
    recorded = {
        "unit/test_a.py": Duration(quick_s=4, slow_s=2, tests=2),
        "integration/ring/test_b.py": Duration(quick_s=0, slow_s=30, tests=3),
    }

    def cost(module, tests):
        seconds = durations.estimate(recorded, {module: tests})
        return seconds["quick"], seconds["slow"]

    assert cost("unit/test_a.py", 2) == (4, 2)
    assert cost("unit/test_a.py", 3) == (6, 3)
    assert cost("unit/test_new.py", 2) == (6, 0)
    assert cost("integration/ring/test_new.py", 2) == (0, 20)
    assert cost("integration/new/test_new.py", 5) == (0, 36)


def test_durations_of_stages_add_up(tmp_path):
    path, module = tmp_path / "durations.txt", "unit/test_mean.py"
    for seconds, is_quick in ((1.5, True), (2, False), (4, False)):
        durations.add(path, Counter({module: seconds}), is_quick=is_quick)
    assert durations.read(path) == {module: Duration(1.5, 6, len(tiers.defined_tests(module)))}


def test_listed_paths_exist():
    assert [path for path in (*tiers.QUICK, *tiers.LONG) if not (tiers.TESTS / path).exists()] == []


@pytest.mark.slow
def test_listed_cases_exist():
    """A rename, a parameter or a new release changes IDs, and CI would silently lose the case."""
    node_ids = [f"{module}::{case}" for module, cases in tiers.LONG.items() for case in cases]
    command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", *node_ids]
    run = subprocess.run(command, cwd=tiers.TESTS, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr + run.stdout[-2000:]
