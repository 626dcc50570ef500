"""`tallyring results` and `retract` list a member's kept results, and take one back."""

from __future__ import annotations

import json
from typing import Any

import click

from cluster.commands.api import Api, api_options, segment
from cluster.commands.terminal import Table, safe


@click.command(epilog="Example: tallyring results trophies ann")
@click.argument("board")
@click.argument("member")
@click.option("--window", help="The window's name or id. Default: the board's first one.")
@click.option("--after", help="Continue after this key.")
@click.option("--limit", default=100, show_default=True, type=click.IntRange(1, 1000))
@api_options
def results(
    api: Api, board: str, member: str, window: str | None, after: str | None, limit: int
) -> None:
    """List MEMBER's results on a BOARD that keeps results, for review."""
    path = f"/v1/boards/{segment(board)}/results/{segment(member)}"
    answer = api.get_page(path, after, window=window, limit=limit)
    api.show(answer, lambda: _list(answer))


@click.command(epilog="Example: tallyring retract trophies ann match-77 --dry-run")
@click.argument("board")
@click.argument("member")
@click.argument("key")
@click.option("--dry-run", is_flag=True, help="Say which scores would change, and change nothing.")
@api_options
def retract(api: Api, board: str, member: str, key: str, dry_run: bool) -> None:
    """Remove the result KEY of MEMBER on BOARD, in every region and window, for good.

    On a 'sum' board the score falls by it; on a 'best' board the next best result counts.
    """
    path = f"/v1/boards/{segment(board)}/results/{segment(member)}/{segment(key)}"
    answer = api.send("DELETE", path, None, {"dry_run": "true"} if dry_run else {})
    api.show(answer, lambda: _retracted(answer))


def _list(answer: dict[str, Any]) -> Table | str:
    name, more = safe(answer["member"]), answer["next"]
    where = f"{answer['board']}, {answer['window']}"
    if not answer["results"] and more is None:
        return f"{name} has no results here ({where})"
    title = f"{name} ({where})"
    if more is not None:
        title += f"; there may be more: --after '{safe(more)}'"
    made = Table("key", ">score", "at", "accepted", "data", "", title=title)
    for result in answer["results"]:
        data = "" if result["data"] is None else json.dumps(result["data"], ensure_ascii=False)
        made.add_row(
            safe(result["key"]),
            str(result["score"]),
            result["at"],
            result["accepted_at"],
            safe(data),
            "removed" if result["retracted"] else "",
        )
    return made


def _retracted(answer: dict[str, Any]) -> str:
    name, key = safe(answer["member"]), safe(answer["key"])
    if not answer["changed"]:
        return f"{name}: the result {key} was removed already: there is nothing to change."
    scores = ", ".join(
        f"{window}: {'no result left' if score is None else score}"
        for window, score in answer["score"].items()
    )
    if answer["dry_run"]:
        windows = ", ".join(answer["windows"]) or "the buckets of sliding windows"
        return (
            f"{name}: the result {key} would be removed from {windows}; the score now is"
            f" {scores or 'not in a window of its own'}. Nothing was changed."
        )
    return f"{name}: the result {key} is removed. {scores}".rstrip()
