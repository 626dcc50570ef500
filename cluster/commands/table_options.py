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
