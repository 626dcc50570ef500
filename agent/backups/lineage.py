"""Finds the backups that a restore to an earlier time has abandoned.

    RING/REGION/restores/RESTORED.BASE.AGENT   empty; AGENT was restored to the backup of BASE

A restore alone discards nothing, because peers replicate their newer writes again. So a backup is
abandoned only if it continues the history from before the restore, and no backup that descends
from the restore has its writes.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from functools import cache
from typing import NamedTuple

from agent.backups.bucket import Bucket
from agent.backups.catalog import Lineage, Part, Scheduled, complete_backups, read_manifest
from agent.crdt.incarnation import began_ms
from agent.entry import rfc3339
from agent.errors import StoreError

_RESTORE_KEY = re.compile(r"([^/]+)/([^/]+)/restores/([1-9]\d{0,12})\.(0|[1-9]\d{0,12})\.([^/]+)")


class Restore(NamedTuple):
    """At `restored_ms`, an agent went back to the backup that was scheduled for `base_ms`."""

    ring: str
    region: str
    restored_ms: int
    base_ms: int
    agent: str

    @property
    def key(self) -> str:
        """The key of its record."""
        return f"{self.ring}/{self.region}/restores/{self.restored_ms}.{self.base_ms}.{self.agent}"

    def __str__(self) -> str:
        return (
            f"at {rfc3339(self.restored_ms)}, agent {self.agent} was restored to"
            f" {rfc3339(self.base_ms)}"
        )


def restores_in(keys: Iterable[str]) -> list[Restore]:
    """The restores that are recorded among some objects."""
    matches = filter(None, map(_RESTORE_KEY.fullmatch, keys))
    return sorted(Restore(it[1], it[2], int(it[3]), int(it[4]), it[5]) for it in matches)


def lineage_of(bucket: Bucket, part: Part) -> Lineage | None:
    """None if an older version wrote the manifest, or it cannot be read."""
    try:
        return read_manifest(bucket, part).lineage
    except StoreError:
        return None


def is_related(bucket: Bucket, part: Part, lineage: Lineage) -> bool:
    """Whether a database shares its history with a part. That of a new ring does not."""
    if (stored := lineage_of(bucket, part)) is not None:
        return not stored.writes.keys().isdisjoint(lineage.writes)
    return any(began_ms(inc) <= part.taken_ms for inc in lineage.writes)


class History:
    """The backups and restores among `keys`. It reads manifests only after a restore."""

    def __init__(self, bucket: Bucket, keys: Collection[str]) -> None:
        self._restores = restores_in(keys)
        self._lineage = cache(lambda part: lineage_of(bucket, part))
        self._heads = {(each.parts[0].ring, each.region): each for each in complete_backups(keys)}

    def abandoned_by(self, backup: Scheduled) -> Restore | None:
        """The restore that discarded writes of this backup, if any."""
        restores = [each for each in self._restores if each.ring == backup.parts[0].ring]
        own_ms = [each.restored_ms for each in restores if each.agent in backup.agents]
        for restore in restores:
            # Agents that are restored together make their first backups before they have met.
            is_repeated = restore.agent not in backup.agents and any(
                restored_ms > restore.base_ms for restored_ms in own_ms
            )
            if (
                backup.scheduled_ms > restore.base_ms
                and not is_repeated
                and not self._descends(backup, restore)
                and not any(
                    self._descends(head, restore) and self.includes(head, backup)
                    for head in self._heads.values()
                )
            ):
                return restore
        return None

    def newest_kept(self, backups: Iterable[Scheduled]) -> Scheduled | None:
        """The last of some ordered backups that is not abandoned."""
        return next((it for it in reversed([*backups]) if not self.abandoned_by(it)), None)

    def _descends(self, backup: Scheduled, restore: Restore) -> bool:
        """Whether a backup's agents had met the restored one."""
        if own := [part for part in backup.parts if part.agent == restore.agent]:
            return all(part.taken_ms >= restore.restored_ms for part in own)
        return any(
            self._met_ms(part, restore.agent) >= restore.restored_ms for part in backup.parts
        )

    def _met_ms(self, part: Part, agent: str) -> int:
        """When the newest incarnation of an agent that a part knows began."""
        lineage = self._lineage(part)
        return part.taken_ms if lineage is None else lineage.started_ms.get(agent, 0)

    def includes(self, later: Scheduled, earlier: Scheduled) -> bool:
        """Whether one backup is known to have all writes of another.

        After a split, each shard continues the history of its parent.
        """
        for part in later.parts:
            own = self._lineage(part)
            other = self._lineage(earlier.parts[part.shard % len(earlier.parts)])
            if own is None or other is None or not other.is_within(own.writes):
                return False
        return True
