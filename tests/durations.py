"""Reads and writes durations.txt, and estimates the tiers' cost from it.

`make durations` runs this module, to refresh that file from the last `.ci/run`.
"""

import sys
from collections import Counter
from pathlib import Path, PurePosixPath
from typing import NamedTuple

from tests import tiers

RECORDED = tiers.TESTS / "durations.txt"
HEADER = "# Seconds in `make test`, seconds in the rest of CI, tests, module. See README.md.\n"
MEASURED = "build/durations.txt"  # within the checkout in which .ci/run ran
LARGEST_MODULES = 15


class Duration(NamedTuple):
    quick_s: float
    slow_s: float
    tests: int

    @property
    def total_s(self):
        return self.quick_s + self.slow_s


def read(path=RECORDED):
    rows = (line.split() for line in path.read_text().splitlines() if not line.startswith("#"))
    return {
        module: Duration(float(quick_s), float(slow_s), int(tests))
        for quick_s, slow_s, tests, module in rows
    }


def add(path, module_seconds, *, is_quick):
    """Add the seconds of one of CI's stages to a file."""
    durations = read(path) if path.exists() else {}
    for module, seconds in module_seconds.items():
        row = durations.get(module) or Duration(0, 0, tiers.count_in_ci(module))
        if is_quick:
            durations[module] = row._replace(quick_s=row.quick_s + seconds)
        else:
            durations[module] = row._replace(slow_s=row.slow_s + seconds)
    write(path, durations)


def write(path: Path, durations: dict[str, Duration]) -> None:
    rows = (
        f"{row.quick_s:5.1f} {row.slow_s:5.1f} {row.tests:3} {module}\n"
        for module, row in sorted(durations.items())
    )
    path.write_text(HEADER + "".join(rows))


def estimate(recorded, test_counts):
    """Each tier's seconds for today's number of tests per module.

    A test that is newer than the record costs the mean of its module. In a new module, it costs
    the mean of its folder, or of the suite if the folder is new too.
    """
    seconds = {"quick": 0.0, "slow": 0.0}
    for module, tests in test_counts.items():
        row = recorded.get(module) or _mean_of_neighbors(recorded, module)
        share = tests / max(row.tests, 1)
        seconds["quick"] += row.quick_s * share
        seconds["slow"] += row.slow_s * share
    return seconds


def _mean_of_neighbors(recorded, module):
    folder = PurePosixPath(module).parent
    neighbors = [row for name, row in recorded.items() if PurePosixPath(name).parent == folder]
    rows = neighbors or recorded.values()
    mean_s = sum(row.total_s for row in rows) / sum(row.tests for row in rows)
    return Duration(mean_s, 0, 1) if tiers.is_quick(module) else Duration(0, mean_s, 1)


def counts_in_ci() -> dict[str, int]:
    return {module: tiers.count_in_ci(module) for module in tiers.all_modules()}


def refresh(source: Path) -> int:
    """Record a run's durations, and return the exit code: 1 if a tier exceeds its budget.

    A module that the run did not measure keeps its row, so that it still counts toward the budget.
    """
    path = source / MEASURED if source.is_dir() else source
    if not path.is_file():
        sys.exit(f"error: {path} does not exist; a complete .ci/run without options writes it")
    measured, test_counts = read(path), counts_in_ci()
    rows = read() | measured
    recorded = {module: row for module, row in rows.items() if test_counts.get(module)}
    write(RECORDED, recorded)
    print(f"Recorded {len(measured.keys() & recorded.keys())} modules from {path}.")
    for module, tests in test_counts.items():
        if tests and module not in measured:
            print(f"Not in that run, and therefore estimated: {module}")
    within_budget = [_report(tier, recorded, test_counts) for tier in tiers.BUDGET_S]
    return 0 if all(within_budget) else 1


def _report(tier: str, recorded: dict[str, Duration], test_counts: dict[str, int]) -> bool:
    """Print a tier's total, and return whether it is within its budget."""
    total_s, budget_s = estimate(recorded, test_counts)[tier], tiers.BUDGET_S[tier]
    print(f"{tier}: {total_s:,.0f} s of {budget_s:,} s")
    if total_s <= budget_s:
        return True
    print(f'  Over budget by {total_s - budget_s:,.1f} s; see "Budget" in tests/README.md.')
    module_seconds = Counter(
        {module: estimate(recorded, {module: tests})[tier] for module, tests in test_counts.items()}
    )
    for module, seconds in module_seconds.most_common(LARGEST_MODULES):
        print(f"{seconds:8.0f} s  {module}")
    return False


if __name__ == "__main__":
    sys.exit(refresh(Path(sys.argv[1]).expanduser()))
