"""Writes rows in the formats that the importers read."""

from __future__ import annotations

import json
from collections.abc import Container, Iterable, Mapping
from pathlib import Path
from typing import Any

from agent.boards.score_text import to_text
from cluster.tables.text import csv_line, escape, json_cell


def write_rows(output: Path, header: Mapping[str, Any], rows: Iterable[dict[str, Any]]) -> int:
    """Write JSON Lines, or CSV with the fields of `header`, and return the number of rows.

    `header` is a row without values. A nested field such as `{"groups": {"country": None}}` becomes
    the column `groups.country`, but the parts of a score keep their own names.
    """
    is_csv, count = output.suffix.lower() == ".csv", 0
    columns = [(field, part) for field, parts in header.items() for part in parts or [None]]
    encoding = "utf-8-sig" if is_csv else "utf-8"  # Excel needs the BOM
    with output.open("w", encoding=encoding, newline="") as file:
        if is_csv:
            file.write(csv_line([_title(*each, header.get("score") or ()) for each in columns]))
        for row in rows:
            count += 1
            if is_csv:
                file.write(csv_line([_cell(row, *each) for each in columns]))
            else:
                file.write(json.dumps(row, ensure_ascii=False) + "\n")
    return count


def _title(field: str, part: str | None, score_columns: Container[str]) -> str:
    """A score column may be called `name` or `band` too, and an import must find it."""
    if field == "score":
        return part or field
    title = f"{field}.{part}" if part else field
    return f"{title}.1" if title in score_columns else title


def _cell(row: dict[str, Any], field: str, part: str | None) -> str:
    value = row[field][part] if part else row[field]
    if field in ("rank", "score"):
        return to_text(value)
    return json_cell(value) if field == "data" else escape(value or "")
