"""`tallyring ring split` doubles the number of a ring's shards, region by region."""

from __future__ import annotations

import json
import tempfile
import time
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import replace
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.commands.terminal import (
    CommandError,
    config_option,
    dry_run_option,
    file_errors,
    json_option,
    plural,
    progress_bar,
)

if TYPE_CHECKING:
    from agent.config import Config


@click.command(
    short_help="Double the number of shards, while the region's agents are stopped.",
    epilog="Example: tallyring ring split --config eu.toml --dry-run",
)
@config_option
@dry_run_option
@json_option
def split(config_file: Path, dry_run: bool, as_json: bool) -> None:
    """Double the number of shards while this machine's agents are stopped.

    Double ring.shards in the configuration first. Each new shard copies its members from its parent
    shard, on the same machine; if agent.run must change, the command prints the new value and
    exits with 1. Old files and existing shards are kept, so the command is safe to repeat.
    """
    from agent.config import load

    with file_errors():
        config = load(config_file)
        if config.ring.shards == 1:
            raise CommandError("ring.shards is 1", "set it to twice the current number of shards")
        half = config.ring.shards // 2
        _check_assignment(config, half)
        made: dict[int, int] = {}
        for old in sorted({shard % half for shard in config.served}):
            made |= _split_one(config, old, half, dry_run=dry_run)
    if as_json:
        click.echo(json.dumps({"shards": 2 * half, "cells": made, "dry_run": dry_run}))
        return
    for shard in config.served:
        cells = made.get(shard)
        has = "already exists" if cells is None else f"has {plural(cells, 'cell')}"
        click.echo(f"shard {shard} of {2 * half} {has}")
    if not made:
        click.echo("Start the agents again. To split further, double ring.shards first.")
        return
    click.echo("Nothing was changed." if dry_run else "Start the agents again.")


def _check_assignment(config: Config, half: int) -> None:
    """Require that this machine runs both halves of each of its old shards, and no other new one.

    Old shard K becomes K and K + `half`. Only this machine can create them, and no other would.
    """
    from agent.shards import config_of
    from agent.store.lock import DATABASE

    before = replace(config, ring=replace(config.ring, shards=half))
    parents = {old for old in range(half) if _is_in_use(config_of(before, old))}
    children = parents | {old + half for old in parents}
    to_create = {
        shard
        for shard in children.symmetric_difference(config.served)
        if not (config_of(config, shard).agent.data_dir / DATABASE).exists()
    }
    if parents and to_create:
        raise CommandError(
            f"agent.run: this machine has the data of shards {_ranges_text(children)}"
            f" of {2 * half}, but would run {_ranges_text(config.served)}",
            f'set run = "{_ranges_text(children)}" under [agent] and run this command again',
        )


def _is_in_use(shard: Config) -> bool:
    """Whether a shard has a database here. One that has moved away leaves its files behind."""
    import sqlite3

    from agent.store.lock import DATABASE
    from agent.store.schema import open_reader
    from agent.store.snapshot import view_of

    database = shard.agent.data_dir / DATABASE
    if not database.exists():
        return False
    # The split itself reports a file that cannot be read.
    with suppress(sqlite3.Error), closing(open_reader(database)) as connection:
        return not view_of(connection).state.ring.was_removed(shard.name)
    return True


def _ranges_text(shards: Iterable[int]) -> str:
    """Format shard numbers as in `agent.run`, such as "0-1,4-5"."""
    numbers = set(shards)
    firsts = sorted(number for number in numbers if number - 1 not in numbers)
    lasts = sorted(number for number in numbers if number + 1 not in numbers)
    return ",".join(
        str(first) if first == last else f"{first}-{last}"
        for first, last in zip(firsts, lasts, strict=True)
    )


def _split_one(config: Config, old: int, half: int, *, dry_run: bool) -> dict[int, int]:
    """Make the missing ones of the shards that one becomes; returns how many cells each has."""
    from agent.shards import config_of
    from agent.store.backup import write_backup
    from agent.store.identity import identity_of
    from agent.store.lock import DATABASE, locked
    from agent.store.split import convert_before_split, lacks_writes, make_shard

    before = replace(config, ring=replace(config.ring, shards=half))
    source, now_ms = config_of(before, old), time.time_ns() // 1_000_000
    owners = [config_of(config, shard) for shard in config.served if shard % half == old]
    folder = source.agent.data_dir
    database, missing = folder / DATABASE, []
    for owner in owners:
        there = owner.agent.data_dir
        if not (there / DATABASE).exists():
            missing.append(owner)
        elif lacks_writes(there / DATABASE, database):
            raise CommandError(
                f"{there} is out of date: it lacks writes stored in {database}",
                f"move {there} aside and run this command again",
            )
    if not missing:
        return {}
    if not database.exists():  # or its lock would leave an empty folder
        raise CommandError(
            f"{database}: no such file", "set ring.shards to twice the current number of shards"
        )
    with (
        locked(folder, "in use by a running agent; stop it first"),
        progress_bar() as report,
        tempfile.TemporaryDirectory(prefix="split-", dir=folder) as place,
    ):
        copy = Path(place) / "split.backup"
        convert_before_split(database, source.ring.shards, dry_run=dry_run)
        write_backup(database, copy, now_ms, progress=report, with_lists=False)
        return {
            owner.served[0]: make_shard(
                copy,
                (Path(place) / str(owner.served[0]) if dry_run else owner.agent.data_dir)
                / DATABASE,
                partial(identity_of, owner, now_ms),
                source.ring.name,
                (owner.served[0], config.ring.shards),
                report,
            )
            for owner in missing
        }
