"""Lists the fields in which two definitions of a board differ."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import msgspec

from agent.boards.definition import Definition
from agent.service.boards.descriptions import FieldChange, FullDefinition


def field_changes(before: FullDefinition, after: FullDefinition) -> list[FieldChange]:
    """List the fields in which two definitions differ."""
    old, new = msgspec.to_builtins(before), msgspec.to_builtins(after)
    return [
        FieldChange(field, old.get(field), value)
        for field, value in (dict.fromkeys(old) | new).items()
        if old.get(field) != value
    ]


def removed_fields(before: Definition, after: Definition, changes: list[FieldChange]) -> list[str]:
    """Name the options, windows and groupings that a new definition omits and thereby changes."""
    changed = {change.field for change in changes}
    old, new = (
        {"windows": msgspec.to_builtins(each.windows), "groups": [], **msgspec.to_builtins(each)}
        for each in (before, after)
    )
    return [*_omitted({field: old[field] for field in old if field in changed}, new)]


def _omitted(old: Any, new: Any) -> Iterator[str]:
    old, new = _by_name(old), _by_name(new)
    for name, value in old.items():
        if name in new:
            yield from (f"{name}.{inner}" for inner in _omitted(value, new[name]))
        elif value is not None:
            yield name


def _by_name(value: Any) -> dict[str, Any]:
    if isinstance(value, list | tuple):
        return {each["name"]: each for each in value if isinstance(each, dict) and "name" in each}
    return value if isinstance(value, dict) else {}
