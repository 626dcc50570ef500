"""Records a successor name, and moves the removed agent's files aside.

The successor must never open a file of the removed agent. The record therefore names the move
before the first file is renamed, and every start completes that move before it opens a database.
"""

from __future__ import annotations

import os
import sqlite3
from contextlib import ExitStack, closing, suppress
from itertools import count
from pathlib import Path

import msgspec
import structlog

from agent.config import Config
from agent.data_dir import RECORD, REMOVED_FOLDER, NameRecord
from agent.errors import StoreError
from agent.store.lock import LOCK, locked, sync_file, sync_folder, write_all
from agent.store.schema import open_reader
from agent.store.split import database_of

logger = structlog.get_logger()

NEW_RECORD = f"{RECORD}.new"
NOT_MOVED = (RECORD, NEW_RECORD, REMOVED_FOLDER, LOCK, "lost+found")


def write_record(data_dir: Path, record: NameRecord) -> None:
    """Replace the record atomically and durably. Raises StoreError."""
    try:
        handle = os.open(data_dir / NEW_RECORD, os.O_WRONLY | os.O_CREAT | os.O_TRUNC, 0o600)
        try:
            write_all(handle, msgspec.json.encode(record))
            sync_file(handle)
        finally:
            os.close(handle)
        (data_dir / NEW_RECORD).replace(data_dir / RECORD)
        sync_folder(data_dir)
    except OSError as error:
        raise StoreError(f"cannot write {data_dir / RECORD}: {error.strerror}") from error


def record_successor(config: Config, configured: str, name: str) -> NameRecord:
    """Record that `name` replaces the name in `config`, whose files have yet to be moved."""
    data_dir, folder = config.agent.data_dir, f"{REMOVED_FOLDER}/{config.name}"
    folders = (folder if number == 1 else f"{folder}.{number}" for number in count(1))
    unused = next(each for each in folders if not (data_dir / each).exists())
    record = NameRecord(configured, name, moving_to=unused)
    write_record(data_dir, record)
    logger.warning("rejoining", removed=config.name, agent=name)
    return record


def database_owner(config: Config) -> str:
    """The agent's name in this machine's first database; empty if that is missing or unreadable."""
    with (
        suppress(sqlite3.Error),
        closing(open_reader(database_of(config, config.served[0]))) as database,
    ):
        for (name,) in database.execute("SELECT agent FROM state"):
            return str(name)
    return ""


def complete_move(config: Config, config_file: Path, record: NameRecord) -> None:
    """Move the files that are still in place. The caller holds the data directory's lock.

    Raises:
        StoreError: a shard is still running, or a file cannot be moved.
    """
    data_dir = config.agent.data_dir
    target = data_dir / record.moving_to
    try:
        with ExitStack() as stack:
            for shard_folder in data_dir.glob("shard-*-of-*"):
                stack.enter_context(locked(shard_folder))
            for path in _agent_files(config, config_file):
                target.mkdir(parents=True, exist_ok=True)
                if (target / path.name).exists():  # a rename would delete it
                    raise StoreError(f"cannot move {path}: {target / path.name} already exists")
                path.rename(target / path.name)
        if target.exists():
            for folder in (target, target.parent, data_dir):
                sync_folder(folder)
    except OSError as error:
        raise StoreError(f"cannot move the removed agent's files to {target}: {error}") from error
    write_record(data_dir, NameRecord(record.configured, record.name))


def _agent_files(config: Config, config_file: Path) -> list[Path]:
    """The entries of the data directory, except those that the successor needs in place."""
    tls = config.tls
    configured = (
        *(config_file, config.ring.secret_file, config.auth.tokens_file, config.backup.to),
        *(tls.cert_file, tls.key_file, tls.ca_file),
    )
    needed = [Path(path).resolve() for path in configured if path]
    return [
        entry
        for entry in sorted(config.agent.data_dir.iterdir())
        if entry.name not in NOT_MOVED
        and not any(path.is_relative_to(entry.resolve()) for path in needed)
    ]
