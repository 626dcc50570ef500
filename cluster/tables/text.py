"""Keeps text intact in CSV cells. A leading apostrophe marks a cell as literal text.

A spreadsheet that is set to another separator ignores quotes in the middle of what it takes for a
cell, so a formula after any common separator gets an apostrophe too. agent/console/csv.js writes
the same format.
"""

from __future__ import annotations

import json
import re
from typing import Any

from cluster.tables.errors import UndecidedError

APOSTROPHES = ("--apostrophes remove", "--apostrophes keep")
_BACKSLASHES = ("--backslashes escapes", "--backslashes literal")
_ROUNDED_ID = re.compile(r"\d(([.,]\d+)?[eE]\+|[.,]\d+[eE])\d{2,3}")
_TEXT_FORMULA = re.compile(r'="([^"]*)"')
_FORMULA_STARTS = tuple("=+-@\uff1d\uff0b\uff0d\uff20")  # also in full width
_AFTER_SEPARATOR = r"(?<=[;|\t\r\n])"
_BEFORE_FORMULA = rf"""(?=['" ]*[{re.escape("".join(_FORMULA_STARTS))}])"""
_INNER_FORMULA = re.compile(_AFTER_SEPARATOR + _BEFORE_FORMULA)
_INNER_APOSTROPHE = re.compile(f"{_AFTER_SEPARATOR}'{_BEFORE_FORMULA}")
_SEPARATOR = re.compile(r'[,;|"\s]')
_ESCAPES = dict(zip("\\0bfnrtv", "\\\0\b\f\n\r\t\v", strict=True))  # of COPY and mysql --batch
_ESCAPE = re.compile(r"\\(.?)", re.DOTALL)
_ERRORS = frozenset(("#NAME?", "#N/A", "#REF!", "#VALUE!", "#DIV/0!", "#NUM!", "#ERROR!"))


def escape(text: str) -> str:
    """Return a cell that a spreadsheet does not evaluate and that `unescape` restores."""
    guarded = _INNER_FORMULA.sub("'", text)
    return f"'{guarded}" if guarded != text or _needs_escape(text) else text


def json_cell(value: Any) -> str:
    """Return JSON without semicolons, pipes, tabs or line breaks; an empty cell for None."""
    text = "" if value is None else json.dumps(value)
    return text.replace(";", r"\u003b").replace("|", r"\u007c")


def csv_line(cells: list[str]) -> str:
    """Join cells with commas. If any could be split, all are quoted, so the line starts quoted."""
    if _SEPARATOR.search("".join(cells)):
        cells = ['"' + cell.replace('"', '""') + '"' for cell in cells]
    return ",".join(cells) + "\r\n"


def unescape(cell: str, spaces: str | None, apostrophes: str | None = "remove") -> str:
    """Return a cell's text, or raise ValueError if that depends on a choice that is None.

    `spaces` around the text: `keep` or `trim`. `apostrophes` that `escape` could have added: `keep`
    or `remove`.
    """
    if cell.startswith("'") and apostrophes != "keep" and (text := _unguarded(cell)) != cell:
        if apostrophes == "remove" or _is_corrupt(text):
            return text
        if not is_enclosed(cell):
            cause = "starts with an apostrophe that may only mark it as text"
            raise UndecidedError(f"{cause}; pass {' or '.join(APOSTROPHES)}", APOSTROPHES)
    if formula := _TEXT_FORMULA.fullmatch(cell):
        return formula[1]
    if _is_corrupt(cell):
        raise ValueError(
            "looks like an ID that a spreadsheet rounded or evaluated; format the column as text,"
            " or prefix the value with an apostrophe if it is correct"
        )
    return trimmed(cell, spaces)


def trimmed(cell: str, spaces: str | None) -> str:
    """Apply the choice about surrounding spaces, or raise ValueError if one is needed."""
    if spaces is None and cell != cell.strip():
        cause = "has surrounding spaces; pass --spaces trim or --spaces keep"
        raise UndecidedError(cause, ("--spaces trim", "--spaces keep"))
    return cell.strip() if spaces == "trim" else cell


def read_backslashes(cell: str, backslashes: str | None) -> str:
    """Read backslashes as `escapes` or as `literal`. Raises ValueError if None leaves a doubt."""
    if backslashes == "literal" or "\\" not in cell:
        return cell
    is_escaped = all(character in _ESCAPES for character in _ESCAPE.findall(cell))
    if backslashes is None:
        if is_escaped:
            cause = f"may have the escapes of a database dump; pass {' or '.join(_BACKSLASHES)}"
            raise UndecidedError(cause, _BACKSLASHES)
        return cell
    if not is_escaped:
        raise ValueError("has an unknown escape, so it does not match --backslashes escapes")
    return _ESCAPE.sub(lambda match: _ESCAPES[match[1]], cell)


def is_enclosed(cell: str) -> bool:
    """Whether the first apostrophe pairs with a last one, as in the name `'@_@'`."""
    return cell.startswith("'") and cell.endswith("'") and not cell.startswith("''")


def _unguarded(cell: str) -> str:
    if escape(text := _INNER_APOSTROPHE.sub("", cell[1:])) == cell:
        return text
    return cell[1:] if _needs_escape(cell) else cell  # typed by hand, or exported by 0.2.0


def _needs_escape(text: str) -> bool:
    text = text.lstrip("'")
    return text.startswith(_FORMULA_STARTS) or text != text.strip() or _is_corrupt(text)


def _is_corrupt(cell: str) -> bool:
    return cell in _ERRORS or _ROUNDED_ID.fullmatch(cell) is not None
