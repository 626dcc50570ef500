"""The file in the data directory that records an agent's successor name (agent/rejoin).

Every command reads it with the configuration, so this module imports nothing slow.
"""

from __future__ import annotations

from pathlib import Path

import msgspec

from agent.errors import ConfigError

RECORD = "rejoined.json"


class NameRecord(msgspec.Struct, frozen=True):
    """The name that replaces the `configured` one.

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
