"""The types in which a response states the losses of a change."""

from __future__ import annotations

from typing import Literal

import msgspec
from msgspec import UNSET, UnsetType

LossKind = Literal[
    "scores",
    "finals",
    "certification",
    "review",
    "tiers",
    "groups",
    "results",
    "keys",
    "yesterday",
    "season",
    "board",
    "unlisted",
]
Effect = Literal["deleted", "unreadable", "hidden", "shortened", "cancelled", "unknown"]


class Loss(msgspec.Struct):
    """One thing that a change destroys or hides.

    effect: `deleted` is permanent. `unreadable` data stays on disk, but cannot be read or exported.
    `hidden` data is no longer served, but can be exported. `shortened` ends or expires earlier.
    `cancelled` will not take place. `unknown` may be any of these.
    message: the loss as a sentence for an operator.
    name: the name of the window or the grouping.
    first, last, windows: the oldest and the newest affected window's ID, and their number.
    members_min: at least this many members are affected. Counting stops early on a large board.
    """

    kind: LossKind
    effect: Effect
    message: str
    generation: int | UnsetType = UNSET
    name: str | UnsetType = UNSET
    first: str | UnsetType = UNSET
    last: str | UnsetType = UNSET
    windows: int | UnsetType = UNSET
    members_min: int | UnsetType = UNSET


class Losses(msgspec.Struct):
    """What a change destroys or hides, as stored in this region. Without `items`, nothing is lost.

    unknown_shards: the shards that did not respond. An item of the kind `unlisted` says so too.
    advice: in a preview, how to keep a copy of the data first.
    tag: in a preview, the value for `if_losses`, which applies the change only if it still has
        these losses.
    """

    items: list[Loss]
    unknown_shards: list[int]
    advice: list[str]
    tag: str | UnsetType = UNSET


class DroppedTier(msgspec.Struct):
    """A league's tier whose members lose it. `members` is null if a shard did not respond."""

    grouping: str
    tier: str
    members: int | None


class DeletedLists(msgspec.Struct):
    """The final standings of one window name that a change deletes.

    first, last: the oldest and the newest window's ID.
    lists, bytes: the number and size of their files on this agent, including earlier versions.
    """

    generation: int
    first: str
    last: str
    lists: int
    bytes: int


def plural(count: int, noun: str) -> str:
    """A number with its noun, for a message: `1 window`, `2,000 windows`."""
    return f"{count:,} {noun}" if count == 1 else f"{count:,} {noun}s"
