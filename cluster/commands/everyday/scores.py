"""`tallyring add`, `score`, `assign`, `top`, `rank` and `among` write and read."""

from __future__ import annotations

import json
from contextlib import suppress
from functools import partial
from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, is_range, segment
from cluster.commands.common.display_names import display_name, profiles_option
from cluster.commands.common.ranges import range_options, selected_window
from cluster.commands.common.score_cells import (
    CLAMPED_NOTE,
    number,
    parse_data,
    score_cells,
    score_headers,
)
from cluster.commands.common.terminal import CommandError, Table, lag_text, plural, safe, say
from cluster.commands.everyday.arrows import arrow, comparison, since
from cluster.commands.members.groups import entry_groups_option, window_option

# So that "-2" is a number and not an option.
NUMBERS = {"ignore_unknown_options": True}
skip_closed_option = click.option(
    "--skip-closed",
    is_flag=True,
    default=None,
    help="Skip the entry instead of failing if no window of the board is open.",
)


@click.command(
    context_settings=NUMBERS,
    short_help="Add AMOUNT to MEMBER on a 'sum', 'mean' or 'trend' BOARD.",
    epilog="Example: tallyring add trophies ann 30",
)
@click.argument("board")
@click.argument("member")
@click.argument("amount", type=number)
@click.option("--at", help="Event time (RFC 3339). Default: now.")
@click.option("--key", help="Idempotency key, so that retries count once. Requires --at.")
@entry_groups_option
@skip_closed_option
@api_options
def add(api: Api, board: str, amount: Any, **fields: Any) -> None:
    """Add AMOUNT, which may be negative, to MEMBER on a 'sum', 'mean' or 'trend' BOARD.

    On a board with columns, AMOUNT names them: points=3,goals=2.
    """
    _write(api, board, {**fields, "add": amount})


@click.command(
    context_settings=NUMBERS,
    short_help="Submit VALUE for MEMBER on a BOARD.",
    epilog="Example: tallyring score laps ann 61234",
)
@click.argument("board")
@click.argument("member")
@click.argument("value", type=number)
@click.option("--at", help="Event time (RFC 3339). Default: now.")
@click.option("--data", help="JSON to store with the score (up to 1 KiB).")
@click.option("--key", help="Result key, for boards that store results. Requires --at.")
@entry_groups_option
@skip_closed_option
@api_options
def score(api: Api, board: str, value: Any, data: str | None, **fields: Any) -> None:
    """Submit VALUE for MEMBER on a BOARD with rule 'best' or 'latest'.

    On a board with columns, VALUE names all of them: level=7,time=61.25.
    """
    _write(api, board, {**fields, "score": value, "data": parse_data(data)})


@click.command(epilog="Example: tallyring assign trophies ann --group country:DE")
@click.argument("board")
@click.argument("member")
@click.option("--at", help="Event time (RFC 3339). Default: now.")
@entry_groups_option
@api_options
def assign(api: Api, board: str, member: str, at: str | None, groups: object) -> None:
    """Set MEMBER's groups on BOARD without giving it a score."""
    if groups is None:
        raise click.UsageError("specify at least one --group")
    entry = {"member": member, "at": at, "groups": groups}
    answer = api.send("POST", f"/v1/boards/{segment(board)}/entries", entry)
    api.show(answer, lambda: f"{safe(member)}: groups accepted")


def _write(api: Api, board: str, entry: dict[str, Any]) -> None:
    body = {name: value for name, value in entry.items() if value is not None}
    path = f"/v1/boards/{segment(board)}/entries"
    answer = api.send("POST", path, body, {"rank": "true"})
    one = answer["entries"][0]
    rank = f", rank {one['rank']}" if one.get("rank") else ""
    by_window = one["score"]
    shown = ", ".join(
        to_text(score) if len(by_window) == 1 else f"{to_text(score)} ({window})"
        for window, score in by_window.items()
    )
    late = f"; late for {', '.join(one['late'])}" if one.get("late") else ""
    if one.get("superseded"):
        late += f"; a better or newer entry counts for {', '.join(one['superseded'])}"
    if one.get("board_closed"):
        shown, rank = "skipped, because no window is open", ""
    before = f"; duplicate, first counted at {one['counted_at']}" if one.get("duplicate") else ""
    api.show(answer, lambda: f"{safe(one['member'])}: {shown or 'no score'}{rank}{late}{before}")


