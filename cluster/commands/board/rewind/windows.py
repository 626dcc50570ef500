"""Which of a board's windows a rewind can change, and the remedy for the others."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from agent.boards.definition import COUNTERS
from agent.entry import rfc3339
from agent.limits import AHEAD_MS_MAX, PAGE_MEMBERS_MAX
from cluster.commands.common.api import Api, segment
from cluster.commands.common.terminal import CommandError

IS_FINAL = "its scores can no longer change; --affected FILE lists the members to settle with"
MAY_BE_HELD = "if it is held for review once it is certified, repeat the command then, with --to"
NEEDS_UPGRADE = "it is held for review; upgrade every agent, and repeat the command with --to"


@dataclass(frozen=True, slots=True)
class Skipped:
    """A window that may keep entries from the interval: `closed` or `certified`."""

    window: str
    reason: str
    remedy: str


def check_rule(board: str, definition: dict[str, Any]) -> None:
    """Reject a board that takes no corrections."""
    rule, remedy = definition["rule"], "ban the affected members, or use 'tallyring board reset'"
    if board == COUNTERS:
        cause, remedy = "is built in", "set the right values with 'tallyring counters set'"
    elif definition.get("results"):
        cause, remedy = "keeps its results", "remove the bad ones with 'tallyring retract'"
    elif rule not in ("sum", "best", "latest"):
        cause = f"has rule {rule!r}"
    else:
        return
    raise CommandError(f"board {board!r} {cause}, so it cannot be rewound", remedy)


def list_windows(api: Api, board: str) -> list[dict[str, Any]]:
    """The board's windows in all shards."""
    path, windows = f"/v1/boards/{segment(board)}/windows", dict[str, dict[str, Any]]()
    page = api.get(path, limit=PAGE_MEMBERS_MAX)
    if page["total"] < PAGE_MEMBERS_MAX:
        return list(page["windows"])
    for shard in range(len(api.get("/v1/ring")["shards"])):  # a merged list has only one page
        for offset in range(0, page["total"], PAGE_MEMBERS_MAX):
            for each in api.get(path, limit=PAGE_MEMBERS_MAX, offset=offset, shard=shard)[
                "windows"
            ]:
                windows.setdefault(each["window"], each)
    return list(windows.values())


def was_open(window: dict[str, Any], from_ms: int, to_ms: int) -> bool:
    """Whether a listed window could count entries during the interval."""
    if window["start"] is None:
        return bool(window["state"] == "open")
    has_begun: bool = window["start"] <= rfc3339(to_ms + AHEAD_MS_MAX)
    return has_begun and bool(window["closes_at"] > rfc3339(from_ms))


def is_held(window: dict[str, Any]) -> bool:
    """Whether a listed window is held for review."""
    return bool(window.get("final", {}).get("held"))
