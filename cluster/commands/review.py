"""`tallyring approve` releases a held window. Other commands describe reviews with these words."""

from __future__ import annotations

from typing import Any

import click

from cluster.commands.api import Api, api_options, segment
from cluster.commands.terminal import CommandError, safe, say


@click.command(epilog="Example: tallyring approve trophies previous:week")
@click.argument("board")
@click.argument("window")
@click.option(
    "--hash", "hash_", help="Hash that you reviewed. Default: that of the current version."
)
@click.option(
    "--generation", type=click.IntRange(0), help="Generation, for a window before a reset."
)
@api_options
def approve(api: Api, board: str, window: str, hash_: str | None, generation: int | None) -> None:
    """Release a held WINDOW of BOARD to payout jobs in all regions. This cannot be undone.

    Pass the --hash that 'tallyring final' showed, to be rejected if that version was replaced.
    """
    path = f"/v1/boards/{segment(board)}/windows/{segment(window)}"
    if hash_ is None:
        hash_ = api.get(f"{path}/final", limit=1, generation=generation)["certificate"]["hash"]
    query = {} if generation is None else {"generation": str(generation)}
    answer = api.send("POST", f"{path}/approve", {"hash": hash_}, query)
    text = "{board} {window}: version {version} is released, with the hash {hash}"
    api.show(answer, lambda: safe(text.format_map(answer)))


def reviews_of(api: Api, board: str | None = None) -> list[dict[str, Any]]:
    """The windows that are held or need a revision. If they are unknown, it says so."""
    try:
        return [*api.get("/v1/finals/review", board=board)["windows"]]
    except CommandError as error:
        if error.document.get("code") != "unknown_route":  # an older agent holds no window
            say(f"warning: the windows to review are unknown: {error.message}", err=True)
        return []


def review_line(window: dict[str, Any]) -> str:
    """The state and next step of a listed window or of a page; empty if it needs nothing."""
    where = safe(f"{window['board']} {window['window']}")
    if window.get("needs_revision"):
        state = "is held and needs" if window.get("held") else "needs"
        command = f"tallyring certify {where} --revise --dry-run"
        return f"{where} {state} a revision for a disqualified member: '{command}'"
    until = f" until {window['release_at']}" if window.get("release_at") else ""
    return (
        f"{where} is held for review{until}: 'tallyring approve {where}'"
        if window.get("held")
        else ""
    )
