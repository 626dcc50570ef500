"""Streams rows to an import route in batches."""

from __future__ import annotations

from collections.abc import Awaitable, Callable, Iterator, Mapping
from datetime import datetime
from itertools import islice
from typing import Any, NotRequired, TypedDict

from tallyring._http.transport import Query
from tallyring.answers import Imported
from tallyring.arguments import with_ids
from tallyring.entry import Score
from tallyring.errors import Unavailable, refusal
from tallyring.ids import Id

BATCH_ROWS = 1_000


class Result(TypedDict):
    """A dated result to import. Boards that keep results require `key`, and a family `board`."""

    member: Id
    score: Score
    at: datetime | int
    key: NotRequired[Id]
    data: NotRequired[Any]
    groups: NotRequired[Mapping[str, Id | None]]
    board: NotRequired[str]


async def import_rows(
    post: Callable[[object, Query], Awaitable[Any]],
    rows: Iterator[dict[str, Any]],
    window: str | None,
    *,
    dry_run: bool,
) -> Imported:
    """Send all rows and add up the responses."""
    summary, sent = Imported(window=window), 0
    while batch := [*map(with_ids, islice(rows, BATCH_ROWS))]:
        response = await post({"entries": batch}, {"window": summary.window, "dry_run": dry_run})
        summary.window = response["window"]  # an ID, so that `day` does not move at midnight
        summary.imported += response["imported"]
        summary.unchanged += response["unchanged"]
        summary.superseded += response["superseded"]
        for closed, count in response["closed"].items():
            summary.closed[closed] = summary.closed.get(closed, 0) + count
        add_refused(summary, response["refused"], sent)
        summary.groups_kept += (sent + index for index in response["groups_kept"])
        sent += len(batch)
    return summary


def add_refused(summary: Imported, problems: list[dict[str, Any]], first_index: int) -> None:
    """Record the rejected rows of one batch, or raise if one of them failed temporarily."""
    for problem in problems:
        error = refusal(problem)
        if isinstance(error, Unavailable):
            error.definite = False  # other rows were stored
            raise error
        summary.refused[first_index + problem["index"]] = error
