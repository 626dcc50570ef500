"""JSON Schemas of the API's types, in a form from which generators make working clients.

msgspec's own schemas are exact, but generators read an integer without a format as 32 bits, and
turn unions into wrapper classes that are awkward at best and often do not compile.
"""

from __future__ import annotations

import re
from collections.abc import Sequence
from typing import Any, TypeAlias

import msgspec

from agent.api.http.problem import Problem
from agent.boards.definition import Members, Order, Results, Rule, Ties
from agent.boards.tiers import Move, TierSize
from agent.boards.windows.series import Weekday
from agent.entry import DecimalAmount, Score, Time
from agent.service.answers import PageAnswer
from agent.service.bulk_reads import AmongAnswer
from agent.service.finals.member import FinalMemberAnswer
from agent.service.ranks import MemberAnswer

Schema: TypeAlias = dict[str, Any]

_REF = "#/components/schemas/{name}"
_NULL = {"type": "null"}
_FORMATS = {"integer": "int64", "number": "double"}
_SHARED: dict[str, tuple[Any, str]] = {
    "Score": (Score, "A number, or an object with a number per column on a board with `columns`."),
    "EntryScore": (
        DecimalAmount | dict[str, DecimalAmount],
        "The value of an entry: a number, or an object with a number per column.",
    ),
    "Timestamp": (Time, "RFC 3339 with an offset, or Unix milliseconds."),
    "TierSize": (TierSize, "The number of members in a division, or `all` for one table."),
    # The generated C# client cannot omit an optional enum unless it has a name.
    "Rule": (Rule, "How a board combines entries into a score."),
    "Order": (Order, "Whether high or low scores rank first."),
    "Ties": (Ties, "How equal scores are ranked."),
    "MemberKind": (Members, "Whether a board's members are people."),
    "ResultStorage": (Results, "Whether a board stores each result."),
    "Move": (Move, "A promotion or a relegation in a league."),
    "Weekday": (Weekday, "The first day of a week."),
}
# If two types share a field, the later one's schema wins. A top-N page's `previous` is always null.
_READ_RESULTS = (PageAnswer, AmongAnswer, FinalMemberAnswer, Problem, MemberAnswer)


def reference(name: str) -> Schema:
    """A reference to a named schema."""
    return {"$ref": _REF.format(name=name)}


def of_type(name: str) -> Schema:
    """The schema of a JSON type. Numbers have 64 bits."""
    return {"type": name, "format": _FORMATS[name]} if name in _FORMATS else {"type": name}


def either(condition: Schema, then: Schema, otherwise: Schema) -> Schema:
    """A union of two schemas. Validators check it; generators use the language's `any` type."""
    return {"if": condition, "then": then, "else": otherwise}


def schemas_of(types: Sequence[Any]) -> tuple[list[Schema], dict[str, Schema]]:
    """Return the schema of each type, and the named schemas to which they refer."""
    schemas, structs = msgspec.json.schema_components([*types, *_READ_RESULTS], ref_template=_REF)
    shared = {name: _portable(msgspec.json.schema(kind), {}) for name, (kind, _) in _SHARED.items()}
    named = {name: _portable(schema, shared) for name, schema in structs.items()}
    for name, (_, description) in _SHARED.items():
        named[name] = {"description": description, **shared[name]}
    named["ReadResult"] = _read_result(named)
    if "ReadsAnswer" in named:
        named["ReadsAnswer"]["properties"]["reads"]["items"] = reference("ReadResult")
    return [_portable(each, shared) for each in schemas[: len(types)]], dict(sorted(named.items()))


def _read_result(named: dict[str, Schema]) -> Schema:
    """One object with the fields of every result, because results have no discriminator."""
    names = [kind.__name__ for kind in _READ_RESULTS]
    return {
        "description": f"The result of one read, with the fields of one of: {', '.join(names)}."
        " The read failed if `code` is present.",
        "type": "object",
        "properties": {
            field: schema for name in names for field, schema in named[name]["properties"].items()
        },
    }


def _portable(schema: Schema, shared: dict[str, Schema]) -> Schema:
    """Rewrite one of msgspec's schemas, referring to `shared` ones by name."""
    result = dict(schema)
    if "description" in result:
        result["description"] = re.sub(r"(?<!\n)\n(?!\n)", " ", result["description"])
    # Generators emit a default as a literal, which only works for scalars.
    if not isinstance(result.get("default", ""), str | int | float):
        del result["default"]
    if "properties" in result:
        result["properties"] = {
            name: _portable(child, shared) for name, child in result["properties"].items()
        }
    for keyword in ("items", "additionalProperties"):
        if isinstance(result.get(keyword), dict):
            result[keyword] = _portable(result[keyword], shared)
    match result.get("items"):
        case {"anyOf": [{"type": "integer" | "number"} as number, _]}:
            result["items"] = either(_NULL, _NULL, number)  # or C# cannot decode the nulls
    if "prefixItems" in result:  # a tuple, whose length `maxItems` also limits
        result["prefixItems"] = [_portable(child, shared) for child in result["prefixItems"]]
        result["items"] = {}
    if "anyOf" in result:
        return _union(result.pop("anyOf"), shared) | result
    if result.pop("multipleOf", None) == 1:  # see `Whole`
        result["type"] = "integer"
    if "enum" in result and all(isinstance(value, str) for value in result["enum"]):
        return _by_name({"type": "string", "enum": result.pop("enum")}, shared) | result
    return result | of_type(result["type"]) if "type" in result else result


def _union(options: list[Schema], shared: dict[str, Schema]) -> Schema:
    if _NULL in options:
        return {"anyOf": [_union([each for each in options if each != _NULL], shared), _NULL]}
    # A bare `int | float` is an integer that may be written as 10.0; see `Number` for fractions.
    if {"type": "integer"} in options and {"type": "number"} in options:
        options = [each for each in options if each != {"type": "number"}]
    elif of_type("number") in options:
        options = [each for each in options if each != {"type": "integer"}]
    options = [_portable(each, shared) for each in options]
    if len(options) == 1:
        return options[0]
    first, second = options
    return _by_name(either({"type": second["type"]}, second, first), shared)


def _by_name(schema: Schema, shared: dict[str, Schema]) -> Schema:
    return next((reference(name) for name in shared if shared[name] == schema), schema)
