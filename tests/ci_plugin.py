"""The pytest plugin of .ci/run: unexpected skips fail, and the slowest modules are printed."""

from collections import Counter

import pytest

# The skip messages that CI accepts, and why. Do not add a dependency that .ci/run could install.
ALLOWED_SKIPS = {
    "go-redis/v9 is not in the cache": "Debian lacks go-redis 9, and CI has no Go module proxy",
    "hadolint is not installed": "CI finds no Debian or conda-forge hadolint",
}
SLOWEST_MODULES = 25

_module_seconds = Counter()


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
    _module_seconds[report.nodeid.partition("::")[0]] += report.duration


def pytest_terminal_summary(terminalreporter):
    terminalreporter.section(f"slowest modules, of {_module_seconds.total():.0f} s in all workers")
    for module, seconds in _module_seconds.most_common(SLOWEST_MODULES):
        terminalreporter.line(f"{seconds:6.0f} s  {module}")
