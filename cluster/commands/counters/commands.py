"""`tallyring counter` reads or increments one counter; `tallyring counters` manages them."""

from __future__ import annotations

from typing import Any

import click

from agent.limits import PAGE_MEMBERS_MAX
from cluster.commands.board.corrections import AT, KEY, REASON_HELP
from cluster.commands.board.import_options import import_board
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.terminal import Table, plural, safe, say

_IMPORT_OPTIONS = {  # those of `board import` that apply to counters
    *("source", "replace", "sum_rows", "rounding", "member_column", "score_column", "total_row"),
    *("decimal_mark", "date_order", "spaces", "quotes", "apostrophes", "uneven_rows", "json_key"),
    *("header", "keys", "pages", "dry_run", "url", "token", "tls", "as_json"),
    *("skip_member", "count_rows", "columns", "running_totals", "later_wins", "at_column", "yes"),
    *("redis_key", "redis_pattern", "skip_invalid", "strip_prefix", "prefix"),
    *("sheet", "incomplete", "backslashes", "update", "add", "no_ranks", "period", "falls"),
}


class _CounterCommand(click.Command):
    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        """Point to `counters` after a mistake such as `counter set home 5`."""
        try:
            return super().parse_args(ctx, args)
        except click.UsageError as error:
            hint = "Increment with --by, or use 'tallyring counters set|delete|get|list|import'."
            raise click.UsageError(f"{error.format_message()}\n{hint}", ctx) from None


@click.command(cls=_CounterCommand, epilog="Example: tallyring counter visits --by 2")
@click.argument("name")
@click.option("--by", type=int, help="Amount to add; may be negative.")
@api_options
def counter(api: Api, name: str, by: int | None) -> None:
    """Read counter NAME, or increment it with --by. See also 'tallyring counters'."""
    answer = api.get(_path(name)) if by is None else api.send("POST", _path(name), {"by": by})
    if name in counters.commands and by is None and not answer["value"]:
        say(f"hint: read as a counter's name; the command is 'tallyring counters {name}'", err=True)
    api.show(answer, lambda: f"{safe(answer['name'])}: {answer['value']}")


@click.group()
def counters() -> None:
    """List, read, set, delete and import counters. 'tallyring counter' increments one."""


@counters.command("list", epilog="Example: tallyring counters list --prefix solves:")
@click.option("--prefix", help="List only names that begin with this text; not a pattern.")
@click.option("--limit", type=click.IntRange(1), help="Maximum number of counters. Default: all.")
@click.option("--cursor", help="Start after this name.")
@api_options
def list_counters(api: Api, prefix: str | None, limit: int | None, cursor: str | None) -> None:
    """List counters in name order."""
    rows: list[dict[str, Any]] = []
    first = None  # its freshness holds for all pages
    while first is None or (cursor is not None and len(rows) != limit):
        size = min(limit - len(rows), PAGE_MEMBERS_MAX) if limit else PAGE_MEMBERS_MAX
        page = api.get("/v1/counters", prefix=prefix, cursor=cursor, limit=size)
        rows += page["counters"]
        first, cursor = first or page, page["next"]
    title = plural(len(rows), "counter") + (f" beginning with {prefix!r}" if prefix else "")
    title += f"; continue with --cursor {cursor!r}" if cursor else ""
    api.show(first | {"counters": rows, "next": cursor}, lambda: _table(rows, title))


@counters.command(epilog="Example: tallyring counters get solves:1 solves:2")
@click.argument("names", nargs=-1, required=True)
@api_options
def get(api: Api, names: tuple[str, ...]) -> None:
    """Read up to 100 counters. An unknown one is 0."""
    answer = api.send("POST", "/v1/boards/counters/lookup", {"members": names})
    rows = [{"name": row["member"], "value": row["score"]} for row in answer["scores"]]
    about: dict[str, Any] = {
        name: answer[name] for name in answer if name in ("as_of", "max_lag_ms", "origin")
    }
    api.show({"counters": rows, **about}, lambda: _table(rows))


@counters.command(
    "set",
    context_settings={"ignore_unknown_options": True},  # for negative values
    epilog="Example: tallyring counters set visits 0",
)
@click.argument("name")
@click.argument("value", type=int)
@click.option("--reason", help=REASON_HELP)
@AT
@KEY
@api_options
def set_counter(api: Api, name: str, **body: object) -> None:
    """Set counter NAME to VALUE in every region."""
    answer = api.send("PUT", _path(name), body)
    api.show(answer, lambda: _change(answer, answer["value"]))


@counters.command(epilog="Example: tallyring counters delete visits")
@click.argument("name")
@click.option("--reason", help=REASON_HELP)
@AT
@KEY
@api_options
def delete(api: Api, name: str, **query: str | None) -> None:
    """Delete counter NAME in every region. It reads as 0, and can count again."""
    answer = api.send("DELETE", _path(name), None, query)
    api.show(answer, lambda: _change(answer, "deleted"))


@counters.command("import", epilog="Example: tallyring counters import counts.csv")
def import_counters(**options: Any) -> None:
    """Import counters from files or Redis.

    SOURCE is a CSV or JSON file, - for stdin, or a Redis URL. A file has the columns name and
    value, or is an object such as {"home": 110}. Values are added to the live increments, and
    count once if you repeat the import. Several sources are added up. A separate import changes
    the values of an earlier one only with --update.
    """
    click.get_current_context().invoke(import_board, board="counters", **options)


import_counters.params += [each for each in import_board.params if each.name in _IMPORT_OPTIONS]


def _path(name: str) -> str:
    return f"/v1/counters/{segment(name)}"


def _change(answer: dict[str, Any], outcome: object) -> str:
    if not answer["changed"]:
        return f"{safe(answer['name'])}: unchanged at {answer['value']}"
    return f"{safe(answer['name'])}: {answer['previous']} -> {outcome}"


def _table(rows: list[dict[str, Any]], title: str | None = None) -> Table:
    table = Table("name", ">value", title=title)
    for row in rows:
        table.add_row(safe(row["name"]), str(row["value"]))
    return table
