"""Display names in the commands that list ranks."""

from __future__ import annotations

from typing import Any

import click

profiles_option = click.option(
    "--profiles",
    is_flag=True,
    callback=lambda _context, _option, is_set: "true" if is_set else None,
    help="Include display names.",
)
"""Passes the value of the query parameter, or None to omit it."""


def display_name(row: dict[str, Any]) -> str:
    """The name in a row of a read with `profiles=true`; empty if it has none."""
    return str((row.get("profile") or {}).get("name", ""))
