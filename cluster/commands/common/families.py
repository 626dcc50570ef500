"""Helps commands that read or write a whole family, whose rows differ by member and board."""

from __future__ import annotations

from pathlib import Path
from typing import Any

from cluster.commands.common.terminal import CommandError

_SEPARATOR = " on "  # no board's name has a space


def row_name(member: str, board: str | None) -> str:
    """Identify a row in a form that messages can show: `ann`, or in a family `ann on track.1`."""
    return f"{member}{_SEPARATOR}{board}" if board else member


def member_and_board(name: str) -> dict[str, str]:
    """The fields of a family's `row_name`."""
    member, _, board = name.rpartition(_SEPARATOR)
    return {"member": member, "board": board}


def check_not_expanded(described: dict[str, Any]) -> None:
    """A shell turns an unquoted `track.*` into `track.csv`, which also names one of its boards."""
    if "family" in described and Path(described["board"]).is_file():
        raise CommandError(
            f"BOARD: {described['board']!r} is also a file, so the shell may have expanded it",
            f"quote {described['family']!r}; if you mean this board, use another directory",
        )
