"""`tallyring restore` makes an agent's database from a backup, or previews it."""

from __future__ import annotations

import json
import shlex
import time
from collections.abc import Iterator
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.commands.backup import backup_document
from cluster.commands.terminal import (
    CommandError,
    Table,
    config_option,
    file_errors,
    json_option,
    plural,
    progress_bar,
    safe,
    show_table,
    typed,
)

if TYPE_CHECKING:
    from agent.config import Config
    from cluster.commands.restore_preview import RestorePreview

BEFORE_SPLIT = (
    "to restore a backup taken before a split: move the agent's files aside, restore with the"
    " previous ring.shards, then double ring.shards and run 'tallyring ring split'"
)


@click.command(
    short_help="Restore an agent's database from a backup.",
    epilog="Example: tallyring restore eu.backup --config eu.toml --dry-run",
)
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@config_option
@click.option("--dry-run", is_flag=True, help="Preview the change without applying it.")
@click.option("--url", help="With --dry-run, query only this agent instead of all known peers.")
@json_option
def restore(file: Path, config_file: Path, dry_run: bool, url: str | None, as_json: bool) -> None:
    """Restore a stopped agent's database from the backup FILE.

    The agent gets a new identity and fetches newer data from its peers. An existing database is
    moved aside. A sharded agent needs one file per shard: FILE.0, FILE.1 and so on.
    """
    from agent.config import load
    from agent.shards import files_of, url_of

    with file_errors():
        shards = files_of(load(config_file), file)
        missing = [str(own) for _, own in shards if not own.is_file()]
        if missing:
            raise CommandError(
                f"{missing[0]} does not exist", BEFORE_SPLIT if file.is_file() else ""
            )
        for config, own in shards:
            asked = url_of(url, config.served[0]) if url and config.ring.shards > 1 else url
            _restore(config, own, dry_run, asked, as_json)


def _restore(config: Config, file: Path, dry_run: bool, url: str | None, as_json: bool) -> None:
    from agent.entry import rfc3339
    from agent.store.backup import adopt
    from agent.store.identity import identity_of
    from agent.store.lock import DATABASE, locked

    database = config.agent.data_dir / DATABASE
    held = f"agent {config.name} is running on this folder: stop it first"
    with locked(config.agent.data_dir, held):
        if dry_run:
            from cluster.commands.restore_preview import preview  # it asks other agents

            outlook = preview(config, file, database, url)
            _show_outlook(outlook, config, as_json)
            return
        now_ms = time.time_ns() // 1_000_000 + config.agent.clock_shift_ms
        with progress_bar() as report:
            done = adopt(file, database, partial(identity_of, config, now_ms), report)
    moved_to = None if done.moved_to is None else str(done.moved_to)
    document = {
        "backup": backup_document(done.backup),
        "incarnation": f"{done.identity.inc:x}",
        "moved_to": moved_to,
    }
    taken_at = rfc3339(done.backup.taken_ms)
    lines = [
        (
            f"agent {done.identity.agent}: {plural(done.backup.cells, 'cell')} restored from the"
            f" backup taken at {taken_at}"
        ),
        "the agent will write as a new incarnation",
    ]
    if moved_to is not None:
        lines.append(f"the previous database is now {moved_to}")
        lines.append(
            "after starting the agent, import any unreplicated data from the replaced database:"
        )
        lines.append(_import_command(moved_to))
    click.echo(json.dumps(document) if as_json else "\n".join(lines))


def _show_outlook(outlook: RestorePreview, config: Config, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(outlook.document()))
        return
    made = Table("item", "preview")
    for what, how in _outlook_lines(outlook, config):
        made.add_row(what, safe(how))
    show_table(made)
    if outlook.to_import:
        click.echo(
            "after starting the agent, import any unreplicated data from the replaced database:"
        )
        click.echo(_import_command(outlook.moved_to))
    click.echo("nothing was changed (--dry-run)")


def _import_command(file: object) -> str:
    return f"{typed('tallyring')} import --quarantine {shlex.quote(str(file))}"


def _outlook_lines(outlook: RestorePreview, config: Config) -> Iterator[tuple[str, str]]:
    from agent.entry import rfc3339

    taken = outlook.backup
    yield "backup", f"agent {taken.agent}, region {taken.region}, {rfc3339(taken.taken_ms)}"
    yield "cells", f"{taken.cells:,}"
    yield (
        "identity",
        f"a new incarnation of {config.name}"
        + (f", above {outlook.newest_inc:x}" if outlook.newest_inc else "")
        + ", and a new log",
    )
    yield "moved aside", "nothing" if outlook.moved_to is None else str(outlook.moved_to)
    for url, result in outlook.asked.items():
        yield f"peer {url}", result if isinstance(result, str) else plural(result, "cell")
    if outlook.removed:
        yield (
            "rejected",
            (
                f"agent {config.name} was removed from the ring and cannot rejoin; use"
                " 'tallyring import --quarantine'"
            ),
        )
    if outlook.unreadable:
        yield (
            "the existing database",
            f"unreadable; its unreplicated data would be lost: {outlook.unreadable}",
        )
    if outlook.cells_beyond is None:
        yield "newer in the ring", "unknown: no agent responded (specify one with --url)"
        return
    for region, commits in sorted(outlook.beyond.items()):
        yield (
            f"newer in the ring, {region}",
            f"{plural(commits, 'commit')}, which the agent will fetch",
        )
    if not outlook.beyond:
        yield "newer in the ring", "nothing"
    if outlook.cells_beyond:
        yield "more cells in the ring", f"{outlook.cells_beyond:,}"
    if outlook.only_here is not None and outlook.to_import:
        yield (
            "only in the existing database",
            (
                f"{plural(outlook.only_here.commits, 'commit')},"
                f" {plural(outlook.only_here.cells, 'cell')}: lost unless imported afterwards"
            ),
        )
    elif outlook.only_here is not None:
        yield "only in the existing database", "nothing"
