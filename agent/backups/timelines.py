"""The stored records of restores to an earlier time, and the timelines that they start.

    RING/REGION/restores/RESTORED.BASE.AGENT      empty; AGENT was restored to the backup of BASE
    RING/REGION/timelines/RESTORED.BASE.AGENT.K   what that restore keeps, from shard K on

A timeline has the writes that its restores keep, and those of incarnations that began since.
Consecutive restores to the same state form one, so each agent can be restored by its own command.
Restoring an agent that has taken part in a timeline is a second attempt, which starts another.
A restore that an older version stored has only the first object.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable
from dataclasses import dataclass
from typing import NamedTuple

import msgspec

from agent.backups.bucket import Bucket
from agent.backups.catalog import Lineage, ShardBackup
from agent.crdt.incarnation import began_ms
from agent.entry import rfc3339
from agent.errors import StoreError
from agent.shards import ShardId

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

    @property
    def decision_prefix(self) -> str:
        """The start of its decisions' keys. Shards that restore at startup each store their own."""
        name = f"{self.restored_ms}.{self.base_ms}.{self.agent}"
        return f"{self.ring}/{self.region}/timelines/{name}."

    def decision_keys(self, keys: Iterable[str]) -> list[str]:
        """The keys of its decisions among some objects."""
        prefix = self.decision_prefix
        return [key for key in keys if key.startswith(prefix) and key[len(prefix) :].isdecimal()]

    def __str__(self) -> str:
        return (
            f"at {rfc3339(self.restored_ms)}, agent {self.agent} was restored to"
            f" {rfc3339(self.base_ms)}"
        )


class Decision(msgspec.Struct, frozen=True):
    """What a restore of the shards `served`, out of `shards`, keeps.

    until_ms: the time that was requested.
    kept: the joined version vectors of its backup, and of every agent's at that time.
    started_ms: when the agent's newest incarnation in any backup of these shards began.
    """

    shards: int
    served: tuple[int, ...]
    until_ms: int
    kept: dict[int, int]
    started_ms: int

    def covers(self, shard: int, shards: int) -> bool:
        """Whether a shard at any count has members of the restored ones."""
        return any(each in ShardId(shard, shards).relatives(self.shards) for each in self.served)


@dataclass(frozen=True, slots=True)
class Timeline:
    """The restores of one attempt, oldest first."""

    restores: list[tuple[Restore, Decision]]

    @property
    def started_ms(self) -> int:
        """The time of its first restore."""
        return self.restores[0][0].restored_ms

    @property
    def until_ms(self) -> int:
        """The time to which it went back."""
        return self.restores[0][1].until_ms

    def accepts(self, restore: Restore, decision: Decision) -> bool:
        """Whether the next restore belongs to this attempt."""
        first = self.restores[0][1]
        return (
            (decision.until_ms, decision.kept) == (first.until_ms, first.kept)
            and decision.started_ms < self.started_ms
            and not any(
                earlier.agent == restore.agent and its.covers(shard, decision.shards)
                for earlier, its in self.restores
                for shard in decision.served
            )
        )

    def restores_of(self, part: ShardBackup) -> list[Restore]:
        """Those of a part's shard, oldest first."""
        return [restore for restore, its in self.restores if its.covers(part.shard, part.shards)]

    def is_joined(self, part: ShardBackup, lineage: Lineage) -> bool:
        """Whether a database has met the agent that was restored last."""
        return any(
            lineage.started_ms.get(restore.agent, 0) >= restore.restored_ms
            for restore in self.restores_of(part)[-1:]
        )

    def discards(self, lineage: Lineage) -> bool:
        """Whether a database has writes that these restores discarded."""
        kept = self.restores[0][1].kept
        return any(
            seq > kept.get(inc, 0)
            for inc, seq in lineage.writes.items()
            if inc in kept or began_ms(inc) < self.started_ms
        )


def restores_in(keys: Iterable[str]) -> list[Restore]:
    """The restores that are recorded among some objects, oldest first."""
    matches = filter(None, map(_RESTORE_KEY.fullmatch, keys))
    restores = (Restore(it[1], it[2], int(it[3]), int(it[4]), it[5]) for it in matches)
    return sorted(restores, key=lambda each: (each.restored_ms, each))


def write_restore(bucket: Bucket, restore: Restore, decision: Decision | None) -> None:
    """Record a restore. Raises StoreError."""
    if decision is not None:
        key = f"{restore.decision_prefix}{decision.served[0]}"
        bucket.write(key, msgspec.json.encode(decision))
    bucket.write(restore.key, b"")


def read_timelines(
    bucket: Bucket, keys: Collection[str], restores: Iterable[Restore]
) -> list[Timeline]:
    """The timelines of one ring's ordered restores, oldest first. Raises StoreError."""
    timelines: list[Timeline] = []
    for restore in restores:
        for key in restore.decision_keys(keys):
            decision = _read_decision(bucket, key)
            if not (timelines and timelines[-1].accepts(restore, decision)):
                timelines.append(Timeline([]))
            timelines[-1].restores.append((restore, decision))
    return timelines


def _read_decision(bucket: Bucket, key: str) -> Decision:
    try:
        return msgspec.json.decode(b"".join(bucket.read(key)), type=Decision)
    except ValueError as error:
        raise StoreError(f"{bucket.url}: {key} is corrupt; delete it: {error}") from None
