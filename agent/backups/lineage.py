"""Finds the backups that a restore to an earlier time has abandoned.

The newest timeline decides (timelines.py): a backup is abandoned if it has writes that the timeline
discarded. A restore alone discards nothing, because peers replicate their newer writes again. So
a backup is kept once a backup on the timeline has its writes, and a timeline whose agent has
regained all that it had is ignored.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Sequence
from functools import cache, cached_property

from agent.backups.bucket import Bucket
from agent.backups.catalog import (
    Lineage,
    Scheduled,
    ShardBackup,
    complete_backups,
    lineage_of,
    part_of,
)
from agent.backups.chains import Chains, combine
from agent.backups.timelines import Restore, Timeline, read_timelines, restores_in
from agent.crdt.incarnation import began_ms
from agent.limits import TIME_MS_MAX
from agent.shards import ShardId


def is_related(bucket: Bucket, part: ShardBackup, lineage: Lineage) -> bool:
    """Whether a database shares its history with a part. That of a new ring does not."""
    if (stored := lineage_of(bucket, part)) is not None:
        return not stored.writes.keys().isdisjoint(lineage.writes)
    return any(began_ms(inc) <= part.taken_ms for inc in lineage.writes)


def related_parts(backup: Scheduled, part: ShardBackup) -> list[ShardBackup]:
    """The parts of a backup that have members of another part's shard."""
    return [backup.parts[k] for k in ShardId(part.shard, part.shards).relatives(len(backup.parts))]


