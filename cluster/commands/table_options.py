"""Options that resolve ambiguous values in an input file."""

from __future__ import annotations

import click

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
quotes_option = click.option(
    "--quotes",
    type=click.Choice(["csv", "literal"]),
    help="Whether quotation marks enclose cells or are part of them. Default: csv, but reject"
    " doubtful rows.",
)
apostrophes_option = click.option(
    "--apostrophes",
    type=click.Choice(["remove", "keep"]),
    help="How to treat a leading apostrophe that may mark a CSV cell as text. Default: remove it in"
    " exports, and reject doubtful cells in other files.",
)
