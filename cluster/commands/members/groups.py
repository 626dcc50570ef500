"""`tallyring groups` lists a grouping's groups; other commands share its options."""

from __future__ import annotations

import shlex
from collections.abc import Callable
from typing import Any

import click

from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.terminal import Table, safe, say

_SETTINGS: dict[str, Callable[[str], object]] = {
    "size": int,
    "lock": {"true": True, "false": False}.__getitem__,
    "min_score": float,
    "window": str,
}

window_option = click.option(
    "--window",
    help="Window ID, name (the current one) or previous:NAME. Default: the board's first window.",
)


def _named_groups(
    _context: click.Context, _option: click.Parameter, texts: tuple[str, ...]
) -> dict[str, str | None] | None:
    groups: dict[str, str | None] = {}
    for text in texts:
        name, colon, value = text.partition(":")
        if not colon:
            raise click.BadParameter(f"{text!r} is not NAME:VALUE, such as country:DE")
        groups[name] = value or None
    return groups or None


entry_groups_option = click.option(
    "--group",
    "groups",
    multiple=True,
    callback=_named_groups,
    help="The member's group or tier as NAME:VALUE, or NAME: to leave it; can be repeated.",
)


def parse_grouping(text: str) -> dict[str, Any]:
    """Parse a grouping of a board's definition: its name, then settings as NAME=VALUE."""
    name, *settings = text.split(",")
    grouping: dict[str, Any] = {"name": name}
    for field, _, value in (setting.partition("=") for setting in settings):
        try:
            grouping[field] = _SETTINGS[field](value)
        except (KeyError, ValueError):
            raise click.UsageError(
                f"--group: {text!r} is not NAME or NAME,size=N; the other settings are lock=true,"
                " min_score=N and window=NAME"
            ) from None
    return grouping


@click.command(epilog="Example: tallyring groups trophies country")
@click.argument("board")
@click.argument("grouping")
@window_option
@click.option("--after", help="Start the page after this value.")
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@api_options
def groups(
    api: Api, board: str, grouping: str, window: str | None, after: str | None, limit: int
) -> None:
    """List the groups of GROUPING on BOARD, with their sizes."""
    path = f"/v1/boards/{segment(board)}/groups/{segment(grouping)}"
    answer = api.get(path, window=window, cursor=after, limit=limit)
    table = Table("group", ">members", title=f"{board}, {answer['window']}")
    for each in answer["groups"]:
        table.add_row(safe(each["group"]), f"{each['size']:,}")
    api.show(answer, lambda: table)
    if answer["next"] is not None and not api.as_json:
        say(f"more follow: --after {safe(shlex.quote(answer['next']))}", err=True)