class History:
    """The backups and restores among `keys`.

    Its methods raise StoreError if the record of a restore cannot be read.

    Attributes:
        lineage: `lineage_of`, cached.
        at: returns the history without the backups and restores after a time.
    """

    def __init__(
        self,
        bucket: Bucket,
        keys: Collection[str],
        until_ms: int = TIME_MS_MAX,
        chains: Chains | None = None,
    ) -> None:
        self._bucket, self._keys, self._restores = bucket, keys, restores_in(keys)
        self._until_ms = until_ms
        self.chains = chains or Chains(bucket, keys)
        self.lineage = self.chains.lineage
        self.at = cache(self._cut)
        self._rules = cache(self._read_rules)
        self._discarded = cache(self._find_discarded)

    @cached_property
    def backups(self) -> list[Scheduled]:
        """The complete backups and the points at which a history can end, oldest first.

        The point for a time follows every backup up to that time, whatever its own date.
        """
        order = {each: (each.taken_ms, False) for each in complete_backups(self._keys)}
        order |= {it: (ms, True) for ms in self._ends_ms for it in self.chains.before(ms)}
        return sorted(order, key=lambda it: (order[it], it.taken_ms, it))

    @cached_property
    def _ends_ms(self) -> list[int]:
        """Where a history can end: at the newest point, before a restore, and at its target."""
        restores = [each for each in self._restores if each.decision_keys(self._keys)]
        times_ms = {self._until_ms, *(each.restored_ms - 1 for each in self._restores)}
        times_ms |= {each.until_ms for each in read_timelines(self._bucket, self._keys, restores)}
        return sorted(times_ms)

    @cached_property
    def _heads(self) -> set[Scheduled]:
        """Each agent's newest backup, with its region's parts for the shards that it lacks."""
        ends = self.chains.ends(self._until_ms)
        return {
            head
            for agent in {part.agent for part in ends}
            for head in combine([*ends, *(part for part in ends if part.agent == agent)])
        }

    def newest_parts(self, *, with_abandoned: bool = False) -> list[ShardBackup]:
        """The newest part of each agent's shards that is not abandoned, newest first.

        Args:
            with_abandoned: also the very newest of each.
        """
        order = {part: part.taken_ms for each in self.backups for part in each.parts}
        order |= {part: ms + 1 for ms in self._ends_ms for part in self.chains.ends(ms)}
        chosen, done = [], set()
        for part in sorted(order, key=lambda it: (order[it], it.taken_ms, it), reverse=True):
            if part.series in done:
                continue
            if not self.abandoned_by(Scheduled((part,))):
                done.add(part.series)
                chosen.append(part)
            elif with_abandoned and order[part] > self._until_ms:
                chosen.append(part)
        return sorted(chosen, key=lambda it: (it.taken_ms, it), reverse=True)

    def around(self, at_ms: int | None) -> list[Scheduled]:
        """As `backups`, also with each region's point at a time."""
        if at_ms is None:
            return self.backups
        return [*self.at(at_ms).backups, *(it for it in self.backups if it.taken_ms > at_ms)]

    def abandoned_by(self, backup: Scheduled) -> Restore | None:
        """The restore that discarded writes of this backup, if any."""
        restore = self._discarded(backup)
        if restore and not any(self.includes(head, backup) for head in self._kept_heads(restore)):
            return restore
        return None

    def abandoned_before(self, backup: Scheduled, at_ms: int) -> Restore | None:
        """The restore that had abandoned a backup by a time, unless peers have since undone it."""
        if (restore := self.at(at_ms).abandoned_by(backup)) is None:
            return None
        # The next restore may bring the discarded writes back, which would look like peers did.
        later_ms = (each.restored_ms - 1 for each in self._restores if each.restored_ms > at_ms)
        timelines = self.at(min(later_ms, default=TIME_MS_MAX))._rules(restore.ring)[1]
        is_in_effect = any(restore == each for it in timelines for each, _ in it.restores)
        return restore if is_in_effect else None

    def is_abandoned_at(self, ring: str, region: str, at_ms: int) -> bool:
        """Whether a region's point at a time is abandoned."""
        points = self.chains.before(at_ms) if self._restores else ()
        return any(self.abandoned_by(it) for it in points if it.parts[0][:2] == (ring, region))

    def database_abandoned_by(self, part: ShardBackup, lineage: Lineage) -> Restore | None:
        """As `abandoned_by`, for a running shard that would back up as `part`."""
        restore = self._judge(part, lineage, None)
        if restore and not any(
            self._includes_part(head, part, lineage) for head in self._kept_heads(restore)
        ):
            return restore
        return None

    def newest_kept(self, backups: Iterable[Scheduled]) -> Scheduled | None:
        """The last of some ordered backups that is not abandoned."""
        return next((it for it in reversed([*backups]) if not self.abandoned_by(it)), None)

    def started_ms(self, agent: str, shards: Iterable[ShardId]) -> int:
        """When the newest incarnation of an agent's shards in the agents' last backups began."""
        parts = (
            head.parts[each]
            for shard in shards
            for head in self._heads
            for each in shard.relatives(len(head.parts))
        )
        return max(
            (it.started_ms.get(agent, 0) for it in map(self.lineage, parts) if it), default=0
        )

    def includes(self, later: Scheduled, earlier: Scheduled) -> bool:
        """Whether one backup is known to have all writes of another."""
        return all(self._includes_part(later, part, self.lineage(part)) for part in earlier.parts)

    def _cut(self, until_ms: int) -> History:
        later = {each.key for each in self._restores if each.restored_ms > until_ms}
        later |= {key for key in self._keys if (part := part_of(key)) and part.taken_ms > until_ms}
        return History(
            self._bucket, {*self._keys} - later, min(until_ms, self._until_ms), self.chains
        )

    def _includes_part(self, later: Scheduled, part: ShardBackup, lineage: Lineage | None) -> bool:
        """After a split, each shard continues the history of its parent."""
        return lineage is not None and all(
            own is not None and lineage.is_within(own.writes)
            for own in map(self.lineage, related_parts(later, part))
        )

    def _kept_heads(self, restore: Restore) -> list[Scheduled]:
        """The agents' newest backups that are not abandoned, and were taken after a restore."""
        return [
            head
            for head in self._heads
            if head.parts[0].ring == restore.ring
            and head.taken_ms >= restore.restored_ms
            and not self._discarded(head)
        ]

    def _read_rules(self, ring: str) -> tuple[list[Restore], list[Timeline]]:
        """A ring's restores up to the last one of an older version, and the timelines after it."""
        restores = [each for each in self._restores if each.ring == ring]
        older = [n for n, each in enumerate(restores, 1) if not each.decision_keys(self._keys)]
        end = max(older, default=0)
        timelines = read_timelines(self._bucket, self._keys, restores[end:])
        return restores[:end], [each for each in timelines if not self._is_undone(each)]

    def _is_undone(self, timeline: Timeline) -> bool:
        """Whether peers gave a restored agent discarded writes, with all that it had backed up."""
        restore = timeline.restores[-1][0]
        ends = [it for it in self.chains.ends(timeline.started_ms - 1) if it[:2] == restore[:2]]
        ends.sort(key=lambda part: part.agent == restore.agent)  # its own parts take precedence
        before = sorted(combine(ends), key=lambda it: min(map(ends.index, it.parts)))
        for head in (it for it in self._heads if it.parts[0].ring == restore.ring):
            lineages = ((part, it) for part in head.parts if (it := self.lineage(part)))
            if any(
                timeline.is_joined(part, it) and timeline.discards(it) for part, it in lineages
            ) and all(self.includes(head, last) for last in before[-1:]):
                return True
        return False

    def _find_discarded(self, backup: Scheduled) -> Restore | None:
        ring = backup.parts[0].ring
        if not (restores := [each for each in self._restores if each.ring == ring]):
            return None
        parts = [(part, it) for part in backup.parts if (it := self.lineage(part))]
        if len(parts) < len(backup.parts):
            return self._judge_by_time(backup, restores)
        return next(filter(None, (self._judge(*each, backup) for each in parts)), None)

    def _judge(
        self, part: ShardBackup, lineage: Lineage, backup: Scheduled | None
    ) -> Restore | None:
        """The restore that discarded writes of a database; preferably one of its own region."""
        older, timelines = self._rules(part.ring)
        for timeline in reversed(timelines):
            if not (restores := timeline.restores_of(part)):
                continue
            is_later = part.taken_ms > timeline.until_ms
            # An agent that kept running can have received rows that its vector does not cover yet.
            is_restarted = max(lineage.started_ms.values(), default=0) >= timeline.started_ms
            if timeline.is_joined(part, lineage) or (
                (is_restarted or not is_later) and not timeline.discards(lineage)
            ):
                return None
            if is_later:
                return max(reversed(restores), key=lambda each: each.region == part.region)
            return self.at(timeline.until_ms)._judge(part, lineage, backup)
        return self._judge_by_time(backup, older) if backup else None

    def _judge_by_time(self, backup: Scheduled, restores: Sequence[Restore]) -> Restore | None:
        """The rule for the manifests and restores of older versions."""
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
            ):
                return restore
        return None

    def _descends(self, backup: Scheduled, restore: Restore) -> bool:
        """Whether a backup's agents had met the restored one."""
        if own := [part for part in backup.parts if part.agent == restore.agent]:
            return all(part.taken_ms >= restore.restored_ms for part in own)
        return any(
            self._met_ms(part, restore.agent) >= restore.restored_ms for part in backup.parts
        )

    def _met_ms(self, part: ShardBackup, agent: str) -> int:
        """When the newest incarnation of an agent that a part knows began."""
        lineage = self.lineage(part)
        return part.taken_ms if lineage is None else lineage.started_ms.get(agent, 0)
