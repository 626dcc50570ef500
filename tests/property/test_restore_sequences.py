"""Sequences of backups, restores, splits and start orders, against plain sets of writes.

Abandoned writes never return, and every other backed-up write is restored or reported. The backup
store's records and all decisions come from production code. A database is modelled by its vector
and its set of writes; tests/integration/backups merges real ones. With continuous backups, a
process makes one full copy, and every later backup is a piece. With odd seeds, two of the three
agents share a region.
"""

from collections import Counter
from copy import deepcopy
from dataclasses import dataclass, field
from random import Random
from types import SimpleNamespace

import msgspec
import pytest

from agent.backups import restoring
from agent.backups.catalog import Chain, Lineage, Manifest, ShardBackup
from agent.backups.chains import Chains
from agent.backups.lineage import History
from agent.backups.merge_plan import lacks_own_region, plan_merges
from agent.backups.piece_format import pack_piece
from agent.backups.restoring import choose_backup, record_restore, source_region
from agent.crdt.incarnation import began_ms, new_incarnation
from agent.errors import StoreError
from agent.limits import TIME_MS_MAX

AGENTS = "ap", "eu", "us"
SHARDS_MAX = 4
KEEP_MS = 14 * 86_400_000


class MemoryBucket(dict):
    url = "memory"

    def objects(self, prefix=""):
        return {key: content for key, content in self.items() if key.startswith(prefix)}

    def folders(self, prefix):
        return sorted({key.split("/")[prefix.count("/") + 1] for key in self.objects(prefix)})

    def read(self, key):
        return [self[key]]

    def write(self, key, content):
        self[key] = content


@dataclass
class Database:
    """One shard. A write is a number, and belongs to the shard `number % shards`."""

    vv: dict = field(default_factory=dict)
    started_ms: dict = field(default_factory=dict)
    writes: set = field(default_factory=set)
    inc: int = 0

    def join(self, other, shard, shards):
        for mine, theirs in ((self.vv, other.vv), (self.started_ms, other.started_ms)):
            mine |= {key: max(value, mine.get(key, 0)) for key, value in theirs.items()}
        self.writes |= {write for write in other.writes if write % shards == shard}

    def lineage(self):
        return Lineage(dict(self.vv), dict(self.started_ms))


