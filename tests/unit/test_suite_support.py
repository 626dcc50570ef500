"""Each test is in one tier, timeouts explain themselves, and a socket leak fails its module."""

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
    for name in ("conftest.py", "durations.txt"):
        shutil.copy(tests / name, folder)
    options = ["--disable-plugin-autoload", "-Werror", "-o", f"pythonpath={tests.parent}"]
    command = [sys.executable, "-m", "pytest", *options, *arguments]
    return subprocess.run(command, cwd=folder, capture_output=True, text=True, check=False)


def test_folder_decides_the_tier_unless_a_marker_does(tmp_path):
    for folder, marker in (("unit", "slow"), ("ring", "smoke")):
        (tmp_path / folder).mkdir()
        (tmp_path / folder / f"test_{folder}.py").write_text(
            f"import pytest\ndef test_{folder}(): ...\n"
            f"@pytest.mark.{marker}\ndef test_{marker}(): ...\n"
        )
    for tier, expected in (("not slow", {"unit", "smoke"}), ("slow", {"ring", "slow"})):
        run = run_pytest(tmp_path, "--collect-only", "-q", "-m", tier)
        assert set(re.findall(r"::test_(\w+)", run.stdout)) == expected, run.stdout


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
