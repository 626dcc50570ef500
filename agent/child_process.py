"""The environment of the Python processes that Tallyring starts."""

from __future__ import annotations

import os
import sys
from pathlib import Path

_SOURCE = Path(__file__).parents[1]


def import_environment() -> dict[str, str]:
    """Variables that give a child this process's import path, without the working directory.

    `python -m` and `python -c` search that directory first, and would execute any file in it that
    is named like a module. An entry for it is kept only if Tallyring itself is there.
    """
    entries = [entry or os.curdir for entry in sys.path if os.pathsep not in entry]
    if not _is_working_directory(_SOURCE):
        entries = [entry for entry in entries if not _is_working_directory(Path(entry))]
    return {"PYTHONSAFEPATH": "1", "PYTHONPATH": os.pathsep.join(entries)}


def _is_working_directory(path: Path) -> bool:
    try:
        return path.samefile(os.curdir)
    except OSError:
        return False
