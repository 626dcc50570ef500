"""`tallyring ban`, `unban` and `bans` hide members, show them again, and list them."""

from __future__ import annotations

from collections.abc import Callable
from datetime import UTC, datetime
from typing import Any

import click

from cluster.commands.common.api import Api, Command, api_options, segment
from cluster.commands.common.merge_status import mention_merge
from cluster.commands.common.terminal import CommandError, Table, end_of, safe
from cluster.commands.moderation.remove_likes import mention_likes


def _board_option(meaning: str) -> Callable[[Command], Command]:
    return click.option("--board", help=meaning)


def _path(board: str | None, member: str) -> str:
    where = "" if board is None else f"/boards/{segment(board)}"
    return f"/v1{where}/bans/{segment(member)}"


@click.command(epilog='Example: tallyring ban eve --reason "a bot" --until 7d')
@click.argument("member")
@_board_option("Ban on this board only. Default: all boards.")
@click.option("--until", help="Expiry as a duration (36h, 7d) or an RFC 3339 time. Default: never.")
@click.option("--reason", default="", help="Reason to record (up to 500 characters).")
@api_options
def ban(api: Api, member: str, board: str | None, until: str | None, reason: str) -> None:
    """Ban MEMBER in every region, or update an existing ban.

    A banned member is hidden from rankings. Its entries still count and reappear when the ban ends.
    """
    ends = until and end_of(until, lambda: datetime.now(UTC))
    body = {"until": ends, "reason": reason}
    answer = api.send("PUT", _path(board, member), body)
    api.show(answer, lambda: _line(answer, "banned", "already banned") + _unknown(answer))
    mention_merge(api, answer, "ban")
    mention_likes(api, answer)


@click.command(epilog="Example: tallyring unban eve")
@click.argument("member")
@_board_option("Lift the ban on this board. Default: the ban on all boards.")
@click.option("--reason", help="Reason to record (up to 500 characters).")
@api_options
def unban(api: Api, member: str, board: str | None, reason: str | None) -> None:
    """Lift a ban on MEMBER.

    A ban on one board and a ban on all boards are independent. Exits with 1 if a ban on all boards
    still hides the member.
    """
    answer = api.send("DELETE", _path(board, member), None, {"reason": reason})
    if answer["hidden"] and board and not api.get(_path(None, member))["banned"]:
        hint = f"'tallyring bans --board {board}' lists the bans that apply"
        text = f"{safe(member)}: still hidden by its ban on the whole family"
        raise CommandError(text, hint, answer)
    if answer["hidden"]:
        raise CommandError(
            f"{safe(member)}: still hidden by its ban on all boards",
            f"'tallyring unban {safe(member)}' lifts that ban",
            answer,
        )
    api.show(answer, lambda: _line(answer, "unbanned", "was not banned"))


@click.command(epilog="Example: tallyring bans --board trophies")
@_board_option("List only bans that apply to this board, including bans on all boards.")
@click.option(
    "--member", help="Show a member's ban history for --board, or for the ban on all boards."
)
@click.option("--after", help="Start the page after this member.")
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@api_options
def bans(api: Api, board: str | None, member: str | None, after: str | None, limit: int) -> None:
    """List active bans with their board, start, expiry and reason."""
    if member is not None:
        answer = api.get(_path(board, member))
        api.show(answer, lambda: _history(answer))
        return
    answer = api.get("/v1/bans", cursor=after, board=board, limit=limit)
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
    where = "any board of players" if answer["board"] is None else answer["board"]
    return f"\nno score exists under this name on {where}: check the spelling"


def _history(answer: dict[str, Any]) -> Table | str:
    name, where = safe(answer["member"]), _where(answer["board"])
    if not answer["history"]:
        return f"{name} was never banned on {where}"
    state = "banned" if answer["banned"] else "not banned"
    made = Table("at", "action", "by", "until", "reason", title=f"{name} is {state} on {where}")
    for change in answer["history"]:
        what = "banned" if change["banned"] else "lifted"
        until = change["until"] or ""
        made.add_row(change["at"], what, safe(change["by"]), until, safe(change["reason"]))
    return made


def _list(answer: dict[str, Any]) -> Table | str:
    more = answer["next"]
    if not answer["bans"] and more is None:
        return "no member is banned"
    title = None if more is None else f"next page: --after '{safe(more)}'"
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
