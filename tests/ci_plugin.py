"""The pytest plugin of .ci/run: selects its cases, fails unexpected skips and records durations."""

from collections import Counter
from pathlib import Path

import pytest

from tests import durations, tiers
from tests.release_cases import release_cases

# The skip messages that CI accepts, and why. Do not add a dependency that .ci/run could install.
ALLOWED_SKIPS = {
    "go-redis/v9 is not in the cache": "Debian lacks go-redis 9, and CI has no Go module proxy",
    "hadolint is not installed": "CI finds no Debian or conda-forge hadolint",
}
SLOWEST_MODULES = 25

_module_seconds = Counter()


def pytest_addoption(parser):
    parser.addoption("--ordinary", action="store_true", help="omit the cases for --release")
    parser.addoption("--module-durations", type=Path, help="add them to this file")


def pytest_collection_modifyitems(config, items):
    if config.getoption("ordinary"):
        omitted = release_cases(items)
        items[:] = [item for item in items if item not in omitted]
        config.hook.pytest_deselected(items=[*omitted])


def _fail_unexpected_skip(report):
    if not report.skipped or hasattr(report, "wasxfail"):
        return report
    if not any(message in report.longrepr[2] for message in ALLOWED_SKIPS):
        report.outcome = "failed"
        report.longrepr = f"{report.longrepr[2]}; not in ALLOWED_SKIPS of tests/ci_plugin.py"
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport():
    return _fail_unexpected_skip((yield))


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_make_collect_report():
    return _fail_unexpected_skip((yield))


def pytest_runtest_logreport(report):
    _module_seconds[tiers.module_of(report.nodeid)] += report.duration


def pytest_terminal_summary(terminalreporter, config):
    if (path := config.getoption("module_durations")) and not hasattr(config, "workerinput"):
        durations.add(path, _module_seconds, is_quick=tiers.runs_quick_tier(config))
    terminalreporter.section(f"slowest modules, of {_module_seconds.total():.0f} s in all workers")
    for module, seconds in _module_seconds.most_common(SLOWEST_MODULES):
        terminalreporter.line(f"{seconds:6.0f} s  {module}")