class World:
    def __init__(self, seed, bucket, is_continuous):
        self.regions = dict(zip(AGENTS, ("eu", "eu", "us") if seed % 2 else AGENTS, strict=True))
        self.is_continuous, self.last_pieces = is_continuous, {}
        self.random, self.bucket, self.now_ms = Random(seed), bucket, 1_750_000_000_000
        self.log, self.seen = [], Counter()
        self.shards = dict.fromkeys(AGENTS, self.random.choice([1, 2]))
        self.last_at_ms, self.took_part = 0, set()
        self.running, self.contents, self.reported = {}, {}, set()
        # The oracle: all writes, each backup's, and the abandoned ones since each rollback.
        self.written, self.backed_up, self.abandoned_since = set(), [], [(0, set())]
        for name in AGENTS:
            self.start(name, [Database() for _ in range(self.shards[name])])
        self.sync(AGENTS)
        for name in AGENTS:
            self.back_up(name)

    def tick(self):
        self.now_ms += 1_000
        return self.now_ms

    def abandoned(self, at_ms=TIME_MS_MAX):
        return next(writes for ms, writes in reversed(self.abandoned_since) if ms <= at_ms)

    def kept_backups(self, at_ms=TIME_MS_MAX):
        abandoned = self.abandoned(at_ms)
        return [it for it in self.backed_up if it.taken_ms <= at_ms and not it.writes & abandoned]

    def config(self, name, served=None):
        return SimpleNamespace(
            name=name,
            agent=SimpleNamespace(region=self.regions[name]),
            ring=SimpleNamespace(name="ring", shards=self.shards[name]),
            backup=SimpleNamespace(to="memory"),
            served=served or range(self.shards[name]),
        )

    def start(self, name, databases, times_ms=None):
        """Each shard announces a new incarnation, which is a write."""
        self.running[name] = databases
        self.last_pieces = {key: it for key, it in self.last_pieces.items() if key[0] != name}
        for shard, database in enumerate(databases):
            ms = times_ms[shard] if times_ms else self.tick()
            database.inc = new_incarnation(ms, self.random.getrandbits(22))
            database.vv[database.inc], database.started_ms[name] = 0, began_ms(database.inc)
            self.write(name, shard)

    def write(self, name, shard):
        write, database = SHARDS_MAX * len(self.written) + shard, self.running[name][shard]
        database.vv[database.inc] += 1
        database.writes.add(write)
        self.written.add(write)
        self.log.append(f"{name} writes {write}")

    def sync(self, names):
        """Sync regions with equal shard counts. The bridge is not modelled, as if partitioned."""
        self.log.append(f"sync {names}")
        for name in names:
            for peer in (peer for peer in names if self.shards[peer] == self.shards[name]):
                for shard, database in enumerate(self.running[name]):
                    database.join(self.running[peer][shard], shard, self.shards[name])

    def back_up(self, name):
        now_ms, databases = self.tick(), self.running[name]
        for shard, database in enumerate(databases):
            part = ShardBackup(
                "ring", self.regions[name], now_ms, shard, len(databases), now_ms + shard, name
            )
            manifest = msgspec.json.encode(Manifest(1, "", [], database.lineage()))
            self.contents[part] = deepcopy(database)
            if (last := self.last_pieces.get((name, shard))) is None:
                self.bucket.write(part.data_key, b"")
                self.bucket.write(part.manifest_key, manifest)
                chain = Chain("ring", part.region, len(databases), shard, name, now_ms)
                last = chain.piece(0, 0, 0, part.taken_ms)
            if self.is_continuous:
                piece = last._replace(
                    number=last.number + 1, scheduled_ms=now_ms, taken_ms=part.taken_ms
                )
                self.bucket.write(piece.data_key, pack_piece(piece.data_key, manifest, b""))
                self.last_pieces[name, shard], self.contents[piece] = piece, self.contents[part]
        self.took_part.add(name)
        writes = self.writes_of([name])
        self.backed_up.append(
            SimpleNamespace(region=part.region, taken_ms=part.taken_ms, writes=writes)
        )
        self.log.append(f"{name} backs up {sorted(writes)} at {part.taken_ms}")

    def writes_of(self, names):
        return {write for name in names for it in self.running[name] for write in it.writes}

    def split(self, name):
        self.log.append(f"{name} splits")
        parents, self.shards[name] = self.running[name], 2 * self.shards[name]
        children = [Database() for _ in range(self.shards[name])]
        for shard, child in enumerate(children):
            child.join(parents[shard % len(parents)], shard, len(children))
        self.start(name, children)

    def merge(self, name, until_ms):
        for shard, database in enumerate(self.running[name]):
            now_ms, shards = self.tick(), self.shards[name]
            for step in plan_merges(
                self.bucket,
                History(self.bucket, self.bucket).at(until_ms),
                ShardBackup("ring", self.regions[name], now_ms, shard, shards, now_ms, name),
                lineage=database.lineage,
                was_removed=lambda _agent: False,
                keep_ms=KEEP_MS,
            ):
                if not step.reason:
                    self.seen["split merge" if step.part.shards < shards else "merge"] += 1
                    database.join(self.contents[step.part], shard, shards)
                elif step.is_abandoned:
                    self.seen["abandoned"] += 1
                else:
                    assert step.part.shards > shards, (step.reason, self.log)
                    self.seen["alarm"] += 1
                    self.reported |= self.contents[step.part].writes

    def choose(self, name, at_ms, region=None):
        """The backup that a restore picks, and its warnings. The operator fixes the shard count."""
        backups = History(self.bucket, self.bucket).at(at_ms or TIME_MS_MAX).backups
        region, warnings = region or source_region(self.config(name), backups), []
        backup = choose_backup(self.bucket, self.bucket, "ring", region, at_ms, warnings.append)
        return backup, warnings

    def databases_of(self, name, backup):
        self.shards[name] = len(backup.parts)
        return [deepcopy(self.contents[part]) for part in backup.parts]

    def restore_to(self, name, at_ms):
        """Restore a region to a time, either by the command or by each shard at startup."""
        backup, _ = self.choose(name, at_ms, self.regions[name])
        databases, at_startup = self.databases_of(name, backup), self.random.random() < 0.5
        self.log.append(f"{name} is restored to {at_ms}, at startup: {at_startup}")
        self.took_part.add(name)
        vectors, base_ms = [dict(it.vv) for it in databases], backup.scheduled_ms
        if at_startup:
            times_ms = [self.tick() for _ in databases]
            for shard, ms in enumerate(times_ms):
                record_restore(self.config(name, [shard]), ms, base_ms, at_ms, vectors)
        else:
            times_ms = [self.tick()] * len(databases)
            record_restore(self.config(name), times_ms[0], base_ms, at_ms, vectors)
        self.start(name, databases, times_ms)
        if at_startup or lacks_own_region(History(self.bucket, self.bucket).at(at_ms), backup):
            self.merge(name, at_ms)

    def start_empty(self, name, *, from_peer):
        """Start a region on an empty disk with `restore = "latest"`."""
        self.log.append(f"{name} starts empty, from a peer: {from_peer}")
        if from_peer:
            peer = self.random.choice(sorted(self.running))
            databases, self.shards[name] = deepcopy(self.running[peer]), self.shards[peer]
        else:
            try:
                backup, _ = self.choose(name, None)
            except StoreError:  # the operator must choose, and follows the error's advice
                history = History(self.bucket, self.bucket)
                backup = history.newest_kept(history.backups)
            databases = self.databases_of(name, backup)
        self.start(name, databases)
        self.merge(name, TIME_MS_MAX)
        kept = {write for each in self.kept_backups() for write in each.writes}
        self.check()
        assert kept <= self.writes_of([name]) | self.reported, self.log

    def check(self):
        assert not self.writes_of(self.running) & self.abandoned(), self.log

    def play(self, steps, *, may_split=False):
        for _ in range(self.random.randint(0, steps)):
            name, draw = self.random.choice(sorted(self.running)), self.random.random()
            if draw < 0.35:
                self.write(name, self.random.randrange(self.shards[name]))
            elif draw < 0.6:
                self.sync(sorted({name, self.random.choice(sorted(self.running))}))
            elif draw < 0.9:
                self.back_up(name)
            elif draw < 0.95:
                self.log.append(f"{name} crashes")
                self.start(name, self.running[name])
            elif may_split and self.shards[name] < SHARDS_MAX:
                self.split(name)
            self.check()

    def some_agents(self):
        return self.random.sample(AGENTS, self.random.choice([1, 2, 2, 3, 3, 3]))

    def lose_all_disks(self):
        self.log.append("all disks are lost")
        self.running = {}
        for name in self.some_agents():
            self.start_empty(name, from_peer=bool(self.running) and self.random.random() < 0.5)
            self.play(3)

    def restore_one(self):
        """Restore an agent with a live peer. Once it syncs and backs up, nothing is abandoned."""
        name, at_ms = self.random.choice(sorted(self.running)), self.some_time()
        peers = [it for it in self.running if it != name and self.shards[it] == self.shards[name]]
        backup, warnings = self.choose(name, at_ms, self.regions[name])
        # A time within an abandoned attempt would ask for that attempt's writes.
        is_kept = not any(each.writes & self.abandoned() for each in self.kept_backups(at_ms))
        if peers and is_kept and not warnings and len(backup.parts) == self.shards[name]:
            self.seen["beside a peer"] += 1
            self.write(name, 0)
            self.sync([name, *peers])
            self.back_up(name)
            self.restore_to(name, at_ms + 50)
            self.sync([name, *peers])
            self.back_up(name)

    def some_time(self):
        return self.random.choice(self.backed_up[len(AGENTS) - 1 :]).taken_ms + 100

    def roll_back(self):
        """Some regions are restored to one time, and the others start empty or stay down."""
        at_ms = self.some_time()
        if self.last_at_ms and self.random.random() < 0.3:
            at_ms = self.last_at_ms
        kept = self.kept_backups(at_ms)
        newest = {each.region: each for each in self.backed_up if each.taken_ms <= at_ms}
        restorable = [name for name in self.some_agents() if newest[self.regions[name]] in kept]
        if not restorable:
            return
        if at_ms == self.last_at_ms:
            # With only agents that left no trace, the store would show one attempt, not two.
            if restorable[0] in self.took_part:
                self.seen["same time again"] += 1
            else:
                at_ms += 1
        self.last_at_ms, self.took_part = at_ms, set()
        self.log.append(f"rollback to {at_ms}")
        abandoned = self.written - {write for each in kept for write in each.writes}
        self.abandoned_since.append((self.tick(), abandoned))
        self.running = {}
        for name in restorable:
            if self.running and self.random.random() < 0.5:
                self.start_empty(name, from_peer=self.random.random() < 0.7)
            else:
                self.restore_to(name, at_ms)
            self.play(3)


