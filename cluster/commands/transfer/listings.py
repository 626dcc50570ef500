"""Writes a paged list of the API as CSV or JSON Lines, in a format that the importers read."""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any

from agent.limits import PAGE_MEMBERS_MAX
from cluster.commands.api import Api
from cluster.commands.export_file import replacing
from cluster.commands.transfer.retries import with_retries
from cluster.tables.text import csv_line


def pages(api: Api, path: str) -> Iterator[dict[str, Any]]:
    """Follow `next` to the end of a list, retrying temporary errors."""
    cursor = None
    while True:
        page = with_retries(partial(api.get, path, limit=PAGE_MEMBERS_MAX, cursor=cursor))
        yield page
        if (cursor := page["next"]) is None:
            return


def write_rows(
    output: Path, rows: Iterable[dict[str, Any]], columns: Mapping[str, Callable[[Any], str]]
) -> int:
    """Replace `output` once all rows are read, and return their number.

    Args:
        columns: for CSV, the function that turns each field into a cell.
    """
    is_csv, count = output.suffix.lower() == ".csv", 0
    encoding = "utf-8-sig" if is_csv else "utf-8"
    with replacing(output) as draft, draft.open("w", encoding=encoding, newline="") as file:
        file.write(csv_line([*columns]) if is_csv else "")
        for row in rows:
            count += 1
            if is_csv:
                file.write(csv_line([cell(row[name]) for name, cell in columns.items()]))
            else:
                file.write(json.dumps(row, ensure_ascii=False) + "\n")
    return count
