"""Validates arguments at the call, before they are queued or merged with other callers' work."""

from __future__ import annotations

import json
import re
from collections.abc import Mapping
from typing import Any

from tallyring.entry import Entry
from tallyring.errors import Malformed, invalid
from tallyring.ids import normalized

_RANGE = re.compile(r"(hour|day|week|month|year):.*\.\.")  # a season's name may contain ".." too


def is_range(window: object) -> bool:
    """Whether a window is a range, such as `day:2026-12-01..2026-12-15`."""
    return isinstance(window, str) and _RANGE.match(window) is not None


def to_id(field: str, value: object) -> str:
    """Convert an ID to text, or raise Malformed. The agent checks its length and characters."""
    text = normalized(value)
    if not isinstance(text, str):
        raise invalid(field, "a string, an integer or a UUID", value)
    return text


def with_ids(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Copy a row or a query, and apply `to_id` to the ID fields that are not None."""
    row = dict(fields)
    for field in ("member", "actor", "key", "group_of"):
        if row.get(field) is not None:
            row[field] = to_id(field, row[field])
    if row.get("members") is not None and not isinstance(row["members"], str):
        row["members"] = [to_id("members", member) for member in row["members"]]
    if "groups" in row and isinstance(row["groups"], Mapping):
        row["groups"] = {
            name: None if group is None else to_id(f"groups.{name}", group)
            for name, group in row["groups"].items()
        }
    return row


def entry_error(entry: Entry) -> Malformed | None:
    """Why an entry cannot be sent, if so. The agent checks it against the board's rules."""
    board: object = entry.board
    if not isinstance(board, str):
        return invalid("board", "a string", board)
    try:
        to_id("member", entry.member)
        if entry.actor is not None or entry.groups is not None or not isinstance(entry.key, str):
            with_ids(entry.document())
    except Malformed as error:
        return error
    for name in ("add", "score", "present", "data", "groups", "skip_closed"):
        value = getattr(entry, name)
        if value is not None and type(value) is not int:
            try:
                json.dumps(value, allow_nan=False)
            except (TypeError, ValueError):
                return invalid(name, "JSON types and finite numbers", value)
    return None
