"""Shows rank changes since yesterday in the tables of `top`, `rank` and `among`."""

from __future__ import annotations

from typing import Any

from cluster.commands.common.api import Api, is_range, segment
from cluster.commands.common.terminal import CommandError


def comparison(api: Api, board: str, window: str | None) -> str | None:
    """The value of `compare` for a window, given by its name or ID; None if it has no arrows."""
    if is_range(window):
        return None
    try:
        specs = api.get(f"/v1/boards/{segment(board)}")["definition"]["windows"]
    except CommandError:  # a public board is read without a token; else the read reports the error
        return None
    for spec in specs:
        if window is None or f"{window}:".startswith(f"{spec['name']}:"):
            return "yesterday" if spec.get("keep_yesterday") else None
    return None


def arrow(row: dict[str, Any]) -> str:
    """How a row with `compared_rank` has moved."""
    if row["compared_rank"] is None:
        return "new"
    gain = row["compared_rank"] - row["rank"]
    return f"▲{gain}" if gain > 0 else f"▼{-gain}" if gain else ""


def since(answer: dict[str, Any]) -> str:
    """A title's remark on arrows that do not count from the start of today."""
    compared = answer.get("compared", {})
    return f"; changes since {compared['taken_at']}" if compared.get("state") == "late" else ""
