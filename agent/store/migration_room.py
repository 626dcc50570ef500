"""The disk space that schema migrations need, which is checked before they change anything."""

from __future__ import annotations

import shutil
from collections import Counter
from collections.abc import Collection, Mapping
from pathlib import Path

from agent.errors import StoreError
from agent.store.scratch import temporary_folder

MARGIN_BYTES = 2**20


def check_room(pending: Mapping[Path, Collection[str]]) -> None:
    """Raise StoreError unless some databases can run their pending migrations at the same time.

    The log's blocks and its overwritten index pass through the write-ahead log, which takes up to
    the database's size. Less than as much again is needed first for a temporary copy of that index,
    and then for the blocks in the file itself. Before the migration "journal", the index has to be
    written first.
    """
    temporary = temporary_folder()
    needed, folders = Counter[int](), dict[int, Path]()

    def add(folder: Path, size_bytes: int) -> None:
        folders.setdefault(device := folder.stat().st_dev, folder)
        needed[device] += size_bytes

    for path, migrations in pending.items():
        if migrations:
            size_bytes = path.stat().st_size
            add(path.parent, size_bytes * (3 if "journal" in migrations else 2))
            if temporary.stat().st_dev != path.stat().st_dev:
                add(temporary, size_bytes)
    for device, folder in folders.items():
        needed_bytes, free_bytes = needed[device] + MARGIN_BYTES, shutil.disk_usage(folder).free
        if free_bytes < needed_bytes:
            hint = "; SQLITE_TMPDIR selects another folder" if folder is temporary else ""
            raise StoreError(
                f"{folder}: the upgrade needs {needed_bytes} bytes of free disk space, but only"
                f" {free_bytes} are available; no data was changed{hint}"
            )
