"""`tallyring results` and `retract` list a member's kept results, and take one back."""

from __future__ import annotations

import json
from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.score_cells import score_cells, score_headers
from cluster.commands.common.terminal import Table, safe


@click.command(epilog="Example: tallyring results trophies ann")
@click.argument("board")
@click.argument("member")
@click.option("--window", help="Window name or ID. Default: the board's first window.")
@click.option("--after", help="Continue after a page, as its title says.")
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@api_options
def results(
    api: Api, board: str, member: str, window: str | None, after: str | None, limit: int
) -> None:
    """List MEMBER's results on a BOARD that stores individual results."""
    path = f"/v1/boards/{segment(board)}/results/{segment(member)}"
    answer = api.get(path, cursor=after, window=window, limit=limit)
    api.show(answer, lambda: _list(answer))


@click.command(epilog="Example: tallyring retract trophies ann match-77 --dry-run")
@click.argument("board")
@click.argument("member")
@click.argument("key")
@click.option("--dry-run", is_flag=True, help="Preview the affected scores without changing them.")
@api_options
def retract(api: Api, board: str, member: str, key: str, dry_run: bool) -> None:
    """Permanently retract MEMBER's result KEY from BOARD in every region and window.

    On a 'sum' board, the result is subtracted. On a 'best' board, the next best result counts.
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
        title += f"; next page: --after '{safe(more)}'"
    made = Table(
        "key", *score_headers(answer["results"]), "at", "accepted", "data", "", title=title
    )
    for result in answer["results"]:
        data = "" if result["data"] is None else json.dumps(result["data"], ensure_ascii=False)
        made.add_row(
            safe(result["key"]) or "(hidden)",
            *score_cells(result["score"]),
            result["at"],
            result["accepted_at"],
            safe(data),
            "retracted" if result["retracted"] else "",
        )
    return made


def _retracted(answer: dict[str, Any]) -> str:
    name, key = safe(answer["member"]), safe(answer["key"])
    if not answer["changed"]:
        return f"{name}: result {key} was already retracted."
    scores = ", ".join(
        f"{window}: {'no result left' if score is None else to_text(score)}"
        for window, score in answer["score"].items()
    )
    if answer["dry_run"]:
        windows = ", ".join(answer["windows"]) or "the buckets of sliding windows"
        return (
            f"{name}: result {key} would be retracted from {windows}; the current score is"
            f" {scores or 'only in sliding windows'}. Nothing was changed."
        )
    return f"{name}: result {key} retracted. {scores}".rstrip()
