"""Runs every group of `python -m bench` at its smallest size. No measured value is checked."""

import json
import os
import shutil
import signal
import subprocess
import sys
from contextlib import suppress
from pathlib import Path

import pytest

from bench.__main__ import GROUPS
from bench.postgres import find_programs
from bench.workload import CHECKOUT

SMALLEST = (
    "--players 1000 --seconds 0.05 --sustain 0.3 --search-rounds 1 --turns 1"
    " --workers 1 --boards 2,3 --days 1"
)
LOW_RATE = "--rate 20"
OWN_OPTIONS = {  # in place of LOW_RATE
    "game": "",  # a fixed rate would omit the search and the blocking workers
    "design-load": "--rate 200 --players 3200",
    "failover": f"{LOW_RATE} --seconds 0.2",
    "failover-busy": f"{LOW_RATE} --seconds 0.2",
}
NEED_NODE = {"game", "calls", "overload"}
NEED_POSTGRES = {"game", "match"}  # without it, they would omit their baseline

# The command, except that latency decides nothing: a search must find a rate on a busy machine too.
PATIENT_COMMAND = """
import sys
from bench import __main__, game_process, mix

mix.Played.holds = property(lambda played: not played.failures)
game_process.BACKLOG_S_MAX = 600
sys.exit(__main__.main())
"""


def run_command(arguments: list[str]) -> tuple[int, str]:
    """Return the exit code and output. A timeout also ends the processes that it has started."""
    command = [sys.executable, "-c", PATIENT_COMMAND, *arguments]
    with subprocess.Popen(
        command, cwd=CHECKOUT, stdout=subprocess.PIPE, text=True, start_new_session=True
    ) as process:
        try:
            output, _ = process.communicate()
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
    return process.returncode, output


@pytest.mark.timeout(900)
@pytest.mark.parametrize("group", GROUPS)
def test_group_succeeds_and_reports_its_figures(
    group: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    if group in NEED_NODE and not shutil.which("node"):
        pytest.skip("node is not installed")
    if group in NEED_POSTGRES and not find_programs():
        pytest.skip("PostgreSQL is not installed")
    if group == "design-load":  # a lone shard delays each new board by twice this time
        monkeypatch.delenv("TALLYRING_API_SHARD_READ_S")
    options = f"{SMALLEST} {OWN_OPTIONS.get(group, LOW_RATE)}".split()

    exit_code, output = run_command([group, *options, "--json", f"--data-dir={tmp_path / 'kept'}"])

    assert exit_code == 0
    figures = json.loads(output)
    assert figures
    for figure in figures:
        assert figure["min"] <= figure["median"] <= figure["max"], figure  # false for NaN