@click.command(epilog="Example: tallyring top trophies --window day --live")
@click.argument("board")
@window_option
@range_options
@click.option(
    "--limit", default=10, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@click.option(
    "--offset", default=0, show_default=True, type=click.IntRange(0), help="Rows to skip."
)
@click.option("--group", help="Show only this group, for example country:DE.")
@click.option("--group-of", help="Show this member's group; --group then names a grouping.")
@click.option("--live", is_flag=True, help="Stream updates until Ctrl-C.")
@profiles_option
@api_options
def top(  # noqa: PLR0913, PLR0917 -- one per option
    api: Api,
    board: str,
    window: str | None,
    limit: int,
    offset: int,
    group: str | None,
    group_of: str | None,
    live: bool,
    profiles: str | None,
    **dates: str | None,
) -> None:
    """Show the top-ranked members of BOARD, with arrows if the window keeps yesterday's ranks."""
    if live and offset:
        raise CommandError("--offset cannot be used with --live")
    window = selected_window(api, board, window, **dates)
    path = f"/v1/boards/{segment(board)}"
    query = {"window": window, "profiles": profiles, "compare": comparison(api, board, window)}
    if live:
        if group_of is not None:
            page = api.get(f"{path}/entries", window=window, group=group, group_of=group_of)
            group = page["group"]
        _follow(api, board, f"{path}/live", query | {"limit": limit, "group": group})
        return
    query |= {"group": group, "group_of": group_of}
    answer = api.get(f"{path}/entries", limit=limit, offset=offset, **query)
    api.show(answer, lambda: _page(board, answer))


def _page(board: str, answer: dict[str, Any]) -> Table:
    lag_ms = answer["max_lag_ms"]
    behind = "lag unknown" if lag_ms is None else f"at most {lag_text(lag_ms)} behind"
    members = plural(answer["total"], "member")
    title = f"{_of_window(board, answer)}: {members}, {behind}"
    return _ranked(answer["entries"], title + since(answer))


def _follow(api: Api, board: str, path: str, query: dict[str, Any]) -> None:
    """Print a top whenever it changes, until the agent or Ctrl-C ends it."""

    def show(name: str, data: dict[str, Any]) -> None:
        if name == "top":
            api.show(data, lambda: _page(board, data))
        elif name == "stale":
            say(f"{data['detail']} ({data['code']})", err=True)
        else:
            raise CommandError(f"{data['detail']} ({data['code']})", data["hint"], data)

    with suppress(KeyboardInterrupt):
        api.listen(path, query, show)


@click.command(epilog="Example: tallyring rank trophies ann --neighbors 3")
@click.argument("board")
@click.argument("member", required=False)
@click.option("--score", "value", type=number, help="Rank this score instead of a member.")
@window_option
@range_options
@click.option(
    "--neighbors",
    default=2,
    show_default=True,
    type=click.IntRange(0, 100),
    help="Neighbors on each side.",
)
@click.option("--group", help="Rank MEMBER within its group of this grouping, for example league.")
@click.option("--previous", is_flag=True, help="Include the rank in the previous window.")
@profiles_option
@api_options
def rank(  # noqa: PLR0913, PLR0917 -- one per option
    api: Api,
    board: str,
    member: str | None,
    value: Any,
    window: str | None,
    neighbors: int,
    group: str | None,
    previous: bool,
    profiles: str | None,
    **dates: str | None,
) -> None:
    """Show MEMBER's rank and neighbors on BOARD, or the rank that a --score would have."""
    if (member is None) == (value is None):
        raise click.UsageError("specify either MEMBER or --score")
    if member is None and group is not None:
        raise click.UsageError("--group requires MEMBER")
    window = selected_window(api, board, window, **dates)
    if previous and is_range(window):
        raise click.UsageError("a range has no --previous window")
    if member is None:
        _rank_of_score(api, board, to_text(value), window)
        return
    path = f"/v1/boards/{segment(board)}/entries/{segment(member)}"
    read = partial(
        api.get,
        path,
        window=window,
        neighbors=neighbors,
        group=group,
        previous="true" if previous else None,
        profiles=profiles,
        compare=comparison(api, board, window),
    )
    answer = read()
    if not answer["exact"]:  # the oldest agents reject the parameter
        answer = read(exact="true")
    title = (
        f"{safe(member)} is {answer['rank']} of {answer['total']} on {_of_window(board, answer)}"
        f" (top {answer['top_percent']:.4g} %)"
    )
    if previous:
        before = answer["previous"]
        title += (
            ", not ranked in the previous window"
            if before is None
            else f", {before['rank']} of {before['total']} in {before['window']}"
        )
    around = [line for line in answer["neighbors"] if line["member"] != member]
    lines = sorted([*around, answer], key=lambda line: int(line["rank"]))
    api.show(answer, lambda: _ranked(lines, title + since(answer)))


@click.command(epilog="Example: tallyring among trophies ann bob zoe")
@click.argument("board")
@click.argument("members", nargs=-1, required=True)
@window_option
@range_options
@profiles_option
@api_options
def among(
    api: Api,
    board: str,
    members: tuple[str, ...],
    window: str | None,
    profiles: str | None,
    **dates: str | None,
) -> None:
    """Rank MEMBERS of BOARD relative to each other, as in a friends list."""
    window = selected_window(api, board, window, **dates)
    path = f"/v1/boards/{segment(board)}/among"
    query = {"window": window, "profiles": profiles, "compare": comparison(api, board, window)}
    answer = api.send("POST", path, {"members": members}, query)
    title = f"{_of_window(board, answer)}: {plural(answer['total'], 'member')}"
    if answer["missing"]:
        title += f"; not ranked: {', '.join(map(safe, answer['missing']))}"
    api.show(answer, lambda: _ranked(answer["entries"], title + since(answer)))


def _rank_of_score(api: Api, board: str, text: str, window: str | None) -> None:
    answer = api.get(f"/v1/boards/{segment(board)}/rank", score=text, window=window)
    where = f"{_of_window(board, answer)} ({plural(answer['total'], 'member')})"
    api.show(answer, lambda: f"{safe(text)} would have rank {answer['rank']} on {where}")


def _of_window(board: str, answer: dict[str, Any]) -> str:
    """The board's name, with the window's id unless it is `all`, and the group."""
    name = board if answer["window"] == "all" else f"{board}, {answer['window']}"
    return f"{name}, {safe(answer['group'])}" if "group" in answer else name


def _ranked(lines: list[dict[str, Any]], title: str) -> Table:
    with_data = any(line["data"] is not None for line in lines)
    rounds = any("rounded" in line for line in lines)
    rewards = [name for name in ("band", "move") if any(name in line for line in lines)]
    clamps = any("clamped" in line for line in lines)
    more = [*[""] * clamps, *rewards, *[">rounded"] * rounds, "reached"]
    more += ["data"] * with_data
    title += f"; marked scores are {CLAMPED_NOTE}" * clamps
    named = any("profile" in line for line in lines)
    moves = any("compared_rank" in line for line in lines)
    first = [">rank", *["today"] * moves, "member", *["name"] * named]
    made = Table(*first, *score_headers(lines), *more, title=title)
    for line in lines:
        data = [] if line["data"] is None else [safe(json.dumps(line["data"], ensure_ascii=False))]
        data = data or [""] * with_data
        cells = ["clamped" if "clamped" in line else ""] * clamps
        cells += [safe(line.get(name) or "") for name in rewards]
        cells += [line.get("rounded", "")] * rounds + [line["reached_at"] or ""]
        made.add_row(
            str(line["rank"]),
            *([arrow(line)] if moves else []),
            safe(line["member"]),
            *[safe(display_name(line))] * named,
            *score_cells(line["score"]),
            *cells,
            *data,
        )
    return made
