"""`tallyring approve` releases a held window. Other commands describe reviews with these words."""

from __future__ import annotations

import time
from typing import Any

import click

from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.terminal import CommandError, confirm, safe, say, should_confirm
from cluster.commands.finals.winners import REVIEWED_MAX, winner_lines, winners_of

CHECK_WAIT_S = 900.0


@click.command(epilog="Example: tallyring approve trophies previous:week")
@click.argument("board")
@click.argument("window")
@click.option(
    "--hash", "hash_", help="Hash that you reviewed. Default: that of the current version."
)
@click.option(
    "--generation",
    type=click.IntRange(0),
    help="Board generation, for a window from before a reset. Each reset starts a new one.",
)
@click.option(
    "--as-is",
    is_flag=True,
    help="Release it even if it needs a revision or cannot be checked, and settle a conflict that"
    " can no longer be revised.",
)
@api_options
def approve(
    api: Api, board: str, window: str, hash_: str | None, generation: int | None, as_is: bool
) -> None:
    """Release a held WINDOW of BOARD to payout jobs in all regions. This cannot be undone.

    Pass the --hash that 'tallyring final' showed, so that the approval fails if a revision has
    replaced the standings that you reviewed. Without --hash, the command asks for confirmation in
    a terminal if a winner is banned, was merged into another member, or is listed by
    'tallyring jumps' as new or as far above its earlier best.
    """
    path = f"/v1/boards/{segment(board)}/windows/{segment(window)}"
    try:
        page = api.get(f"{path}/final", limit=REVIEWED_MAX, generation=generation, profiles="true")
    except CommandError as error:  # the approval needs neither the read scope nor profiles
        if hash_ is None:
            hash_ = api.get(f"{path}/final", limit=1, generation=generation)["certificate"]["hash"]
        say(f"warning: the winners are unknown: {error.message}", err=True)
    else:
        current = page["certificate"]["hash"]
        if not api.as_json and hash_ in (None, current):
            may_ask = hash_ is None and page.get("held") and (as_is or not _is_outdated(api, page))
            _show_winners(api, page, may_ask=bool(may_ask))
        hash_ = current if hash_ is None else hash_
    body = {"hash": hash_, **({"as_is": True} if as_is else {})}
    query = {} if generation is None else {"generation": str(generation)}
    answer = _send_approval(api, f"{path}/approve", body, query)
    text = "{board} {window}: version {version} is released, with the hash {hash}"
    api.show(answer, lambda: safe(text.format_map(answer)))


def _is_outdated(api: Api, page: dict[str, Any]) -> bool:
    """Whether an approval would be rejected. A disqualified row without a prize blocks none."""
    return bool(page.get("needs_revision")) and any(
        each["hash"] == page["certificate"]["hash"] and each.get("blocked_by") == "needs_revision"
        for each in reviews_of(api, page["board"])
    )


def _show_winners(api: Api, page: dict[str, Any], *, may_ask: bool) -> None:
    winners = winners_of(api, page)
    click.echo("\n".join(("winners:", *winner_lines(winners))))
    if may_ask and any(each.is_flagged for each in winners) and should_confirm():
        confirm("A flagged winner would be paid. This cannot be undone.")


def _send_approval(api: Api, path: str, body: object, query: dict[str, str]) -> dict[str, Any]:
    """Repeat the request while the agent checks the window."""
    deadline_s, message = time.monotonic() + CHECK_WAIT_S, ""
    while True:
        try:
            return api.send("POST", path, body, query)
        except CommandError as error:
            if not error.document.get("in_progress") or time.monotonic() > deadline_s:
                raise
            if error.message != message:
                say(f"waiting: {(message := error.message)}", err=True)
        time.sleep(1)


def reviews_of(api: Api, board: str | None = None) -> list[dict[str, Any]]:
    """The windows that are held or need a revision. If they are unknown, it says so."""
    try:
        return [*api.get("/v1/finals/review", board=board)["windows"]]
    except CommandError as error:
        say(f"warning: the windows to review are unknown: {error.message}", err=True)
        return []


def review_line(window: dict[str, Any]) -> str:
    """The state and next step of a listed window or of a page; empty if it needs nothing."""
    where = safe(f"{window['board']} {window['window']}")
    revise, blocker = f"'tallyring certify {where} --revise --dry-run'", window.get("blocked_by")
    if not window.get("held"):
        line = f"{where} needs a revision for a disqualified member: {revise}"
        return line if window.get("needs_revision") else ""
    held = (
        f"{where} is overdue (past its keep); it is held"
        if window.get("overdue")
        else f"{where} is held"
    )
    if blocker == "unrevisable":
        command = f"tallyring approve {where} --generation {window['generation']} --as-is"
        return f"{held} and can no longer be revised; to pay it as it is: '{command}'"
    if blocker == "revising":
        return f"{held} and is being revised"
    awaited = safe(", ".join(window.get("waits_for", ())))
    if window.get("needs_revision") or blocker == "conflict":
        timer = f", which starts at {window['release_at']}" if window.get("release_at") else ""
        timer = f", but its timer waits to hear from {awaited}" if awaited else timer
        return f"{held} and needs a revision{timer}: {revise}"
    state = f"for review until {window['release_at']}" if window.get("release_at") else "for review"
    if awaited:
        state = f"and waits to hear from {awaited}; to stop waiting"
    elif blocker == "unchecked":
        state += ", and its latest changes are not checked yet"
    return f"{held} {state}: 'tallyring approve {where}'"