@pytest.fixture
def bucket(monkeypatch):
    bucket = MemoryBucket()
    monkeypatch.setattr(restoring, "Bucket", lambda _url: bucket)
    # Threads only slow down a store in memory.
    monkeypatch.setattr(Chains, "_prefetch", lambda *_: None)
    return bucket


def run(seed, bucket, is_continuous):
    bucket.clear()
    world = World(seed, bucket, is_continuous)
    for _ in range(5):
        world.play(12, may_split=True)
        actions = world.roll_back, world.roll_back, world.restore_one, world.lose_all_disks
        world.random.choice(actions)()
    world.lose_all_disks()
    return world.seen


@pytest.mark.parametrize(
    ("seeds", "is_continuous"), [(range(100), False), (range(100, 200), False), (range(30), True)]
)
def test_abandoned_writes_never_return_and_no_other_is_dropped(seeds, is_continuous, bucket):
    seen = sum((run(seed, bucket, is_continuous) for seed in seeds), Counter())
    steps = {"merge", "split merge", "abandoned", "alarm"}
    assert seen.keys() == steps | {"same time again", "beside a peer"}


@pytest.mark.parametrize(("seed", "is_continuous"), [(619, False), (1137, True), (2591, False)])
def test_a_rollback_keeps_the_writes_of_both_agents_of_a_region(seed, is_continuous, bucket):
    assert run(seed, bucket, is_continuous)["merge"]


