"""Finds out whether a folder belongs on a file system that is not mounted.

An empty mount point looks like an empty store, and may be writable. Only the machine's
configuration tells them apart.
"""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from pathlib import Path
from typing import NamedTuple

FSTAB = Path("/etc/fstab")
UNITS = Path("/etc/systemd/system")
_OCTAL_ESCAPE = re.compile(r"\\([0-7]{3})")  # fstab writes a space as \040


class _Mount(NamedTuple):
    source: str
    target: str
    options: str


def missing_mount(folder: Path) -> Path | None:
    """The mount point at or above a folder that is declared, but not mounted.

    The folder need not exist. Mount points above a mounted one do not matter.
    """
    resolved = Path(os.path.realpath(folder))
    names = {*folder.parts, *resolved.parts}
    declared = {
        Path(os.path.realpath(mount.target)): mount
        for mount in (*_fstab_mounts(), *_unit_mounts())
        # Others are not resolved, because an unreachable NFS mount could block.
        if mount.target.startswith("/") and Path(mount.target).name in names
    }
    for path in (resolved, *resolved.parents):
        # Not /proc/self/mountinfo: it lists every folder in a unit's ReadWritePaths.
        if os.path.ismount(path):
            return None
        if path in declared:
            return None if _is_bound(declared[path]) else path
    return None


def _is_bound(mount: _Mount) -> bool:
    """Whether this is an active bind mount, which `ismount` misses within one file system."""
    if {"bind", "rbind"}.isdisjoint(mount.options.split(",")):
        return False
    try:
        return Path(mount.source).samefile(mount.target)
    except PermissionError:  # the source is hidden from this user, so there is no evidence
        return True
    except OSError:
        return False


def _fstab_mounts() -> Iterator[_Mount]:
    for line in _lines(FSTAB):
        fields = [_OCTAL_ESCAPE.sub(lambda it: chr(int(it[1], 8)), each) for each in line.split()]
        match fields:
            case [source, target, _, options, *_]:
                yield _Mount(source, target, options)
            case [source, target, _]:
                yield _Mount(source, target, "")


def _unit_mounts() -> Iterator[_Mount]:
    for unit in UNITS.glob("*.mount"):
        assignments = (line.partition("=") for line in _lines(unit))
        values = {name.strip(): value.strip() for name, _, value in assignments}
        yield _Mount(values.get("What", ""), values.get("Where", ""), values.get("Options", ""))


def _lines(file: Path) -> list[str]:
    """The lines that are not comments; none if the file is missing or unreadable."""
    try:
        text = os.fsdecode(file.read_bytes())
    except OSError:
        return []
    return [line for line in text.splitlines() if not line.lstrip().startswith("#")]
