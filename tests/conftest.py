"""Suite-wide settings: tiers, seeds, virtual time, module order and a socket leak check."""

from __future__ import annotations

import gc
import socket
from collections import defaultdict
from contextlib import closing
from functools import cache
from pathlib import Path

import pytest
import structlog
from hypothesis import HealthCheck, settings

from agent.scheduling import pace
from tests import durations, tiers, waiting
from tests.delays import inject_delays
from tests.virtual_time import use_virtual_time

TESTS = Path(__file__).parent
SHORT_MODULE_S = 20  # longer modules start early, so that no worker runs one alone at the end

settings.register_profile(
    "seeded",
    derandomize=True,
    database=None,
    deadline=None,
    print_blob=True,
    suppress_health_check=[HealthCheck.too_slow],
)
# `make soak` selects this profile with --hypothesis-profile.
settings.register_profile("random", settings.get_profile("seeded"), derandomize=False)
settings.load_profile("seeded")

# As in an agent. At the default of 700, garbage collection takes a sixth of test collection.
gc.set_threshold(50_000)

missed_wake_ups = []


def _note_missed_wake_up(_logger, _level, event):
    if event["event"] == "wake_up_missed":
        missed_wake_ups.append(event["board"])
    return event


# In-process agents log every exchange, and the default console renderer is slow.
structlog.configure(
    processors=[
        _note_missed_wake_up,
        structlog.processors.add_log_level,
        structlog.processors.TimeStamper(fmt="iso"),
        structlog.processors.format_exc_info,
        structlog.processors.KeyValueRenderer(key_order=["timestamp", "level", "event"]),
    ]
)


def pytest_addoption(parser):
    parser.addoption(
        "--delay-seed",
        type=int,
        help="delay the background work of all in-process agents at random, with this seed",
    )


def pytest_configure(config):
    config.addinivalue_line("markers", "slow: not in `make test`")
    config.addinivalue_line("markers", "every_case: CI also runs its similar cases")
    config.addinivalue_line("markers", "virtual_time(delay_seed=None): runs on a virtual clock")
    config.addinivalue_line("markers", "real_time: overrides the module's `virtual_time`")


@cache
def _module(path):
    return path.relative_to(TESTS).as_posix()


def _has_quick_time_limit(item):
    return not item.get_closest_marker("slow") and item.config.getoption("delay_seed") is None


def pytest_ignore_collect(collection_path, config):
    """Each worker of the quick tier would otherwise import the slow modules to deselect them."""
    if not tiers.runs_quick_tier(config) or not collection_path.match("test_*.py"):
        return None
    return None if tiers.is_quick(_module(collection_path)) else True


def pytest_itemcollected(item):
    if not tiers.is_quick(_module(item.path)):
        item.add_marker("slow")
    if _has_quick_time_limit(item):
        # As the first marker, it overrides the test's own.
        item.add_marker(pytest.mark.timeout(tiers.QUICK_TEST_S_MAX), append=False)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(items):
    """Spread each folder's modules over the run, and finish with the short unit tests.

    Workers then run CPU-bound modules while others wait for timers, and few rings run at once.
    Long modules, and those without a duration, are spread over the first two thirds.
    """
    folders = defaultdict(list)
    for path in dict.fromkeys(item.path for item in items):
        folders[path.parent].append(path)
    starts = {
        path: 1 if folder.name == "unit" else index / len(paths)
        for folder, paths in folders.items()
        for index, path in enumerate(paths)
    }
    recorded = durations.read()
    short = {
        TESTS / module
        for module in recorded.keys() - tiers.LONG.keys()
        if recorded[module].total_s <= SHORT_MODULE_S
    }
    items.sort(key=lambda item: starts[item.path] * (3 if item.path in short else 2))


def pytest_terminal_summary(terminalreporter, config, exitstatus):
    seed = config.getoption("delay_seed")
    if seed is not None and exitstatus == pytest.ExitCode.TESTS_FAILED:
        terminalreporter.write_line(f"Repeat these delays with --delay-seed={seed}")


@pytest.fixture(scope="module", autouse=True)
def delays_in_real_time(request):
    with pytest.MonkeyPatch.context() as patch:
        if (seed := request.config.getoption("delay_seed")) is not None:
            inject_delays(patch, f"{seed} {request.node.name}")
        yield


def _virtual_time_marker(item):
    return None if item.get_closest_marker("real_time") else item.get_closest_marker("virtual_time")


@pytest.fixture(autouse=True)
def waits_end_before_the_time_limit(request):
    """`eventually` reports the values that it saw, and an interrupted event loop does not."""
    with pytest.MonkeyPatch.context() as patch:
        if _has_quick_time_limit(request.node) and not _virtual_time_marker(request.node):
            patch.setattr(waiting, "default_within_s", tiers.QUICK_TEST_S_MAX * 0.75)
        yield


@pytest.fixture(autouse=True)
def virtual_time(request):
    """Each marked test has its own delays, so that it can be repeated alone."""
    if (marker := _virtual_time_marker(request.node)) is None:
        yield
        return
    if (number := request.config.getoption("delay_seed")) is None:
        number = marker.kwargs.get("delay_seed")
    seed = f"{number} {request.node.name}"
    with pytest.MonkeyPatch.context() as patch, closing(use_virtual_time(patch, seed)):
        if number is not None:
            inject_delays(patch, seed)
        yield


@pytest.fixture(autouse=True)
def no_missed_wake_ups():
    """Fail a test in which the slow pass over all boards has found work."""
    missed_wake_ups.clear()
    yield missed_wake_ups
    assert not missed_wake_ups


@pytest.fixture(scope="module", autouse=True)
def no_leaked_sockets(request):
    """Fail the module that leaves a TCP socket open, not the test that later collects it."""
    gc.collect()
    gc.freeze()  # later collections and scans skip whatever earlier modules have left
    yield
    gc.collect()  # unreachable sockets and files emit ResourceWarning, which is an error
    leaked = _open_sockets()
    assert not leaked, f"{request.node.name} left sockets open: {leaked}"


@pytest.fixture(scope="module", autouse=True)
def no_earlier_requests():
    """The request rate paces background work, and belongs to the whole process."""
    pace.requests = pace.RequestRate()


def _open_sockets():
    return {
        candidate
        for candidate in gc.get_objects()
        if issubclass(type(candidate), socket.socket)
        and candidate.fileno() >= 0
        and candidate.type == socket.SOCK_STREAM
        and candidate.family != socket.AF_UNIX
    }
