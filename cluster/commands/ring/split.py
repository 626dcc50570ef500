"""`tallyring ring split` multiplies the number of a ring's shards, region by region."""

from __future__ import annotations

import json
from collections.abc import Iterable
from contextlib import closing, suppress
from dataclasses import replace
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.commands.common.terminal import (
    CommandError,
    config_option,
    dry_run_option,
    file_errors,
    json_option,
    plural,
)

if TYPE_CHECKING:
    from agent.config import Config


@click.command(
    short_help="Increase the number of shards, while the region's agents are stopped.",
    epilog="Example: tallyring ring split --config eu.toml --to 8 --dry-run",
)
@config_option
@click.option(
    "--to",
    "target",
    type=click.Choice([2, 4, 8, 16, 32, 64]),
    help="New number of shards. Default: ring.shards, which must be twice the current number.",
)
@click.option(
    "--jobs",
    type=click.IntRange(min=1),
    help="Number of shards to create at once. Default: one per core, if the disk has room.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Split even if this region lacks some final standings, for example because no region"
    " has them any more.",
)
@click.option(
    "--clean",
    is_flag=True,
    help="Delete the old databases after a split. The agents may be running.",
)
@dry_run_option
@json_option
def split(
    config_file: Path,
    *,
    target: int | None,
    jobs: int | None,
    force: bool,
    clean: bool,
    dry_run: bool,
    as_json: bool,
) -> None:
    """Increase the number of shards while this machine's agents are stopped.

    Each new shard copies its members from its parent shard, on the same machine. With --to, change
    ring.shards and agent.run before or afterwards; the command prints their new values. If
    ring.shards is already changed and agent.run does not match, it exits with 1. Old files and
    existing shards are kept, so the command is safe to repeat.
    """
    from agent.config import load
    from cluster.commands.common.file_owner import acting_as, data_owner

    if clean and (target or jobs or force):
        raise click.UsageError("--clean cannot be combined with --to, --jobs or --force")
    with file_errors():
        configured = load(config_file)
    with file_errors(), acting_as(data_owner(configured)):
        if clean:
            _clean(configured, dry_run=dry_run, as_json=as_json)
            return
        config, current = _plan(configured, target)
        _check_assignment(config, current)
        made = _make_missing(config, current, jobs, dry_run=dry_run, force=force)
    shards, run = config.ring.shards, config.agent.run
    for shard in () if as_json else config.served:
        state = f"has {plural(made[shard], 'cell')}" if shard in made else "already exists"
        click.echo(f"shard {shard} of {shards} {state}")
    if as_json:
        click.echo(json.dumps({"shards": shards, "cells": made, "dry_run": dry_run, "run": run}))
    elif dry_run and made:
        click.echo("Nothing was changed.")
    elif config != configured:
        assignment = f' and run = "{run}" under [agent]' if run else ""
        click.echo(f"Set shards = {shards} under [ring]{assignment}, then start the agents again.")
    else:
        click.echo("Start the agents again." + ("" if made else " To split further, use --to."))
    if made and not (as_json or dry_run):
        click.echo("Once they work, delete the old files with 'ring split --clean'.")


def _clean(config: Config, *, dry_run: bool, as_json: bool) -> None:
    from agent.store.old_shards import obsolete_files

    files = obsolete_files(config)
    for file in files:
        try:
            if not dry_run:
                file.unlink(missing_ok=True)
        except OSError as error:
            raise CommandError(f"cannot delete {file}: {error.strerror}") from None
        if not as_json:
            click.echo(f"{'would delete' if dry_run else 'deleted'} {file}")
    if as_json:
        click.echo(json.dumps({"deleted": [*map(str, files)], "dry_run": dry_run}))
    elif dry_run or not files:
        click.echo("Nothing was changed." if files else "No old files remain.")


