"""The `--output` file of `board export`, `profile export` and `member export`."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

import click

from cluster.commands.common.terminal import CommandError

output_option = click.option(
    "--output",
    required=True,
    type=click.Path(path_type=Path, dir_okay=False),
    help="File to create or replace, ending in .csv or .jsonl.",
)


@contextmanager
def replacing(output: Path) -> Iterator[Path]:
    """As `draft_of`, for a table, whose format follows from its name."""
    if output.suffix.lower() not in (".csv", ".jsonl", ".ndjson"):
        raise click.UsageError("--output must end in .csv or .jsonl")
    with draft_of(output) as draft:
        yield draft


@contextmanager
def draft_of(output: Path) -> Iterator[Path]:
    """Yield a file in a temporary folder, which replaces `output` if the block succeeds."""
    import sqlite3

    try:
        with TemporaryDirectory(dir=output.parent) as folder:
            draft = Path(folder, output.name)
            yield draft
            draft.replace(output)
    except (OSError, sqlite3.Error) as error:
        reason = getattr(error, "strerror", None) or error
        raise CommandError(f"cannot write {output}: {reason}") from None
