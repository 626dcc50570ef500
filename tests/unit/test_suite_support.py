"""Timeouts explain themselves, and socket leaks are attributed to the right module."""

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


def test_leaked_socket_fails_only_its_own_module(tmp_path):
    shutil.copy(Path(__file__).parents[1] / "conftest.py", tmp_path)
    bodies = {
        "test_1_referenced": "kept.append(socket.socket())",
        "test_2_cycle": "cycle = [socket.socket()]; cycle.append(cycle)",
        "test_3_clean": "gc.collect()",
    }
    for name, body in bodies.items():
        source = f"import gc, socket\nkept = []\ndef test(): {body}\n"
        (tmp_path / f"{name}.py").write_text(source)
    command = [sys.executable, "-m", "pytest", "--disable-plugin-autoload", "-Werror"]
    run = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)
    failed = re.findall(r"^(?:ERROR|FAILED) (\w+)\.py", run.stdout, re.MULTILINE)
    assert sorted(failed) == ["test_1_referenced", "test_2_cycle"], run.stdout