def _plan(config: Config, target: int | None) -> tuple[Config, int]:
    """Return the configuration after the split, and the shard count before it."""
    configured = config.ring.shards
    if target is None:
        if configured == 1:
            raise CommandError("ring.shards is 1", "give the new number of shards with --to")
        return config, configured // 2
    if target < configured:
        raise CommandError(
            f"--to: {target} is less than ring.shards, which is {configured}",
            "the shard count cannot be reduced",
        )
    from agent.config import SHARDS
    from agent.store.split import database_of, with_shards

    if target > configured:
        run = _ranges_text(_children(config.served, configured, target)) if config.agent.run else ""
        config = replace(config, agent=replace(config.agent, run=run))
        return with_shards(config, target), configured
    stored = (
        count
        for count in SHARDS
        if count < target
        and any(database_of(with_shards(config, count), shard).exists() for shard in range(count))
    )
    return config, max(stored, default=target // 2)


def _children(parents: Iterable[int], current: int, target: int) -> set[int]:
    """The shards into which these shards are split."""
    return {shard for parent in parents for shard in range(parent, target, current)}


def _check_assignment(config: Config, current: int) -> None:
    """Require that this machine runs all children of its old shards, and no other new shard.

    Only this machine can create them, and no other would.
    """
    from agent.shards import config_of
    from agent.store.split import database_of, with_shards

    before = with_shards(config, current)
    parents = {old for old in range(current) if _is_in_use(config_of(before, old))}
    children = _children(parents, current, config.ring.shards)
    mismatched = children.symmetric_difference(config.served)
    if parents and not all(database_of(config, shard).exists() for shard in mismatched):
        raise CommandError(
            f"agent.run: this machine has the data of shards {_ranges_text(children)}"
            f" of {config.ring.shards}, but would run {_ranges_text(config.served)}",
            f'set shards = {config.ring.shards} under [ring] and run = "{_ranges_text(children)}"'
            " under [agent], and run this command again",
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


def _make_missing(
    config: Config, current: int, jobs: int | None, *, dry_run: bool, force: bool
) -> dict[int, int]:
    """Create this machine's shards that do not exist yet. Returns the cells of each."""
    from agent.store.split import database_of, missing_lists, with_shards
    from cluster.commands.ring.split_workers import make_children

    before = with_shards(config, current)
    children = {
        parent: missing
        for parent in sorted({shard % current for shard in config.served})
        if (missing := _missing_children(before, config, parent))
    }
    if not children:
        return {}
    if 0 in children and not force and (lists := missing_lists(database_of(before, 0))):
        raise CommandError(
            f"this region still lacks {plural(lists, 'list')} of final standings",
            f"run the agents with ring.shards = {current} until 'tallyring status' is healthy; if"
            " no region has the lists, pass --force",
        )
    return make_children(before, config, children, jobs, dry_run=dry_run)


def _missing_children(before: Config, config: Config, parent: int) -> list[int]:
    """The children of a shard that are yet to be created. Those that exist must be current."""
    from agent.store.split import database_of, lacks_writes

    database, missing = database_of(before, parent), []
    for shard in (shard for shard in config.served if shard % before.ring.shards == parent):
        child = database_of(config, shard)
        if not child.exists():
            missing.append(shard)
        elif lacks_writes(child, database):
            raise CommandError(
                f"{child.parent} is out of date: it lacks writes stored in {database}",
                f"move {child.parent} aside and run this command again",
            )
    if missing:
        _check_parent(before, parent, config.ring.shards)
    return missing


def _check_parent(before: Config, parent: int, target: int) -> None:
    """Require that the parent exists, and is not left over from an earlier or abandoned split."""
    from agent.config import SHARDS
    from agent.store.split import database_of, is_joining, newer_database

    database = database_of(before, parent)
    if not database.exists():  # or its lock would leave an empty folder
        raise CommandError(
            f"{database}: no such file",
            f"set ring.shards to the current number of shards and use --to {target}; without --to,"
            " it must be twice the current number",
        )
    if is_joining(database):
        raise CommandError(
            f"{database}: this agent started empty and has not joined the ring",
            "start it with its peers' ring.shards, and wait until 'tallyring status' is healthy",
        )
    if newer := newer_database(before, parent, set(SHARDS) - {target}):
        raise CommandError(
            f"{database} is out of date: it lacks writes stored in {newer}",
            f"set ring.shards to the number that the agent last ran with, and use --to {target}",
        )
