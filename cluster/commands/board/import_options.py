"""`tallyring board import` loads scores or results from files or Redis."""

from __future__ import annotations

from typing import Any

import click

from cluster.commands.common.api import Api, api_options
from cluster.commands.common.table_options import (
    date_order_option,
    decimal_mark_option,
    reader_options,
)
from cluster.commands.common.terminal import dry_run_option, yes_option


@click.command(
    "import",
    short_help="Import scores from files or Redis.",
    epilog="Example: tallyring board import xp redis://127.0.0.1:6379 --redis-key xp",
)
@click.argument("board")
@click.argument("source", nargs=-1, required=True)
@click.option(
    "--redis-key",
    multiple=True,
    help="Sorted set or hash to read; one for all Redis URLs, or one per URL.",
)
@click.option(
    "--redis-pattern", multiple=True, help="String keys to read instead, such as 'views:*'."
)
@click.option("--skip-invalid", is_flag=True, help="Skip invalid names and values in Redis.")
@click.option("--strip-prefix", default="", help="Text to remove from the start of every name.")
@click.option("--prefix", default="", help="Text to put before every name.")
@click.option("--window", help="Name or ID of the window that receives the scores. Default: all.")
@click.option("--results", is_flag=True, help="Rows are dated results, not current scores.")
@click.option(
    "--past",
    is_flag=True,
    help="Count dated results in ended windows too, which then get no final standings."
    " Implies --results.",
)
@click.option(
    "--undo",
    is_flag=True,
    help="With --past, on a sum board: remove the rows of an earlier import of the same file.",
)
@click.option(
    "--partial",
    is_flag=True,
    help="With --past: continue although some windows are certified or expired, and cannot change.",
)
@click.option(
    "--replace",
    is_flag=True,
    help="Set each member's score, overriding entries and corrections."
    " With --past, overwrite only earlier imports of the same dates.",
)
@click.option(
    "--update",
    is_flag=True,
    help="The source is newer than that of an earlier import: change the imported scores, and keep"
    " live entries.",
)
@click.option(
    "--add",
    is_flag=True,
    help="An export or saved response lacks this window's live entries, so add it to them.",
)
@click.option("--sum-rows", is_flag=True, help="On a sum board, add up the rows of each member.")
@click.option(
    "--pages",
    is_flag=True,
    help="Repeated rows are copies, as on saved pages of one ranking: only the last row of a member"
    " counts, or with --past, the last of each time.",
)
@click.option(
    "--later-wins",
    is_flag=True,
    help="Files are exports that overlap: for each member and time, only the last file counts.",
)
@click.option(
    "--running-totals/--no-running-totals",
    default=None,
    help="On a sum board: whether each row has its member's total so far, so that only the gains"
    " count. Default: no, but reject numbers that almost never fall.",
)
@click.option(
    "--baseline/--no-baseline",
    default=None,
    help="With --running-totals: whether each member's first total is a starting point, and not a"
    " gain. Default: no, but reject large first totals.",
)
@click.option(
    "--falls",
    type=click.Choice(["loss", "restart"]),
    help="With --running-totals: whether a lower total is a loss, or a count that started again"
    " from 0. Default: reject it.",
)
@click.option(
    "--columns",
    type=click.Choice(["members", "dates"]),
    help="The file has one column of scores per member, or one per date.",
)
@click.option(
    "--member",
    multiple=True,
    help="The member of all rows, if no column has it; one for all files, or one per file.",
)
@click.option(
    "--skip-member", multiple=True, help="A member or column to leave out; can be repeated."
)
@click.option("--count-rows", is_flag=True, help="On a sum board, count each row as 1.")
@click.option("--round", "rounding", is_flag=True, help="Round scores to the board's decimals.")
@click.option("--durations", is_flag=True, help="Read clock times such as 1:23.456 as seconds.")
@click.option("--member-column", help="Column of member IDs. Default: member.")
@click.option(
    "--score-column",
    multiple=True,
    help="Column of scores. Default: score. On a board with columns, NAME=HEADER; can be repeated.",
)
@click.option(
    "--at-column",
    help="Column of times. Default: at or reached_at; with --results also timestamp or date.",
)
@click.option("--id-column", help="With --results: column of result IDs, unique per member.")
@click.option("--data-column", help="Column of JSON to store with each score. Default: data.")
@click.option(
    "--group-column",
    multiple=True,
    help="Column of a grouping's values, as NAME or NAME=HEADER; can be repeated."
    " Default: groups.NAME, if present.",
)
@click.option("--no-groups", is_flag=True, help="Ignore the columns of groups.")
@click.option("--no-ranks", is_flag=True, help="Ignore ranks that contradict the scores.")
@click.option("--no-data", is_flag=True, help="Ignore the data column.")
@click.option(
    "--total-row",
    type=click.Choice(["skip", "keep"]),
    help="How to treat rows that hold the sum of others, such as a Total per date. Default: reject"
    " them.",
)
@decimal_mark_option
@date_order_option
@click.option(
    "--timezone",
    help="IANA zone of times without an offset. Default: UTC, unless the board uses another zone.",
)
@click.option(
    "--time-of-day",
    type=click.DateTime(["%H:%M"]),
    metavar="HH:MM",
    help="With --results: the time of dates without one. Default: within that date's windows.",
)
@click.option(
    "--midnights",
    type=click.Choice(["dates", "times"]),
    help="With --results: whether a time of 00:00 stands for its whole date. Default: reject a"
    " column of midnights if that changes their windows.",
)
@click.option(
    "--period",
    type=click.Choice(["day", "week", "month"]),
    help="What each value of the time column covers: whether 202602 is an ISO week or a month, or"
    " that the first dates of weeks or months are single days.",
)
@click.option(
    "--clock-change",
    type=click.Choice(["earlier", "later"]),
    help="Which reading to use for a local time that a clock change skips or repeats. Default:"
    " reject it if that changes its windows.",
)
@click.option(
    "--spaces",
    type=click.Choice(["trim", "keep"]),
    help="How to treat spaces around IDs in CSV. Default: reject them.",
)
@reader_options
@dry_run_option
@yes_option
@api_options
def import_board(api: Api, **options: Any) -> None:
    """Import scores into BOARD from SOURCE: a file, - for stdin, or a Redis URL.

    A file is CSV, JSON or an .xlsx workbook. Several sources are combined by the board's rule.
    Everything is validated first. Repeating an import, in any region, counts once; run an
    interrupted import again to finish it.

    To fill the charts and past windows of a board from rows such as `date,page,views`, pass
    --past. To remove them again, repeat that command with --undo. In a terminal, the command asks
    before an import of the past that cannot be undone.

    If a source could be misread, nothing is written, and the error names the options that decide.
    """
    from cluster.commands.board.import_run import run_import

    run_import(api, **options)
