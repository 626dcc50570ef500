"""The tiers stay within their budgets, and tiers.toml names tests that exist."""

import re
import shutil
import subprocess
import sys
from collections import Counter
from pathlib import Path

import pytest

from tests import durations, tiers
from tests.durations import Duration


@pytest.mark.parametrize("tier", ["quick", "slow"])
def test_tier_is_within_its_budget(tier):
    seconds = durations.estimate(durations.read(), durations.counts_in_ci())[tier]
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


@pytest.fixture
def checkout(tmp_path: Path) -> Path:
    """Three modules, and the rows of two of them and of a deleted one."""
    tests = tmp_path / "checkout/tests"
    tests.mkdir(parents=True)
    shutil.copy(tiers.TESTS.with_name("Makefile"), tests.parent)
    for name in ("durations.py", "tiers.py"):
        shutil.copy(tiers.TESTS / name, tests)
    (tests / "tiers.toml").write_text("quick = []\nbudget = {quick = 10, slow = 100}\nlong = {}")
    for name in "abc":
        (tests / f"test_{name}.py").write_text("def test_it(): ...")
    rows = dict.fromkeys(("test_a.py", "test_b.py", "test_deleted.py"), Duration(1, 20, 1))
    durations.write(tests / "durations.txt", rows)
    return tests.parent


def make_durations(checkout: Path, *variables: str) -> subprocess.CompletedProcess[str]:
    command = ["make", "durations", "RUN=", f"BIN={Path(sys.executable).parent}", *variables]
    return subprocess.run(command, cwd=checkout, capture_output=True, text=True, check=False)


@pytest.mark.parametrize("source", [None, "../a clone", "../a clone/build/durations.txt"])
def test_refresh_takes_the_rows_of_a_run_and_keeps_unmeasured_ones(
    checkout: Path, source: str | None
) -> None:
    build = (checkout.with_name("a clone") if source else checkout) / "build"
    build.mkdir(parents=True)
    measured = {"test_a.py": Duration(2, 30, 1), "test_c.py": Duration(0, 50, 1)}
    durations.write(build / "durations.txt", measured)
    run = make_durations(checkout, *([f"FROM={source}"] if source else []))
    assert run.returncode == 0, run.stderr
    recorded = durations.read(checkout / "tests/durations.txt")
    assert recorded == measured | {"test_b.py": Duration(1, 20, 1)}
    assert "test_b.py\nquick: 3 s of 10 s\nslow: 100 s of 100 s\n" in run.stdout


def test_refresh_above_a_budget_fails_and_lists_the_largest_modules(checkout: Path) -> None:
    measured = {"test_a.py": Duration(2, 30, 1), "test_c.py": Duration(0, 51, 1)}
    durations.write(checkout / "run.txt", measured)
    run = make_durations(checkout, "FROM=run.txt")
    assert run.returncode != 0
    largest = re.findall(r"(\d+) s  (\S+)", run.stdout)
    assert largest == [("51", "test_c.py"), ("30", "test_a.py"), ("20", "test_b.py")]
    assert durations.read(checkout / "tests/durations.txt").items() >= measured.items()


def test_refresh_without_a_run_changes_nothing(checkout: Path) -> None:
    before = (checkout / "tests/durations.txt").read_text()
    run = make_durations(checkout)
    assert run.returncode != 0
    assert "build/durations.txt does not exist" in run.stderr
    assert (checkout / "tests/durations.txt").read_text() == before


def test_listed_paths_exist():
    assert [path for path in (*tiers.QUICK, *tiers.LONG) if not (tiers.TESTS / path).exists()] == []


@pytest.mark.slow
def test_listed_cases_exist():
    """A rename, a parameter or a new release changes IDs, and CI would silently lose the case."""
    node_ids = [f"{module}::{case}" for module, cases in tiers.LONG.items() for case in cases]
    command = [sys.executable, "-m", "pytest", "--collect-only", "-qq", *node_ids]
    run = subprocess.run(command, cwd=tiers.TESTS, capture_output=True, text=True, check=False)
    assert run.returncode == 0, run.stderr + run.stdout[-2000:]
