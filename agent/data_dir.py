"""The data directory: its default location, and its record of the agent's successor name.

Every command reads both with the configuration, so this module imports nothing slow.
"""

from __future__ import annotations

import sqlite3
from contextlib import closing, suppress
from pathlib import Path

import msgspec

from agent.errors import ConfigError

LEGACY_DATA_DIR = Path("data")
"""The default before version 0.2.0, relative to the working directory."""

RECORD = "rejoined.json"
REMOVED_FOLDER = "removed"


def default_data_dir(config_folder: Path, ring: str, agent: str) -> Path:
    """Return `data` next to the configuration file, or LEGACY_DATA_DIR if the agent has data there.

    If both hold a database, the legacy one wins: an upgrade must not switch databases.
    """
    default = config_folder / "data"
    with suppress(OSError):  # the working directory may be inaccessible or deleted
        if default.resolve() != LEGACY_DATA_DIR.resolve() and any(
            _may_belong_to(database, ring, agent)
            for pattern in ("tallyring.db", "shard-*-of-*/tallyring.db")
            for database in LEGACY_DATA_DIR.glob(pattern)
        ):
            return LEGACY_DATA_DIR
    return default


def _may_belong_to(database: Path, ring: str, agent: str) -> bool:
    """Whether a database is this agent's. An unreadable one counts, so that startup reports it."""
    try:
        with closing(sqlite3.connect(f"{database.absolute().as_uri()}?mode=ro", uri=True)) as db:
            owners = db.execute("SELECT ring, agent FROM state").fetchall()
    except sqlite3.Error:
        return True
    # A shard's ring is named RING~SHARD.COUNT.
    return (ring, agent) in [(name.partition("~")[0], owner) for name, owner in owners]


class NameRecord(msgspec.Struct, frozen=True):
    """The name that replaces the `configured` one; see agent/rejoin.

    moving_to: the folder for the removed agent's files, relative to the data directory; empty once
        they have been moved.
    """

    configured: str
    name: str
    moving_to: str = ""
    version: int = 1


def read_record(data_dir: Path) -> NameRecord | None:
    """The record; None without one.

    Raises:
        ConfigError: it is corrupt.
        OSError: it may exist, but cannot be read.
    """
    path = data_dir / RECORD
    try:
        return msgspec.json.decode(path.read_bytes(), type=NameRecord)
    except (FileNotFoundError, NotADirectoryError):
        return None
    except ValueError as error:
        hint = "delete it; an agent with agent.rejoin finds its name again"
        raise ConfigError("agent.data_dir", f"{path} is corrupt: {error}", hint=hint) from None
