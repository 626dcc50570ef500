"""Finds the backup that --from or --to names: a file, or a time that selects a scheduled one."""

from __future__ import annotations

import os
import sqlite3
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack
from dataclasses import dataclass
from pathlib import Path

from agent.backups.bucket import Bucket
from agent.backups.catalog import (
    Scheduled,
    ShardBackup,
    choose,
    read_manifest,
    ring_objects,
    select,
)
from agent.backups.chains import Chains
from agent.backups.download import download_part
from agent.backups.lineage import History
from agent.entry import rfc3339, time_ms
from agent.errors import Refused
from agent.limits import TIME_MS_MAX
from agent.store.backup_format import AsOf
from agent.store.scratch import scratch_folder
from cluster.commands.board.rewind.states import BackupState
from cluster.commands.common.terminal import CommandError, file_errors, progress_bar, safe, say

CONSEQUENCES = {
    "--from": "good entries that it lacks would be removed",
    "--to": "bad entries that it lacks would remain",
}
ALTERNATIVES_MS = [5_000 * 2**power for power in range(17)]  # from the requested time
UPLOAD_WAIT_MS = 30_000  # from a recent --to, for every shard's next upload
POLL_S = 1.0
ALIGN_MS_MAX = 900_000  # how far a point is widened so that its shards share a time
ON_TIME_MS = 10_000  # from a backup's scheduled time, which includes its wait for other regions


@dataclass(frozen=True, slots=True)
class Backups:
    """Opens backups of one board until `stack` is closed.

    url, ring, region: where the scheduled ones are; `url` is empty if there are none.
    allows_incomplete: whether a backup may lack another region's writes.
    now_ms: the agent's time.
    """

    stack: ExitStack
    board: str
    url: str
    ring: str
    region: str
    allows_incomplete: bool
    now_ms: int

    def open(self, option: str, text: str) -> BackupState:
        """Open the value of `--from` or `--to`."""
        try:
            with file_errors(), progress_bar() as progress:
                if any(map(os.path.isfile, (text, f"{text}.0"))):
                    state = BackupState(self.stack, Path(text), self.board, progress)
                    self._check(option, state.as_ofs, state.time_ms, lambda: None)
                    return state
                at_ms = _parse_time(option, text)
                if not self.url:
                    raise CommandError(
                        f"{option}: a time selects a scheduled backup, but the agent has no"
                        " backup.to",
                        "pass their location with --backups, or give a backup file",
                    )
                bucket = Bucket(self.url)
                if option == "--to":
                    self._wait_for_upload(bucket, at_ms)
                backup = self._choose(bucket, option, at_ms)
                is_late = any(_is_late_copy(bucket, part) for part in backup.parts)
                with scratch_folder() as folder:
                    file = folder / "backup"
                    for part in backup.parts:
                        target = Path(f"{file}.{part.shard}")
                        download_part(bucket, part, target, with_lists=False, progress=progress)
                    state = BackupState(self.stack, file, self.board, progress)
        except (OSError, sqlite3.Error) as error:
            hint = "set TMPDIR to a directory with room for both databases"
            raise CommandError(f"{option}: cannot unpack the backup: {error}", hint) from None
        if not is_late:
            # All regions share this time, so their own backups give the rewind the same identity.
            # The point of an idle region stands for a whole period, which includes `at_ms`.
            state.time_ms = min(backup.scheduled_ms, max(at_ms, backup.taken_ms))
        if is_late or backup.taken_ms > state.time_ms + ON_TIME_MS:
            since_ms = min([state.time_ms, *filter(None, _lacking(state.as_ofs, at_ms).values())])
            period = f"{rfc3339(since_ms)} to {rfc3339(backup.taken_ms)}"
            advice = "only some of them may be removed, so check before you resend them"
            say(f"note: {option}: the backup divides the results of {period}; {advice}", err=True)
        return state

    def _own(self, points: Sequence[Scheduled]) -> list[Scheduled]:
        return [each for each in points if each.parts[0][:2] == (self.ring, self.region)]

    def _wait_for_upload(self, bucket: Bucket, at_ms: int) -> None:
        """Give a continuous backup a few intervals to reach a time that has only just passed."""
        left_ms = UPLOAD_WAIT_MS - abs(self.now_ms - at_ms)
        deadline_s = time.monotonic() + left_ms / 1_000
        while time.monotonic() < deadline_s:
            chains = Chains(bucket, ring_objects(bucket, self.ring))
            if not chains.all or self._own(chains.after(at_ms)):
                return
            time.sleep(POLL_S)

    def _aligned(self, history: History, nearest: Scheduled, *, is_start: bool) -> Scheduled:
        """Widen a point until its shards share a time, if possible. A restart separates them."""
        chains, point = history.chains, nearest
        while any(part.number for part in point.parts) and not history.abandoned_by(point):
            starts_ms, ends_ms = zip(*(_period(chains, part) for part in point.parts), strict=True)
            if max(starts_ms) <= min(ends_ms):
                return point
            earlier_ms = min(point.taken_ms - 1, min(ends_ms) + ON_TIME_MS)
            wider = chains.before(earlier_ms) if is_start else chains.after(max(starts_ms))
            if not self._own(wider) or max(starts_ms) - min(ends_ms) > ALIGN_MS_MAX:
                break
            point = self._own(wider)[0]
        return nearest

    def _choose(self, bucket: Bucket, option: str, at_ms: int) -> Scheduled:
        """The nearest backup outside the interval, so that the rewind covers all of it."""
        history, is_start = History(bucket, ring_objects(bucket, self.ring)), option == "--from"
        backups = select(self.url, history.around(at_ms), self.ring, self.region)
        side = "earlier" if is_start else "later"
        if is_start:
            choose(self.url, backups, at_ms)  # its error names the oldest backup
        previous = self._own(history.chains.before(at_ms))
        find, sign = (history.chains.before, -1) if is_start else (history.chains.after, 1)

        def is_outside(each: Scheduled) -> bool:
            if is_start:
                return each.taken_ms <= at_ms
            # A clock that was ahead leaves backups with a later date and fewer writes.
            return each.scheduled_ms >= at_ms and not any(
                history.includes(it, each) and not history.includes(each, it) for it in previous
            )

        def candidates(distances_ms: Sequence[int]) -> Iterator[Scheduled]:
            """Nearest first, with the points of continuous backups at these distances."""
            points = (each for ms in distances_ms for each in self._own(find(at_ms + sign * ms)))
            own = sorted({*backups, *points}, key=lambda it: (it.taken_ms, it), reverse=is_start)
            for each in (*previous, *own) if is_start else own:
                if is_outside(each) and not history.abandoned_by(each):
                    yield each

        if (backup := next(candidates([0]), None)) is None:
            raise CommandError(
                f"{option}: {self.url} has no backup from {rfc3339(at_ms)} or {side}",
                "wait for the next backup, give a file from 'tallyring backup', or omit --to"
                if option == "--to"
                else "earlier backups were abandoned by a restore",
            )
        backup = self._aligned(history, backup, is_start=is_start)

        def as_ofs(each: Scheduled) -> list[AsOf | None]:
            return [read_manifest(bucket, part).as_of for part in each.parts]

        def alternative_ms() -> int | None:
            for each in candidates(ALTERNATIVES_MS):
                if each != backup and not _lacking(as_ofs(each), each.scheduled_ms):
                    return each.taken_ms if option == "--from" else each.scheduled_ms
            return None

        self._check(option, as_ofs(backup), min(at_ms, backup.scheduled_ms), alternative_ms)
        return backup

    def _check(
        self,
        option: str,
        as_ofs: Sequence[AsOf | None],
        needed_ms: int,
        alternative_ms: Callable[[], int | None],
    ) -> None:
        """Reject a backup that lacks writes from before `needed_ms`."""
        if None in as_ofs:
            unknown = "the backup does not record whether it has every region's writes"
            say(f"warning: {option}: {unknown}; {CONSEQUENCES[option]}", err=True)
        if not (lacking := _lacking(as_ofs, needed_ms)):
            return
        gaps = " and ".join(
            f"of region {safe(region)}" + (f" since {rfc3339(ms)}" if ms else "")
            for region, ms in sorted(lacking.items())
        )
        detail = f"{option}: the backup may lack the writes {gaps}; {CONSEQUENCES[option]}"
        if self.allows_incomplete:
            say(f"warning: {detail}", err=True)
            return
        other = None if (ms := alternative_ms()) is None else rfc3339(ms)
        remedy = (
            "use an earlier backup" if option == "--from" else "use a backup from after they arrive"
        )
        hint = f"{f'use {option} {other}' if other else remedy}, or pass --allow-incomplete"
        document = {"detail": detail, "hint": hint, "lacks": sorted(lacking), "alternative": other}
        raise CommandError(detail, hint, document)


