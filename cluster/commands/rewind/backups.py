"""Finds the backup that --from or --to names: a file, or a time that selects a scheduled one."""

from __future__ import annotations

import os
import sqlite3
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from agent.backups.bucket import Bucket
from agent.backups.catalog import Scheduled, choose, ring_objects, select
from agent.backups.download import download_part
from agent.entry import rfc3339, time_ms
from agent.errors import Refused
from agent.limits import TIME_MS_MAX
from agent.store.scratch import scratch_folder
from cluster.commands.rewind.states import BackupState
from cluster.commands.terminal import CommandError, file_errors, progress_bar


@dataclass(frozen=True, slots=True)
class Backups:
    """Opens backups of one board until `stack` is closed.

    url, ring, region: where the scheduled ones are; `url` is empty if there are none.
    """

    stack: ExitStack
    board: str
    url: str
    ring: str
    region: str

    def open(self, option: str, text: str) -> BackupState:
        """Open the value of `--from` or `--to`."""
        try:
            with file_errors(), progress_bar() as progress:
                if any(map(os.path.isfile, (text, f"{text}.0"))):
                    return BackupState(self.stack, Path(text), self.board, progress)
                at_ms = _parse_time(option, text)
                if not self.url:
                    raise CommandError(
                        f"{option}: a time selects a scheduled backup, but the agent has no"
                        " backup.to",
                        "pass their location with --backups, or give a backup file",
                    )
                bucket = Bucket(self.url)
                backup = self._choose(bucket, option, at_ms)
                with scratch_folder() as folder:
                    file = folder / "backup"
                    for part in backup.parts:
                        target = Path(f"{file}.{part.shard}")
                        download_part(bucket, part, target, with_lists=False, progress=progress)
                    state = BackupState(self.stack, file, self.board, progress)
        except (OSError, sqlite3.Error) as error:
            hint = "set TMPDIR to a directory with room for both databases"
            raise CommandError(f"{option}: cannot unpack the backup: {error}", hint) from None
        # All regions share this time, so their own backups give the rewind the same identity.
        state.time_ms = backup.scheduled_ms
        return state

    def _choose(self, bucket: Bucket, option: str, at_ms: int) -> Scheduled:
        """The nearest backup outside the interval, so that the rewind covers all of it."""
        backups = select(self.url, ring_objects(bucket, self.ring), self.ring, self.region)
        if option == "--from":
            return choose(self.url, backups, at_ms)[self.region]
        for backup in backups:
            if backup.scheduled_ms >= at_ms:
                return backup
        raise CommandError(
            f"--to: {self.url} has no backup from {rfc3339(at_ms)} or later",
            "wait for the next backup, give a file from 'tallyring backup', or omit --to",
        )


def _parse_time(option: str, text: str) -> int:
    try:
        return time_ms(text, TIME_MS_MAX)
    except Refused:
        raise CommandError(
            f"{option}: {text!r} is neither a file nor a time such as 2026-11-30T14:05:00Z"
        ) from None
