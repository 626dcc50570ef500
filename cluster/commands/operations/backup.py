"""`tallyring backup` copies an agent's state into one file."""

from __future__ import annotations

import json
import time
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from cluster.commands.common.terminal import (
    config_option,
    file_errors,
    json_option,
    plural,
    progress_bar,
)

if TYPE_CHECKING:
    from agent.config import Config
    from agent.store.backup_format import AsOf, Backup


@click.command(
    short_help="Back up a running or stopped agent.",
    epilog="Example: tallyring backup eu.backup --config eu.toml",
)
@click.argument("file", type=click.Path(path_type=Path, dir_okay=False))
@config_option
@click.option("--force", is_flag=True, help="Replace FILE if it exists.")
@json_option
def backup(file: Path, config_file: Path, force: bool, as_json: bool) -> None:
    """Back up a running or stopped agent to FILE.

    The backup is a consistent, compressed and checksummed snapshot. It excludes the agent's
    identity. A sharded agent writes one file per shard: FILE.0, FILE.1 and so on.

    To see the backups that agents make on a schedule, use 'tallyring backups list'.
    """
    from agent.config import load
    from agent.shards import files_of
    from cluster.commands.common.file_owner import acting_as, data_owner, owner_of
    from cluster.commands.operations.backup_lag import wait_for_shards

    with file_errors():
        machine = load(config_file)
    # Outside the agent's folders the file stays root's. SQLite gives its own files to the agent.
    owner, folder_owner = data_owner(machine), owner_of(file.parent)
    is_agents_folder = owner and folder_owner and owner.uid == folder_owner.uid
    with file_errors(), acting_as(owner if is_agents_folder else None):
        files = files_of(machine, file)
        taken_ms = time.time_ns() // 1_000_000
        as_ofs = wait_for_shards([config for config, _ in files], taken_ms)
        for (config, own), as_of in zip(files, as_ofs, strict=True):
            _back_up(config, own, taken_ms, as_of, force, as_json)


def _back_up(
    config: Config, file: Path, taken_ms: int, as_of: AsOf | None, force: bool, as_json: bool
) -> None:
    from agent.store.backup import write_backup
    from agent.store.lock import DATABASE

    began = time.monotonic()
    with progress_bar() as report:
        done = write_backup(
            config.agent.data_dir / DATABASE,
            file,
            taken_ms,
            progress=report,
            overwrite=force,
            gradually=True,
            as_of=as_of,
        )
    took_s = time.monotonic() - began
    size = file.stat().st_size
    document = {
        **backup_document(done),
        "file": str(file),
        "bytes": size,
        "seconds": round(took_s, 3),
    }
    line = (
        f"{file}: {plural(done.cells, 'cell')} of agent {done.agent} in {size:,} bytes"
        f" ({done.database_bytes:,} in the database), {took_s:.1f} s"
    )
    click.echo(json.dumps(document) if as_json else line)


def backup_document(taken: Backup) -> dict[str, Any]:
    """The fields of a backup, for JSON."""
    from agent.entry import rfc3339

    return {
        "ring": taken.ring,
        "agent": taken.agent,
        "region": taken.region,
        "taken_at": rfc3339(taken.taken_ms),
        "cells": taken.cells,
        "lsn": taken.lsn,
        "database_bytes": taken.database_bytes,
    }
