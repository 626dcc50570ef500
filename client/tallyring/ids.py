"""IDs of members, actors, counters, idempotency keys and groups. Agents store them as text."""

from __future__ import annotations

from collections.abc import Mapping
from operator import index
from typing import Any, SupportsIndex, TypeAlias, TypeVar
from uuid import UUID

from tallyring.errors import invalid

Id: TypeAlias = str | int | UUID
"""42 and "42" are the same ID. Results always contain the string."""

AnyId = TypeVar("AnyId", bound=Id)  # for the keys of a Mapping, which are invariant


def to_id(field: str, value: object) -> str:
    """Convert an ID to text, or raise Malformed. The agent checks its length and characters."""
    if isinstance(value, str):
        return value
    if type(value) is int or isinstance(value, UUID):
        return str(value)
    if isinstance(value, SupportsIndex) and not isinstance(value, bool):
        return str(index(value))
    raise invalid(field, "a string, an integer or a UUID", value)


def with_ids(fields: Mapping[str, Any]) -> dict[str, Any]:
    """Copy a row or a query, and apply `to_id` to the ID fields that are not None."""
    row = dict(fields)
    for field in ("member", "actor", "key", "group_of"):
        if row.get(field) is not None:
            row[field] = to_id(field, row[field])
    if row.get("members") is not None and not isinstance(row["members"], str):
        row["members"] = [to_id("members", member) for member in row["members"]]
    if isinstance(row.get("groups"), Mapping):
        row["groups"] = {
            name: None if group is None else to_id(f"groups.{name}", group)
            for name, group in row["groups"].items()
        }
    return row
