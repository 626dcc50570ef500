"""Runs a `tallyring` command in a process of its own, and can measure it."""

from __future__ import annotations

import asyncio
import json
import sys
import time
from pathlib import Path
from typing import Any, NamedTuple

from bench.load import LoadError

# A child inherits its parent's peak memory, so a small process starts and measures the command.
_MEASURE = """
import resource, subprocess, sys
code = subprocess.call([sys.executable, "-m", "cluster.cli", *sys.argv[1:]])
peak = resource.getrusage(resource.RUSAGE_CHILDREN).ru_maxrss
print(peak / (2**20 if sys.platform == "darwin" else 2**10))
sys.exit(code)
"""


class Measured(NamedTuple):
    """A command's JSON output, its duration and its peak resident memory."""

    output: dict[str, Any]
    seconds: float
    peak_mib: float


async def measure(*arguments: str) -> Measured:
    """Run a command with `--json`; LoadError if it fails."""
    started = time.perf_counter()
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", _MEASURE, *arguments, "--json", stdout=asyncio.subprocess.PIPE
    )
    lines = (await process.communicate())[0].splitlines()
    if process.returncode:
        raise LoadError(f"tallyring {' '.join(arguments)} failed: {lines}")
    return Measured(json.loads(lines[0]), time.perf_counter() - started, float(lines[-1]))


async def start_restore(store: Path, config: Path) -> asyncio.subprocess.Process:
    """Start to restore a stopped agent from its latest backup."""
    command = sys.executable, "-m", "cluster.cli", "restore", store, "latest", "--config", config
    return await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.DEVNULL)
