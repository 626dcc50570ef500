"""Rejects a replacement of a board's definition that has losses.

Deployments repeat their definitions, which do not include what operators have changed since.
"""

from __future__ import annotations

from agent.boards.catalog import Board
from agent.errors import Conflict
from agent.service.boards.losses.statement import Losses

NAMED_MAX = 8  # losses in one error


def check_lossless(before: Board, after: Board, losses: Losses) -> None:
    """Raise `board_conflict` if a change has losses, or may have some in an unreachable shard."""
    items = losses.items
    if _only_adds(before, after):
        items = [each for each in items if each.kind != "unlisted"]
    if not items:
        return
    named = [each.message for each in items[:NAMED_MAX]]
    if len(items) > NAMED_MAX:
        named.append(f"and {len(items) - NAMED_MAX} more")
    raise Conflict(
        "board_conflict",
        f"definition: it has losses on board {before.name!r}. {'; '.join(named)}",
        hint="include the board's current settings, or use `create`, which keeps them. To remove"
        " something deliberately, use `update` (PATCH, or 'tallyring board update')",
    )


def _only_adds(before: Board, after: Board) -> bool:
    """Whether every window and grouping stays as it is, and keys are kept at least as long."""
    old, new = before.definition, after.definition
    assert old is not None
    assert new is not None
    return (
        all(window in new.windows for window in old.windows)
        and all(grouping in (new.groups or ()) for grouping in old.groups or ())
        and old.key_retention_ms <= new.key_retention_ms
    )
