"""Partial board definitions, applied as a JSON merge patch (RFC 7396)."""

from __future__ import annotations

from typing import Any

import msgspec

from agent.boards.definition import Definition
from agent.entry import Number
from agent.service.validation import refuse

# These may be partial, so they are validated after merging.
_OBJECTS = {
    "score": dict[str, Number | None],
    "rate": dict[str, int | float | None],
    "add": dict[str, Any],
}
DefinitionPatch = msgspec.defstruct(
    "DefinitionPatch",
    [
        (
            field.name,
            _OBJECTS.get(field.name, field.type) | msgspec.UnsetType | None,
            msgspec.UNSET,
        )
        for field in msgspec.structs.fields(Definition)
    ],
    namespace={
        "__doc__": "The fields of a definition to change. Null restores a default, `score`,"
        " `add` and `rate` are merged, and a list replaces the whole list."
    },
    module=__name__,
    forbid_unknown_fields=True,
)


def patched(definition: Definition, patch: msgspec.Struct, score_range: object) -> Definition:
    """Apply a patch. The effective `score_range` completes a patch that names only one bound."""
    fields, changes = msgspec.to_builtins(definition), msgspec.to_builtins(patch)
    if changes.get("score"):
        fields["score"] = msgspec.to_builtins(score_range)
    try:
        return msgspec.convert(_merged(fields, changes), Definition)
    except msgspec.ValidationError as error:
        refuse(error, Definition)


def _merged(target: object, changes: dict[str, Any]) -> dict[str, Any]:
    fields = target if isinstance(target, dict) else {}
    merged = fields | {
        name: _merged(fields.get(name), value) if isinstance(value, dict) else value
        for name, value in changes.items()
    }
    return {name: value for name, value in merged.items() if value is not None}
