"""`tallyring board set-score` and `remove-score` correct a member's score."""

from __future__ import annotations

import json
import shlex
from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.score_cells import number
from cluster.commands.common.terminal import CommandError, dry_run_option, safe

AT = click.option("--at", help="Time of the correction, as RFC 3339. Default: now.")
KEY = click.option("--key", help="Idempotency key; repeat it and --at in a retry.")
REASON_HELP = "Reason that 'tallyring explain' shows."


@click.command(
    "set-score",
    context_settings={"ignore_unknown_options": True},  # for negative scores
    epilog="Example: tallyring board set-score trophies ann 120 --window all --reason refund",
)
@click.argument("board")
@click.argument("member")
@click.argument("score", type=number)
@click.option("--reason", required=True, help=REASON_HELP)
@click.option("--window", help="Window name or ID. Required if the board has several windows.")
@click.option("--data", help="JSON that replaces the score's data; null removes it.")
@AT
@KEY
@dry_run_option
@api_options
def set_score(
    api: Api,
    board: str,
    member: str,
    window: str | None,
    data: str | None,
    dry_run: bool,
    **body: object,
) -> None:
    """Set MEMBER's score on BOARD in every region.

    SCORE is a number, or points=3,goals=2 on a board with columns. The score keeps its data
    unless --data replaces it.
    """
    path = _path(board, member)
    if data is not None:
        try:
            body["data"] = json.loads(data)
        except ValueError as error:
            hint = """for example --data '{"ghost": "g-17"}'"""
            raise CommandError(f"--data: not valid JSON ({error})", hint) from None
    answer = api.send("PUT", path, body, {"window": window, "preview": "true" if dry_run else None})
    api.show(answer, lambda: _summary(answer) + ("\nNothing was changed." if dry_run else ""))


@click.command("remove-score", epilog="Example: tallyring board remove-score trophies ann")
@click.argument("board")
@click.argument("member")
@click.option("--reason", help=REASON_HELP)
@click.option("--window", help="Window name or ID. Default: all open windows.")
@AT
@KEY
@api_options
def remove_score(api: Api, board: str, member: str, **query: str | None) -> None:
    """Remove MEMBER's score from BOARD in every region; on a family, from each of its boards.

    Later entries count again; use 'tallyring ban' to keep a member hidden.
    """
    answer = api.send("DELETE", _path(board, member), None, query)
    api.show(answer, lambda: _summary(answer))


def _path(board: str, member: str) -> str:
    return f"/v1/boards/{segment(board)}/entries/{segment(member)}"


def revision_advice(board: str, window: str) -> str:
    """The step that follows a change of scores in a held window."""
    command = shlex.join(["tallyring", "certify", board, window, "--revise", "--dry-run"])
    return f"it is held for review, and pays the new scores only after a revision: {command}"


def _summary(answer: dict[str, Any]) -> str:
    title = f"{safe(answer['member'])} on {answer['board']}:"
    if answer.get("boards") == []:
        return f"{title} no score on any of its boards"
    if not answer["changed"]:
        return f"{title} unchanged; this correction or a later one was already applied"
    if "boards" in answer:
        return f"{title} removed from {', '.join(answer['boards'])}"
    lines = [title]
    for window, score in answer["score"].items():
        scores = (answer["previous"][window], score)
        texts = ("no score" if each is None else to_text(each) for each in scores)
        lines.append(f"  {window}: {' -> '.join(texts)}")
        if answer.get("held"):
            lines.append(f"  {revision_advice(answer['board'], window)}")
    return "\n".join(lines)
