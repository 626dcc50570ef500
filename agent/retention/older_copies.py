"""Finds the copies of a database that Tallyring itself has left in the data directory."""

from __future__ import annotations

import re
from pathlib import Path

from agent.store.backup import SCHEDULED_FOLDER
from agent.store.lists.folder import UNFINISHED, lists_folder

_SHARD_FOLDER = re.compile(r"shard-\d+(-of-\d+)")


def older_copies(database: Path) -> list[Path]:
    """The files that may hold names which have left the database.

    These are snapshots for joining agents, the databases that a restore or a split replaced, and
    lists of final standings and scheduled backups that are being written.
    """
    folder, name = database.parent, database.name
    copies = [*folder.glob("snapshots/snapshot-*"), *folder.glob(f"{name}.before-restore-*")]
    copies += [*lists_folder(database).glob(UNFINISHED), *folder.glob(f"{SCHEDULED_FOLDER}/*")]
    if shard := _SHARD_FOLDER.fullmatch(folder.name):
        former = [each for each in folder.parent.glob("shard-*") if not each.match(f"*{shard[1]}")]
        for each in (folder.parent, *former):
            copies += [*each.glob(f"{name}*"), *each.glob("snapshots/snapshot-*")]
    return sorted(copies)
