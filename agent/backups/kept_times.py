"""The retention rules of scheduled backups, which `tallyring size` also uses."""

from __future__ import annotations

from collections.abc import Collection

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
ALL_MS, HOURLY_MS = 6 * HOUR_MS, 2 * DAY_MS
PIECES_MS = 2 * DAY_MS  # of continuous backups, unless `backup.keep` is shorter
LIST_REFRESH_MS = 7 * DAY_MS  # between the uploads of a list, unless `backup.keep` is shorter
REPLAY_BYTES_MAX = 2**30  # of a chain's commits before compression; this bounds a restore's replay


def kept_times(times_ms: Collection[int], now_ms: int, keep_ms: int) -> set[int]:
    """All recent times, then the first of each hour, then of each day; and always the newest."""
    first: dict[tuple[int, int], int] = {}
    for time_ms in sorted(times_ms):
        if (age_ms := now_ms - time_ms) <= keep_ms:
            period_ms = 1 if age_ms <= ALL_MS else HOUR_MS if age_ms <= HOURLY_MS else DAY_MS
            first.setdefault((period_ms, time_ms // period_ms), time_ms)
    return {*first.values(), max(times_ms)}
