"""Tiers and time limits apply, timeouts explain themselves, and a socket leak fails its module."""

import re
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.waiting import eventually


async def test_timeout_reports_the_last_and_expected_values():
    with pytest.raises(TimeoutError, match=r"last value: 41\s+expected: 42"):
        await eventually(lambda: 41, 0, equals=42)


async def test_timeout_reports_the_variables_of_a_condition():
    async def is_ranked():
        scores = {"ann": 5}
        return "bob" in scores

    with pytest.raises(TimeoutError, match=r"scores: \{'ann': 5\}"):
        await eventually(is_ranked, 0)


def run_pytest(folder, *arguments):
    tests = Path(__file__).parents[1]
    shutil.copy(tests / "conftest.py", folder)
    options = ["--disable-plugin-autoload", "-p", "timeout", "-Werror"]
    options += ["-o", f"pythonpath={tests.parent}"]
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


def write_modules(folder, sources):
    for module, source in sources.items():
        (folder / module).parent.mkdir(parents=True, exist_ok=True)
        (folder / module).write_text(f"import pytest\n{source}\n")


@pytest.mark.slow
def test_path_decides_the_tier_unless_a_test_is_marked_slow(tmp_path):
    sources = {
        "unit/test_a.py": "def test_folder(): ...\n@pytest.mark.slow\ndef test_marked(): ...",
        "integration/ring/test_ring.py": "def test_listed(): ...",
        "integration/ring/test_b.py": "def test_unlisted(): ...",
    }
    write_modules(tmp_path, sources)
    for tier, expected in (("not slow", {"folder", "listed"}), ("slow", {"marked", "unlisted"})):
        run = run_pytest(tmp_path, "--collect-only", "-q", "-m", tier)
        assert set(re.findall(r"::test_(\w+)", run.stdout)) == expected, run.stdout


TIME_LIMITS = """
import time
from tests import tiers, waiting

def spin(seconds):
    end_s = time.monotonic() + seconds
    while time.monotonic() < end_s:
        pass

tiers.QUICK_TEST_S_MAX = 1

@pytest.mark.timeout(100)
def test_quick():
    spin(20)

def test_waits_end_earlier():
    assert waiting.default_within_s < 1

@pytest.mark.slow
def test_slow():
    assert waiting.default_within_s == 100
    spin(1.1)
"""


@pytest.mark.slow
def test_quick_test_cannot_exceed_or_raise_its_time_limit(tmp_path):
    write_modules(tmp_path, {"unit/test_limits.py": TIME_LIMITS})
    run = run_pytest(tmp_path)
    assert re.search(r"FAILED \S+::test_quick - Failed: Timeout", run.stdout), run.stdout
    assert "1 failed, 2 passed" in run.stdout


@pytest.mark.slow
def test_leaked_socket_fails_only_its_own_module(tmp_path):
    bodies = {
        "test_1_referenced": "kept.append(socket.socket())",
        "test_2_cycle": "cycle = [socket.socket()]; cycle.append(cycle)",
        "test_3_clean": "gc.collect()",
    }
    for name, body in bodies.items():
        source = f"import gc, socket\nkept = []\ndef test(): {body}\n"
        (tmp_path / f"{name}.py").write_text(source)
    run = run_pytest(tmp_path)
    failed = re.findall(r"^(?:ERROR|FAILED) (\w+)\.py", run.stdout, re.MULTILINE)
    assert sorted(failed) == ["test_1_referenced", "test_2_cycle"], run.stdout
