"""Finds the copies of a database that Tallyring itself has left in the data directory."""

from __future__ import annotations

import re
from pathlib import Path

from agent.data_dir import REMOVED_FOLDER
from agent.store.backup import SCHEDULED_FOLDER
from agent.store.lists.folder import UNFINISHED, lists_folder

_SHARD_FOLDER = re.compile(r"shard-\d+(-of-\d+)")


def older_copies(database: Path) -> list[Path]:
    """The files that may hold names which have left the database.

    These are snapshots for joining agents, the databases that a restore or a split replaced, the
    folders of removed agents, and lists of final standings and backups that are being written.
    """
    folder, name = database.parent, database.name
    copies = [*folder.glob("snapshots/snapshot-*"), *folder.glob(f"{name}.before-restore-*")]
    copies += [*lists_folder(database).glob(UNFINISHED), *folder.glob(f"{SCHEDULED_FOLDER}/*")]
    if shard := _SHARD_FOLDER.fullmatch(folder.name):
        former = [each for each in folder.parent.glob("shard-*") if not each.match(f"*{shard[1]}")]
        for each in (folder.parent, *former):
            copies += [*each.glob(f"{name}*"), *each.glob("snapshots/snapshot-*")]
    return sorted([*copies, *removed_databases(database)])


def removed_databases(database: Path) -> dict[Path, Path]:
    """By folder of an agent that this one has succeeded, where it would have the same shard."""
    data_dir = database.parents[1 if _SHARD_FOLDER.fullmatch(database.parent.name) else 0]
    folders = sorted(data_dir.glob(f"{REMOVED_FOLDER}/*/"))
    return {folder: folder / database.relative_to(data_dir) for folder in folders}
