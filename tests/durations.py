"""Reads and writes durations.txt, and estimates the tiers' cost from it."""

from pathlib import PurePosixPath
from typing import NamedTuple

from tests import tiers

RECORDED = tiers.TESTS / "durations.txt"
HEADER = "# Seconds in `make test`, seconds in the rest of CI, tests, module. See README.md.\n"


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
