"""An operator's declaration that an agent is the first of its ring.

It is a file in the data directory and not a setting, so that it is lost with the disk: an agent
that later starts empty waits for its seeds again.
"""

from __future__ import annotations

from contextlib import suppress
from pathlib import Path

from agent.errors import StoreError

DECLARATION = "new-ring"


def declare_new_ring(folder: Path) -> None:
    """Write the declaration, also while the agent runs. Raises StoreError."""
    try:
        folder.mkdir(parents=True, exist_ok=True)
        (folder / DECLARATION).touch()
    except OSError as error:
        raise StoreError(f"{folder}: cannot be written: {error.strerror}") from error


def is_new_ring(folder: Path) -> bool:
    """Whether the declaration exists."""
    return (folder / DECLARATION).exists()


def forget_new_ring(folder: Path) -> None:
    """Remove the declaration once the agent has joined."""
    with suppress(OSError):
        (folder / DECLARATION).unlink()
