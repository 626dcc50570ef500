"""Rejects a change whose losses the caller has not agreed to."""

from __future__ import annotations

import hashlib

import msgspec

from agent.boards.catalog import Board
from agent.boards.definition_changes import tag_of
from agent.errors import Conflict
from agent.service.boards.losses.statement import Losses

NAMED_MAX = 8  # losses in one error


def losses_tag(board: Board | None, losses: Losses) -> str:
    """A digest of a board's version and of what a change of it loses.

    Members count to two significant digits. Otherwise no preview of a board that keeps gaining
    members could be confirmed. Messages are omitted, because they have the exact numbers.
    """
    items = [msgspec.structs.replace(loss, message="", members_min=0) for loss in losses.items]
    counts = [f"{loss.members_min or 0:.1e}" for loss in losses.items]
    content = msgspec.json.encode([board and tag_of(board), items, counts, losses.unknown_shards])
    return hashlib.sha256(content).hexdigest()[:16]


def check_as_previewed(board: Board | None, losses: Losses, previewed_tag: str) -> None:
    """Raise `board_conflict` if a change no longer has the losses of its preview."""
    if losses_tag(board, losses) != previewed_tag:
        raise Conflict(
            "board_conflict",
            "the board or the losses have changed since the preview, so nothing was changed",
            hint="repeat the preview, and confirm the losses that it lists",
        )


def check_lossless(before: Board, after: Board, losses: Losses) -> None:
    """Raise `board_conflict` if a change has losses, or may have some in an unreachable shard.

    Deployments repeat their definitions, which do not include what operators have changed since.
    """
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
