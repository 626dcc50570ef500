"""`tallyring ban`, `unban` and `bans` hide members, show them again, and list them."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import click

from cluster.commands.api import Api, Command, api_options, segment
from cluster.commands.terminal import CommandError, Table, end_of, safe


def _board_option(meaning: str) -> Callable[[Command], Command]:
    return click.option("--board", help=meaning)


def _path(board: str | None, member: str) -> str:
    where = "" if board is None else f"/boards/{segment(board)}"
    return f"/v1{where}/bans/{segment(member)}"


@click.command(epilog='Example: tallyring ban eve --reason "a bot" --until 7d')
@click.argument("member")
@_board_option("Hide it from this board only; default: from all.")
@click.option("--until", help="Its end: 36h, 7d, or RFC 3339. Default: until it is lifted.")
@click.option("--reason", default="", help="Why, up to 500 characters.")
@api_options
def ban(api: Api, member: str, board: str | None, until: str | None, reason: str) -> None:
    """Hide MEMBER from all boards, or from one, in every region; or change its ban.

    Its scores still count: once the ban is lifted they are shown again.
    """
    ends = until and end_of(until, lambda: datetime.now(UTC))
    body = {"until": ends, "reason": reason}
    answer = api.send("PUT", _path(board, member), body)
    api.show(answer, lambda: _line(answer, "is hidden", "was hidden so already") + _unknown(answer))


@click.command(epilog="Example: tallyring unban eve")
@click.argument("member")
@_board_option("Lift the ban on this board; default: the one on all boards.")
@click.option("--reason", help="Why, up to 500 characters.")
@api_options
def unban(api: Api, member: str, board: str | None, reason: str | None) -> None:
    """Lift the ban of MEMBER on all boards, or the one on one board.

    These are two bans, and the other one stays. The exit code is 1 if the member is still hidden by
    the ban on all boards.
    """
    answer = api.send("DELETE", _path(board, member), None, {"reason": reason})
    if answer["hidden"]:
        raise CommandError(
            f"{safe(member)}: still hidden by its ban on all boards",
            f"'tallyring unban {safe(member)}' lifts that one",
            answer,
        )
    api.show(answer, lambda: _line(answer, "is not hidden any more", "was not banned"))


@click.command(epilog="Example: tallyring bans --board trophies")
@_board_option("Only bans that hide on this board: its own, and those on all boards.")
@click.option("--member", help="One member's ban, with its history: on --board, else on all.")
@click.option("--after", help="Continue after this member.")
@click.option("--limit", default=100, show_default=True, type=click.IntRange(1, 1000))
@api_options
def bans(api: Api, board: str | None, member: str | None, after: str | None, limit: int) -> None:
    """List hidden members, with the board, the times and the reason of each ban."""
    if member is not None:
        answer = api.get(_path(board, member))
        api.show(answer, lambda: _history(answer))
        return
    answer = api.get_page("/v1/bans", after, board=board, limit=limit)
    api.show(answer, lambda: _list(answer))


def _where(board: str | None) -> str:
    return "all boards" if board is None else board


def _line(answer: dict[str, Any], done: str, already: str) -> str:
    what = done if answer["changed"] else already
    until = f", until {answer['until']}" if answer["banned"] and answer["until"] else ""
    return f"{safe(answer['member'])}: {what} ({_where(answer['board'])}{until})"


def _unknown(answer: dict[str, Any]) -> str:
    """Warn in a second line if no member of that name has a score: it may be misspelt."""
    if answer.get("scored", True):
        return ""
    where = "any board" if answer["board"] is None else answer["board"]
    return f"\nno score exists under this name on {where}: check the spelling"


def _history(answer: dict[str, Any]) -> Table | str:
    name, where = safe(answer["member"]), _where(answer["board"])
    if not answer["history"]:
        return f"{name} was never banned on {where}"
    state = "banned" if answer["banned"] else "not banned"
    made = Table("at", "what", "by", "until", "reason", title=f"{name} is {state} on {where}")
    for change in answer["history"]:
        what = "banned" if change["banned"] else "lifted"
        until = change["until"] or ""
        made.add_row(change["at"], what, safe(change["by"]), until, safe(change["reason"]))
    return made


def _list(answer: dict[str, Any]) -> Table | str:
    more = answer["next"]
    if not answer["bans"] and more is None:
        return "no member is banned"
    title = None if more is None else f"there may be more: --after '{safe(more)}'"
    made = Table("member", "board", "since", "by", "until", "reason", title=title)
    for entry in answer["bans"]:
        made.add_row(
            safe(entry["member"]),
            _where(entry["board"]),
            entry["at"],
            safe(entry["by"]),
            entry["until"] or "",
            safe(entry["reason"]),
        )
    return made
