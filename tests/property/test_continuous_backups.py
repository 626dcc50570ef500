"""A restore to any point of a continuous backup equals the agent's state at that point.

The databases, the journal and the store are real. The oracle is a dump of each shard whenever it
cuts a piece, and the plain sum of the acknowledged writes.
"""

import sqlite3
from collections import Counter
from contextlib import closing, suppress
from random import Random

import pytest

from agent.backups import shipper
from agent.backups.download import verify_backup
from agent.backups.lineage import History
from agent.boards.definition import Definition
from agent.boards.windows.spec import WindowSpec
from agent.crdt.cell import Row
from agent.crdt.slot import Kind, slot_of_replica
from agent.crdt.space import decode_space
from agent.errors import StoreError
from agent.replica.board_changes import Define
from agent.replica.collection import DeleteCells
from agent.replica.exchange import Chunk, Cursor
from agent.replica.moderation import Erase
from agent.replica.received import Merge, RepairCorrupt
from agent.shards import shard_of
from agent.store.backup import adopt, write_backup
from agent.store.committer import Committer
from agent.store.identity import identity_of, new_identity
from agent.store.lists.folder import list_files
from agent.store.lock import DATABASE
from agent.store.schema import open_reader, open_writer
from agent.store.split import keep_shard
from tests.integration.fixtures.chain_rig import DAY_MS, INTERVAL_MS, Shard, Site, totals

PEER_INC, PEER_LOG = 6, 60
MEMBERS = [f"m{number}" for number in range(12)]
CORRUPT_CELL = (
    "UPDATE cells SET print = 1"
    " WHERE space IN (SELECT id FROM spaces WHERE space = ?) AND member = ? AND slot = ?"
)


def dump(store):
    """Everything that a restore must reproduce, read without a flush."""
    with closing(open_reader(store.path)) as reader, store.snapshot(reader) as snapshot:
        state, log = snapshot.state, [each for each in snapshot.log_after(0, 10**6) if each[1]]
        numbers = state.lsn, state.records, store.cells, dict(state.vv), dict(state.cursors)
    lists = {path.name: path.read_bytes() for path in list_files(store.lists.folder)}
    return numbers, log, totals(store, members=MEMBERS), lists


