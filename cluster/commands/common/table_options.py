"""Options that resolve ambiguous values in an input file."""

from __future__ import annotations

import click

from cluster.commands.common.api import Command

decimal_mark_option = click.option(
    "--decimal-mark",
    type=click.Choice([".", ","]),
    help="Decimal separator of the input file. Default: inferred from each column.",
)
date_order_option = click.option(
    "--date-order",
    type=click.Choice(["dmy", "mdy", "ymd"]),
    help="Order of day, month and year in the input file. Default: inferred from the column.",
)
_quotes_option = click.option(
    "--quotes",
    type=click.Choice(["csv", "literal"]),
    help="Whether quotation marks enclose cells or are part of them. Default: csv, but reject"
    " doubtful rows.",
)
_apostrophes_option = click.option(
    "--apostrophes",
    type=click.Choice(["remove", "keep"]),
    help="How to treat a leading apostrophe that may mark a CSV cell as text. Default: remove it in"
    " exports, and reject doubtful cells in other files.",
)
_uneven_rows_option = click.option(
    "--uneven-rows",
    is_flag=True,
    help="Accept CSV rows with extra empty cells or without their last cells, even if an unquoted"
    " separator may be the cause.",
)
_json_key_option = click.option(
    "--json-key",
    help="Key of the rows in JSON, such as data.rows, or . for the top level. Default: the only"
    " set of rows.",
)
_header_option = click.option(
    "--header",
    metavar="NAMES",
    help="Column names of CSV or JSON arrays without a header, in order and separated by commas.",
)
_keys_option = click.option(
    "--keys",
    type=click.Choice(["members", "fields"]),
    help="Whether the keys of a JSON object are members, or the fields of one row. Default:"
    " inferred, but reject doubtful objects.",
)
_sheet_option = click.option(
    "--sheet", metavar="NAME", help="Sheet of an .xlsx workbook. Default: the only one with cells."
)
_incomplete_option = click.option(
    "--incomplete",
    is_flag=True,
    help="Accept a list that lacks some of its pages, or a last row that may be truncated.",
)
_backslashes_option = click.option(
    "--backslashes",
    type=click.Choice(["escapes", "literal"]),
    help="Whether backslashes in CSV cells are escapes, as in the output of PostgreSQL's COPY."
    " Default: literal, but reject doubtful cells in tab-separated files.",
)


def reader_options(command: Command) -> Command:
    """Add the options that every importer passes to `Conventions`."""
    command = _incomplete_option(_backslashes_option(command))
    command = _keys_option(_header_option(_sheet_option(command)))
    return _quotes_option(_apostrophes_option(_uneven_rows_option(_json_key_option(command))))
