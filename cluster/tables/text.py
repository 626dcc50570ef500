"""Keeps names intact in CSV cells. A leading apostrophe marks a cell as literal text."""

from __future__ import annotations

import re

_ROUNDED_ID = re.compile(r"\d([.,]\d+)?E\+\d\d")
_TEXT_FORMULA = re.compile(r'="([^"]*)"')
_FORMULA_STARTS = tuple("=+-@\uff1d\uff0b\uff0d\uff20")  # also in full width
_ERRORS = frozenset(("#NAME?", "#N/A", "#REF!", "#VALUE!", "#DIV/0!", "#NUM!", "#ERROR!"))


def escape(text: str) -> str:
    """Return a cell that a spreadsheet does not evaluate and that `unescape` restores."""
    return f"'{text}" if _needs_escape(text) else text


def unescape(cell: str, spaces: str | None) -> str:
    """Return a cell's text. Surrounding `spaces` are kept, trimmed or, if None, a ValueError."""
    if cell.startswith("'") and _needs_escape(cell):
        return cell[1:]
    if formula := _TEXT_FORMULA.fullmatch(cell):
        return formula[1]
    if _is_corrupt(cell):
        raise ValueError(
            "looks like an ID that a spreadsheet rounded or evaluated; format the column as text,"
            " or prefix the value with an apostrophe if it is correct"
        )
    if spaces is None and cell != cell.strip():
        raise ValueError("has surrounding spaces; pass --spaces trim or --spaces keep")
    return cell.strip() if spaces == "trim" else cell


def _needs_escape(text: str) -> bool:
    text = text.lstrip("'")
    return text.startswith(_FORMULA_STARTS) or text != text.strip() or _is_corrupt(text)


def _is_corrupt(cell: str) -> bool:
    return cell in _ERRORS or _ROUNDED_ID.fullmatch(cell) is not None