class World:
    def __init__(self, seed, site):
        self.random, self.site, self.seen = Random(seed), site, Counter()
        self.sums, self.erased, self.peer_sums, self.peer_seq = Counter(), set(), Counter(), 0
        self.history, self.checked = [], set()
        site.during_copy = self.work_during_copy
        self.start(site.start())
        daily = Definition(rule="sum", windows=(WindowSpec("day"),))
        site.shards[0].commit(Define("daily", daily))

    def start(self, shards):
        for shard in shards:
            shard.on_cut = lambda shard=shard: self.remember(shard)

    def remember(self, shard):
        state, (index,), count = dump(shard.store), shard.config.served, shard.config.ring.shards
        own = {name: n for name, n in self.sums.items() if shard_of(name.encode(), count) == index}
        assert state[2] == own
        self.history.append((count, index, self.site.now_ms, state))

    def some_shard(self):
        return self.random.choice(self.site.shards)

    def some_member(self, index=None):
        count = len(self.site.shards)
        names = [name for name in MEMBERS if index in (None, shard_of(name.encode(), count))]
        name = self.random.choice(names)
        return name, self.site.shards[shard_of(name.encode(), count)]

    async def write(self, index=None):
        name, shard = self.some_member(index)
        if name not in self.erased:
            shard.add(name, amount := self.random.randint(1, 9))
            shard.add(name, amount, "daily", key=f"k{self.random.getrandbits(60)}")
            self.sums[name] += amount

    async def receive(self):
        name, shard = self.some_member()
        if name not in self.erased:
            self.sums[name] += 5
            self.peer_sums[name] += 5
            self.peer_seq += 1
            space, slot = shard.state.catalog.board("counters").space, slot_of_replica(Kind.UP, 6)
            value = self.peer_sums[name], self.site.now_ms, b"", PEER_INC, self.peer_seq
            chunk = Chunk(
                PEER_LOG, 0, self.peer_seq, False, [Row(space, name.encode(), slot, *value)]
            )
            shard.commit(Merge("us", chunk, None))

    def rows(self, shard):
        return [row for _, row in dump(shard.store)[1]]

    async def erase(self):
        name, shard = self.some_member()
        if len(self.erased) < 4:
            shard.commit(Erase(name.encode(), b"k" * 16))
            keys = tuple(row.key for row in self.rows(shard) if row.member == name.encode())
            shard.commit(DeleteCells(keys))
            shard.store.vacuum()
            self.erased.add(name)
            self.seen["erasure"] += self.sums[name] > 0  # of its daily score; the counter stays

    async def expire(self):
        shard, today = self.some_shard(), self.site.now_ms // DAY_MS * DAY_MS
        spaces = {row.space for row in self.rows(shard) if 0 < row.minor < today}
        old = [it for it in spaces if (window := decode_space(it)) and window.board == "daily"]
        self.seen["expiry"] += shard.store.drop_spaces(old) > 0
        shard.committer = Committer(shard.store, new_identity)

    async def repair(self):
        shard = self.some_shard()
        for row in [row for row in self.rows(shard) if row.member.decode("latin-1") in MEMBERS][:1]:
            shard.store.flush()
            with closing(sqlite3.connect(shard.store.path)) as db, db:
                db.execute(CORRUPT_CELL, row[:3])
            lsn = shard.state.lsn
            shard.commit(RepairCorrupt((row,)))
            self.seen["repair"] += shard.state.lsn > lsn

    async def flush(self):
        self.some_shard().store.flush()

    async def add_list(self):
        self.site.shards[0].write_list(self.random.getrandbits(60), self.random.randbytes(20))

    async def tick(self):
        await self.site.tick(self.random.choice([1, 1, 1, 3]))
        for shard in self.site.shards:
            if self.random.random() < 0.7:
                with suppress(StoreError):
                    await shard.copy()

    async def pause(self):
        for _ in range(self.random.randint(2, 7)):
            await self.site.tick()

    async def burst(self):
        """More commits than one piece takes."""
        name, shard = self.some_member()
        for _ in range(30 * (name not in self.erased)):
            shard.add(name, 1)
            self.sums[name] += 1
        self.site.now_ms += 1
        await shard.cut()

    async def next_day(self):
        self.site.now_ms += DAY_MS

    async def outage(self):
        self.site.is_reachable = not self.site.is_reachable or self.random.random() < 0.3

    async def work_during_copy(self, index):
        for _ in range(self.random.randint(0, 2)):
            await self.write(index)
            if self.random.random() < 0.5:
                self.seen["piece during a copy"] += 1
                await self.site.tick()
        if self.random.random() < 0.05:
            await self.repair()

    async def restart(self):
        index = self.random.randrange(len(self.site.shards))
        shard = self.site.shards[index]
        if self.random.random() < 0.5:
            shard.kill()
        else:
            await shard.stop()
        self.site.now_ms += 1
        self.site.shards[index] = Shard(self.site, shard.config)
        self.start([self.site.shards[index]])

    async def split(self):
        if len(self.site.shards) > 1:
            return
        (parent,), file = self.site.shards, self.site.folder / "parent"
        await parent.stop()
        header = write_backup(parent.store.path, file, 1, with_lists=False)
        for index, config in enumerate(self.site.configs(2)):
            config.agent.data_dir.mkdir()
            identity, database = (
                identity_of(config, self.site.now_ms),
                config.agent.data_dir / DATABASE,
            )
            adopt(file, database, lambda _, identity=identity: identity, former_ring="ring")
            with closing(open_writer(database)) as db:
                keep_shard(db, Cursor(header.log, header.lsn), index, 2)
        self.site.now_ms += 1
        self.start(self.site.start(2))

    def history_now(self):
        return History(self.site.bucket, self.site.bucket.objects("ring"))

    def check(self, part):
        """Restore a point, and compare it with the shard when that was cut."""
        key = part.shards, part.shard, part.taken_ms
        (expected,) = [state for *when, state in self.history if tuple(when) == key]
        with self.site.restore(part, self.site.configs(part.shards)[part.shard]) as store:
            assert dump(store) == expected, part
        self.checked.add(part)
        self.seen["idle point" if part.scheduled_ms > part.taken_ms else "point"] += 1

    async def check_some_time(self):
        """The chosen backup has no later write, and no stored point is nearer."""
        if not self.history:
            return
        at_ms = self.random.choice(self.history)[2] + self.random.randrange(INTERVAL_MS)
        history = self.history_now()
        for backup in history.at(at_ms).backups[-1:]:
            for part in backup.parts:
                chains = [it for it in history.chains.all if it.series == part.chain.series]
                times_ms = [
                    it.taken_ms for chain in chains for it in history.chains.reachable(chain)
                ]
                assert max([0, *(ms for ms in times_ms if ms <= at_ms)]) <= part.taken_ms <= at_ms
                if part.number and part not in self.checked:
                    self.check(part)

    async def finish(self):
        """Once the store is back, every write is restorable after a copy and a piece."""
        self.site.is_reachable, self.site.during_copy = True, None
        self.seen["overflow"] += any(shard.shipper.error for shard in self.site.shards)
        for _ in range(2):
            for shard in self.site.shards:
                await shard.copy()
            await self.site.tick()
        history = self.history_now()
        for shard, part in zip(self.site.shards, history.backups[-1].parts, strict=True):
            assert (shard.backups.pending_s(), shard.backups.error) == (0, "")
            with self.site.restore(part, shard.config) as store:
                assert dump(store) == dump(shard.store)
        for chain in history.chains.all:
            points = [piece for piece in history.chains.pieces(chain) if piece.copy_ms]
            assert history.chains.reachable(chain) == points
            for point in points[-1:]:
                verify_backup(self.site.bucket, history.backups[-1]._replace(parts=(point,)), set())
                self.check(self.random.choice(points))
        oldest_ms = min(chain.started_ms for chain in history.chains.all)
        self.seen["thinned"] += any(part.chain_ms < oldest_ms for part in self.checked)
        self.seen["split"] += len(self.site.shards) > 1