def test_a_time_after_a_rollback_does_not_select_what_it_discarded(bucket):
    assert run(1423, bucket, is_continuous=False)


@pytest.mark.parametrize("is_continuous", [False, True])
@pytest.mark.parametrize("restored", ["eu", "us"])
def test_a_time_between_a_rollback_and_the_next_backup(bucket, restored, is_continuous):
    """A region's own rollback decides. That of another may have been meant for one agent."""
    world = World(0, bucket, is_continuous)
    good_ms = world.tick()
    world.write("eu", 0)
    world.sync(AGENTS)
    for name in AGENTS:
        world.back_up(name)
    bad_ms = world.tick()
    world.restore_to(restored, good_ms)
    between_ms = world.tick()
    for _ in range(2):  # also after a second rollback has brought the discarded write back
        backup, warnings = world.choose("eu", between_ms, "eu")
        assert (backup.taken_ms < good_ms) == (restored == "eu")
        assert any("is abandoned" in each for each in warnings)
        assert world.choose("eu", bad_ms, "eu")[0].taken_ms > good_ms
        world.restore_to(restored, bad_ms)


def test_a_time_selects_a_backup_whose_writes_the_peers_returned(bucket):
    world = World(0, bucket, is_continuous=False)
    good_ms = world.tick()
    world.write("eu", 0)
    world.sync(AGENTS)
    world.back_up("eu")
    world.restore_to("eu", good_ms)
    between_ms = world.tick()
    world.sync(AGENTS)
    world.back_up("eu")
    backup, warnings = world.choose("eu", between_ms, "eu")
    assert (backup.taken_ms > good_ms, warnings) == (True, [])
