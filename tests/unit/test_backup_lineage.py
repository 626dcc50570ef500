"""Which backups a restore abandons, given their manifests, and which erasures it repeats."""

from hashlib import sha256

import msgspec
import pytest

from agent.backups.bucket import Bucket
from agent.backups.catalog import Lineage, Manifest, ShardBackup, complete_backups
from agent.backups.erasure_list import download_erasures
from agent.backups.lineage import History, is_related
from agent.backups.merge_plan import age_problem
from agent.backups.thinning import thin
from agent.backups.timelines import Decision, Restore, restores_in, write_restore
from agent.crdt.incarnation import new_incarnation

MINUTE = 60_000
NOON = 1_750_000_020_000
EU, US, NEW_EU, NEW_US = 1, 2, 3, 4


class Store:
    """Times are minutes after NOON."""

    def __init__(self, folder):
        self.bucket = Bucket(str(folder))

    def back_up(self, agent, minute, writes, shards=1, **met):
        at_ms = NOON + minute * MINUTE
        lineage = writes and Lineage(writes, {name: NOON + it * MINUTE for name, it in met.items()})
        for shard in range(shards):
            part = ShardBackup("ring", agent, at_ms, shard, shards, at_ms + 1, agent)
            self.bucket.write(part.data_key, b"")
            self.bucket.write(part.manifest_key, msgspec.json.encode(Manifest(1, "", [], lineage)))
        return part

    def restore(self, agent, minute, base, kept=None):
        """Without `kept`, as an older version records it."""
        restore = Restore("ring", agent, NOON + minute * MINUTE, NOON + base * MINUTE, agent)
        write_restore(
            self.bucket, restore, kept and Decision(1, (0,), restore.base_ms + 1, kept, 0)
        )

    def abandoned(self):
        keys = self.bucket.objects()
        history = History(self.bucket, keys)
        backups = filter(history.abandoned_by, complete_backups(keys))
        return {(each.region, (each.scheduled_ms - NOON) // MINUTE) for each in backups}


@pytest.fixture
def store(tmp_path):
    """Both regions have a good backup at 0 and a bad one at 15. At 20, `eu` is restored to 0."""
    store = Store(tmp_path)
    for agent in ("eu", "us"):
        store.back_up(agent, 0, {EU: 1, US: 1})
        store.back_up(agent, 15, {EU: 1, US: 2})
    store.restore("eu", 20, 0)
    return store


def test_an_agent_that_was_not_restored_keeps_making_abandoned_backups(store):
    store.back_up("eu", 21, {EU: 1, US: 1, NEW_EU: 1})
    store.back_up("us", 30, {EU: 1, US: 3})
    assert store.abandoned() == {("eu", 15), ("us", 15), ("us", 30)}


def test_agents_that_are_restored_together_keep_backups_from_before_they_meet(store):
    store.back_up("eu", 21, {EU: 1, US: 1, NEW_EU: 1})
    store.restore("us", 22, 0)
    store.back_up("us", 23, {EU: 1, US: 1, NEW_US: 1})
    assert store.abandoned() == {("eu", 15), ("us", 15)}


@pytest.mark.parametrize(("agent", "shards"), [("eu", 1), ("us", 1), ("eu", 2)])
def test_writes_that_a_peer_brings_back_are_not_abandoned(store, agent, shards):
    store.back_up(agent, 30, {EU: 1, US: 2, NEW_EU: 1}, shards, eu=20)
    assert store.abandoned() == set()


def test_restoring_an_abandoned_backup_swaps_the_histories(store):
    store.back_up("eu", 21, {EU: 1, US: 1, NEW_EU: 1})
    store.restore("eu", 25, 15)
    store.back_up("eu", 26, {EU: 1, US: 2, 5: 1})
    assert store.abandoned() == {("eu", 21)}


def test_manifests_of_older_versions_are_judged_by_time(store):
    store.back_up("us", 18, None)
    part = store.back_up("us", 30, None)
    assert store.abandoned() == {("eu", 15), ("us", 15), ("us", 18)}
    for minute, expected in ((29, True), (31, False)):
        lineage = Lineage({new_incarnation(NOON + minute * MINUTE, 0): 1}, {})
        assert is_related(store.bucket, part, lineage) == expected


def test_a_timeline_replaces_the_restores_of_an_older_version(store):
    store.restore("eu", 25, 15, {EU: 1, US: 2})
    assert store.abandoned() == set()


def test_a_restore_beside_live_peers_abandons_nothing_of_a_region_that_is_down(tmp_path):
    store, ap = Store(tmp_path), 5
    store.back_up("eu", 0, {EU: 1, US: 1})
    store.back_up("eu", 15, {EU: 1, US: 2})
    store.back_up("ap", 15, {EU: 1, US: 2, ap: 1})
    store.restore("eu", 20, 0, {EU: 1, US: 1})
    new_eu = new_incarnation(NOON + 20 * MINUTE, 0)
    store.back_up("eu", 21, {EU: 1, US: 1, new_eu: 1}, eu=20)
    assert store.abandoned() == {("eu", 15), ("ap", 15)}
    store.back_up("eu", 30, {EU: 1, US: 2, new_eu: 1}, eu=20)
    assert store.abandoned() == set()

    store.restore("us", 40, 0, {EU: 1, US: 1})  # now the whole ring goes back
    assert store.abandoned() == {("eu", 15), ("ap", 15), ("eu", 30)}


def test_a_stored_decision_keeps_its_format(store):
    name = f"{NOON + 20 * MINUTE}.{NOON}.eu"
    store.restore("eu", 20, 0, {EU: 1})
    assert b"".join(store.bucket.read(f"ring/eu/timelines/{name}.0")) == (
        b'{"shards":1,"served":[0],"until_ms":%d,"kept":{"1":1},"started_ms":0}' % (NOON + 1)
    )
    assert b"".join(store.bucket.read(f"ring/eu/restores/{name}")) == b""


def test_the_record_of_a_restore_expires_after_the_backups_before_it(store):
    def records_after_thinning():
        thin(store.bucket, "ring/eu", NOON + 100 * MINUTE, 30 * MINUTE)
        keys = store.bucket.objects()
        return len(restores_in(keys)) + sum("/timelines/" in key for key in keys)

    store.restore("eu", 20, 0, {EU: 1})
    assert records_after_thinning() == 2
    store.back_up("eu", 90, {EU: 1, NEW_EU: 1})
    records_after_thinning()
    assert records_after_thinning() == 0


def test_stored_erasures_keep_their_format_and_are_combined(store):
    def write(agent, key, hash_, time):
        packed = b"\x83\xa6format\x01\xa4keys\x91\xc4\x10%b\xaatombstones\xc4\x18%b%b" % (
            key * 16,
            hash_ * 16,
            time.to_bytes(8),
        )
        store.bucket.write(f"ring/{agent}/erasures/{agent}", sha256(packed).digest() + packed)

    write("ap", b"k", b"b", 9)
    write("eu", b"j", b"a", 7)
    write("us", b"k", b"b", 8)
    erasures = download_erasures(store.bucket, store.bucket.objects(), "ring")
    assert erasures.keys == (b"j" * 16, b"k" * 16)
    assert [*erasures.entries()] == [(b"a" * 16, 7), (b"b" * 16, 8)]


def test_each_regions_newest_kept_backup_is_eligible_unless_too_old(store):
    def eligible(minute):
        keys, until_ms = store.bucket.objects(), NOON + minute * MINUTE
        history = History(store.bucket, keys).at(until_ms)
        return [
            (
                it.region,
                (it.scheduled_ms - NOON) // MINUTE,
                not age_problem(history, it, 60 * MINUTE),
            )
            for it in history.newest_parts()
        ]

    store.back_up("ap", -50, {US: 1})
    store.back_up("eu", 21, {EU: 1, US: 1, NEW_EU: 1})
    assert eligible(1) == [("us", 0, True), ("eu", 0, True), ("ap", -50, True)]
    assert eligible(19) == [("us", 15, True), ("eu", 15, True), ("ap", -50, False)]
    assert eligible(22) == [("eu", 21, True), ("us", 0, True), ("ap", -50, False)]