def _period(chains: Chains, part: ShardBackup) -> tuple[int, int]:
    """The first and last time for which a part stands. They differ while its shard is idle."""
    if not part.number:
        return part.taken_ms, part.taken_ms
    first = next(it for it in chains.pieces(part.chain) if it.taken_ms == part.taken_ms)
    return first.scheduled_ms, part.scheduled_ms


def _is_late_copy(bucket: Bucket, part: ShardBackup) -> bool:
    """Whether a part is a full copy that did not begin at its scheduled time, as after a start."""
    if part.number or (as_of := (manifest := read_manifest(bucket, part)).as_of) is None:
        return False
    began_ms = max(filter(None, as_of.values()), default=part.taken_ms)
    return manifest.starts_chain or began_ms > part.scheduled_ms + ON_TIME_MS


def _lacking(as_ofs: Sequence[AsOf | None], needed_ms: int) -> dict[str, int]:
    """By region, since when some shard lacks its writes; 0 if that is unknown."""
    times = sorted((ms or 0, region) for as_of in as_ofs for region, ms in (as_of or {}).items())
    return {region: ms for ms, region in reversed(times) if ms < needed_ms}


def _parse_time(option: str, text: str) -> int:
    try:
        return time_ms(text, TIME_MS_MAX)
    except Refused:
        raise CommandError(
            f"{option}: {text!r} is neither a file nor a time such as 2026-11-30T14:05:00Z"
        ) from None
