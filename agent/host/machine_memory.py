"""Reads how much memory this process may use, and how often the kernel has run out of it."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path, PurePosixPath

PROC = Path("/proc")
CGROUPS = Path("/sys/fs/cgroup")


def usable_bytes() -> int:
    """The machine's memory, or the lowest limit of this process's cgroup and its ancestors."""
    limits = [int(text) for text in map(_read, _limit_files()) if text.isdecimal()]
    return min([os.sysconf("SC_PHYS_PAGES") * os.sysconf("SC_PAGE_SIZE"), *limits])


def oom_kills() -> int:
    """How many processes Linux has killed for lack of memory, in any cgroup; 0 if unknown."""
    match = re.search(r"^oom_kill (\d+)$", _read(PROC / "vmstat"), re.MULTILINE)
    return int(match[1]) if match else 0


def _limit_files() -> Iterator[Path]:
    """Some may be missing: a container can have its own cgroup mounted as the root."""
    for line in _read(PROC / "self/cgroup").splitlines():
        _, controllers, path = line.split(":", 2)
        cgroup = PurePosixPath(path.lstrip("/"))
        for folder in (cgroup, *cgroup.parents):
            if not controllers:  # cgroup v2
                yield CGROUPS / folder / "memory.max"
            elif "memory" in controllers.split(","):
                yield CGROUPS / "memory" / folder / "memory.limit_in_bytes"


def _read(path: Path) -> str:
    try:
        return path.read_text().strip()
    except (OSError, ValueError):
        return ""
