"""Rewords msgspec's validation errors, so that they name the field and its valid values."""

from __future__ import annotations

import re
from typing import Any, NoReturn

from msgspec import inspect

from agent.errors import EntryError, Malformed, TooLarge

_ERROR = re.compile(r"(?s)(?P<what>.*?)(?: - at `(?P<key>key in )?\$\.?(?P<path>.*)`)?")
_A_NUMBER = re.compile(r"Expected `(int \| )?float( \| null)?`( that's a multiple of 1\.0)?")
_FRACTIONAL = re.compile(r"(\.min|\.max|(add|score)\[\.\.\.\])$")  # ranges and column values
_A_SCORE = re.compile(r"Expected `int \| float \| object( \| null)?`")
# Errors whose hint is what is known there: the fields of an object, or the values of a choice.
_NAMES_NOTHING_KNOWN = ("Object contains unknown field", "Invalid enum value", "Expected `object`")
_OVER = re.compile(r"of length <= (\d+)")
_IN_BATCH = re.compile(r"entries\[(\d+)\]")


def refuse(error: Exception, body: Any) -> NoReturn:
    """Raise the refusal for a decoding error; it names the wrong field."""
    if isinstance(error, RecursionError):
        raise Malformed("the body is nested too deeply") from None
    if isinstance(error, UnicodeDecodeError):
        raise Malformed("body: contains a string that is not valid UTF-8") from None
    text = str(error)
    match = _ERROR.fullmatch(text)
    what, path = (match["what"], match["path"] or "") if match else (text, "")
    over = _OVER.search(what)
    if over:
        raise TooLarge(f"{path or 'body'}: more than {over[1]} items in one request") from None
    expected = "a number" if _FRACTIONAL.search(path) else "an integer"
    what = _A_NUMBER.sub(f"Expected {expected}", what).removesuffix(".0")
    what = _A_SCORE.sub("Expected a number", what)
    field = f"{path[:200]}: " if path else ""
    detail = field + (what if what.startswith("JSON") else what[:1].lower() + what[1:])
    at = _IN_BATCH.match(path)
    errors = (EntryError(int(at[1]), "malformed", detail[:300]),) if at else ()
    known = _known_at(body, path) if what.startswith(_NAMES_NOTHING_KNOWN) else ()
    hint = f"expected one of: {', '.join(known)}" if known else ""
    raise Malformed(detail, hint=hint, errors=errors) from None


def _known_at(body: Any, path: str) -> tuple[str, ...]:
    """The fields or values that a type has at a path, such as `entries[0].score`."""
    type_: inspect.Type = inspect.type_info(body)
    for part in filter(None, re.split(r"\.|(?=\[)", path)):
        struct = _struct_of(type_)
        if part.startswith("["):
            type_ = getattr(type_, "item_type", getattr(type_, "value_type", type_))
        elif struct is not None:
            type_ = next((each.type for each in struct.fields if each.encode_name == part), type_)
    struct, options = _struct_of(type_), _options_of(type_)
    if struct is not None:
        return tuple(each.encode_name for each in struct.fields)
    literal = next((each for each in options if isinstance(each, inspect.LiteralType)), None)
    return () if literal is None else tuple(map(str, literal.values))


def _struct_of(type_: inspect.Type) -> inspect.StructType | None:
    """The type itself, or the first of a union, that is an object with fields."""
    return next((each for each in _options_of(type_) if isinstance(each, inspect.StructType)), None)


def _options_of(type_: inspect.Type) -> tuple[inspect.Type, ...]:
    """The types of a union, or the type itself."""
    return type_.types if isinstance(type_, inspect.UnionType) else (type_,)


def path_of(error: Exception) -> str:
    """The field that a decoding error names; empty if it is the body itself."""
    match = _ERROR.fullmatch(str(error))
    return (match["path"] or "") if match else ""