STEPS = {
    "write": 25, "receive": 8, "tick": 25, "pause": 3, "flush": 5, "erase": 3, "expire": 3,
    "repair": 2, "add_list": 3, "burst": 2, "next_day": 4, "outage": 4, "restart": 4, "split": 0.6,
    "check_some_time": 6,
}  # fmt: skip


@pytest.mark.parametrize("first_seed", [0, pytest.param(100, marks=pytest.mark.slow)])
async def test_every_point_equals_the_state_at_its_time(first_seed, tmp_path, monkeypatch):
    monkeypatch.setattr(shipper, "REPLAY_BYTES_MAX", 15_000)
    monkeypatch.setattr(shipper, "PIECE_BYTES_MAX", 4_000)
    monkeypatch.setattr("agent.store.backup.ADVANCE_BYTES_MAX", 2_000)
    seen = Counter()
    for seed in range(first_seed, first_seed + (12 if first_seed else 5)):
        settings = 'keep = "2d"\npending_bytes_max = 8000'
        with closing(Site(tmp_path / f"{seed}", monkeypatch, settings)) as site:
            world = World(seed, site)
            for step in world.random.choices([*STEPS], [*STEPS.values()], k=120):
                await getattr(world, step)()
            await world.finish()
        seen += world.seen
    faults = {"erasure", "expiry", "repair", "split", "overflow", "thinned", "piece during a copy"}
    assert seen.keys() == faults | {"point", "idle point"}
