"""Every write that was reported as uploaded is restored, unless an alarm said otherwise in time.

Two agents share a region, and replicate only when a step says so. They stop and lose their disks,
the store loses objects, and all three clocks are set wrongly. Databases, uploads, restores and
merges are real. The oracle is a plain set: each write gives a new member one point.
"""

import shutil
from collections import Counter, defaultdict
from contextlib import closing
from random import Random

import pytest

from agent.replica.exchange import ChunkLimits, build_chunk
from agent.replica.received import Merge
from agent.shards import shard_of
from agent.startup.restored import complete_restore, plan_merge, restore_empty
from agent.store.schema import open_reader
from tests.integration.fixtures.chain_rig import DAY_MS, INTERVAL_MS, Shard, Site, totals

AGENTS = "a", "b"
NOTICE_INTERVALS = 30
PERIOD_INTERVALS = 90  # of backups that are not continuous
CLOCK_ERRORS_MS = 0, 0, 30_000, 120_000, 7_200_000, 3 * DAY_MS, 30 * DAY_MS


class World:
    def __init__(self, seed, site, shards):
        self.random, self.site, self.count, self.seen = Random(seed), site, shards, Counter()
        self.running, self.members, self.reported = {}, [], set()
        self.held = defaultdict(set)  # by agent and shard
        self.intervals, self.next_checks = 0, Counter()
        for name in AGENTS:
            self.start(name)
        self.replicate(*AGENTS)
        self.replicate(*reversed(AGENTS))

    def configs(self, name):
        return self.site.configs(self.count, name, name)

    def start(self, name):
        self.site.now_ms += 1
        self.running[name] = [Shard(self.site, config) for config in self.configs(name)]
        self.site.shards += self.running[name]

    async def stop(self, name):
        for shard in self.running.pop(name, ()):
            self.site.shards.remove(shard)
            shard.kill() if self.random.random() < 0.5 else await shard.stop()

    def replicate(self, source, target):
        for index, shard in enumerate(self.running[source]):
            with closing(open_reader(shard.store.path)) as db, shard.store.snapshot(db) as snapshot:
                chunk = build_chunk(snapshot, shard.state.log, 0, {}, {}, ChunkLimits(9_999, 10**7))
            self.running[target][index].commit(Merge(source, chunk, shard.state.vv))
            self.held[target, index] |= self.held[source, index]

    def keys(self, folder):
        bucket = self.site.bucket
        return [
            key for name in bucket.folders(folder) for key in bucket.objects(f"{folder}/{name}")
        ]

    def scores(self, name):
        return {
            member: score
            for shard in self.running[name]
            for member, score in totals(shard.store, members=self.members).items()
        }

    async def interval(self, length=1):
        """Run each loop that is due, and note what the agents report."""
        self.intervals += length
        if self.site.is_continuous:
            await self.site.tick(length)
        else:
            self.site.now_ms += length * INTERVAL_MS
        for shard in self.site.shards:
            backups = shard.backups
            if self.intervals >= self.next_checks[shard]:
                pause_s = await backups._check_position()
                self.next_checks[shard] = self.intervals + 1_000 * pause_s / INTERVAL_MS
            self.seen["loss noticed"] += "has lost" in backups.error
            stored = self.site.bucket.objects("ring").keys()
            await backups._turn()
            has_copied = self.site.bucket.objects("ring").keys() - stored
            if backups.pending_s() == 0 if self.site.is_continuous else has_copied:
                assert backups.error == ""
                self.reported |= self.held[shard.config.name, shard.config.served[0]]

    async def write(self):
        self.members.append(member := f"m{len(self.members)}")
        name, index = self.random.choice([*self.running]), shard_of(member.encode(), self.count)
        self.running[name][index].add(member, 1)
        self.held[name, index].add(member)

    async def upload(self):
        await self.interval(self.random.choice([1, PERIOD_INTERVALS]))
        await self.interval()

    async def next_day(self):
        await self.interval(DAY_MS // INTERVAL_MS)

    async def sync(self):
        if len(self.running) > 1:
            self.replicate(*self.random.sample(AGENTS, 2))

    async def restart(self):
        await self.stop(name := self.random.choice(AGENTS))
        if not self.running or self.random.random() < 0.6:
            self.start(name)

    async def set_clock(self):
        name, sign = self.random.choice([*AGENTS, "store"]), self.random.choice([-1, 1])
        # Retention follows the clocks where they agree, so only one is wrong by more than `keep`.
        is_far = any(abs(ms) > 3 * DAY_MS for ms in self.site.errors_ms.values())
        errors_ms = CLOCK_ERRORS_MS[:-1] if is_far or name == "store" else CLOCK_ERRORS_MS
        self.site.errors_ms[name] = sign * self.random.choice(errors_ms)

    async def lose_objects(self):
        """Only a running agent can notice and repair a loss."""
        for name in sorted({*AGENTS} - self.running.keys()):
            self.start(name)
        keys = sorted(
            key for folder in ("ring/eu", "_journal/ring/eu") for key in self.keys(folder)
        )
        share = self.random.choice([0.1, 0.3, 1])
        self.site.bucket.delete([key for key in keys if self.random.random() < share])
        for length in (1, NOTICE_INTERVALS - 3, 1, 1):
            await self.interval(length)
        assert [shard.backups.error for shard in self.site.shards] == [""] * len(self.site.shards)
        await self.restore_elsewhere()

    async def start_empty(self, name, peer=None):
        """Start as an agent does, and check that it has every reported write."""
        shutil.rmtree(self.site.folder / name, ignore_errors=True)
        for config in self.configs(name):
            config.agent.data_dir.mkdir(parents=True, exist_ok=True)
            plan_merge(config)
            if peer is None:
                await restore_empty(config, self.site.clock_ms(name), lambda _: None)
        self.start(name)
        if peer is not None:
            self.replicate(peer, name)
        before = self.scores(name)
        for index, shard in enumerate(self.running[name]):
            await complete_restore(shard.config, shard)
            await shard.backups._merge.finish()
            self.held[name, index] = {*totals(shard.store, members=self.members)}
        scores = self.scores(name)
        self.seen["merge after a peer" if peer else "merge after a restore"] += scores != before
        assert {*scores.values()} <= {1}
        assert [each for shard in self.running[name] for each in shard.backups.skipped] == []
        assert self.reported <= scores.keys()

    async def lose_disk(self):
        name, other = self.random.sample(AGENTS, 2)
        await self.stop(name)
        await self.start_empty(name, other if other in self.running else None)

    async def restore_elsewhere(self):
        await self.start_empty("new")
        await self.stop("new")


STEPS = {
    "write": 30, "upload": 25, "sync": 5, "restart": 7, "set_clock": 12, "next_day": 4,
    "lose_objects": 4, "lose_disk": 4, "restore_elsewhere": 6,
}  # fmt: skip


async def run(seed, folder, monkeypatch, is_continuous):
    with closing(
        Site(folder, monkeypatch, 'restore = "latest"', is_continuous=is_continuous)
    ) as site:
        world = World(seed, site, 1 + seed % 2)
        steps = world.random.choices([*STEPS], [*STEPS.values()], k=40)
        for step in ("upload", *steps, "restore_elsewhere"):
            await getattr(world, step)()
    return world.seen


@pytest.mark.parametrize("is_continuous", [False, True])
async def test_uploaded_writes_are_restored(is_continuous, tmp_path, monkeypatch):
    seen = Counter()
    for seed in range(6):
        seen += await run(seed, tmp_path / f"{seed}", monkeypatch, is_continuous)
    assert seen.keys() == {"loss noticed", "merge after a peer", "merge after a restore"}
