"""The archive's spool, upload, search and expiry, on a folder."""

import errno
import json
import os
import random
import shutil
import threading
from collections import Counter
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace

import pytest
import zstandard

from agent import shards
from agent.archive import coverage, spool
from agent.archive.expiry import expire, record_removals
from agent.archive.objects import HOUR_MS
from agent.archive.search import Search
from agent.archive.spool import Accepted, Spool
from agent.archive.upload import UploadTask, upload
from agent.backups.bucket import DELETES_AT_ONCE, Bucket, bucket_at
from agent.backups.catalog import ring_objects
from agent.backups.folder_store import FolderStore
from agent.config import parse
from agent.entry import Entry
from agent.errors import ConfigError, StoreError

NOON_MS = 1_796_040_000_000  # 2026-11-30T12:00:00Z
MINUTE_MS, DAY_MS = 60_000, 24 * HOUR_MS


def configured(folder, archive, to="store", count=1):
    ring = {"name": "r", "secret_file": "secret", "shards": count}
    agent = {"region": "eu", "data_dir": "data"}
    document = {"agent": agent, "ring": ring, "backup": {"to": to}, "archive": archive}
    return parse(document, folder, {})


class Shard:
    """A spool whose clock advances by 10 ms per step. An entry's score is its time since noon.

    ahead_ms, store_ahead_ms: the errors of the agent's clock and of the store's.
    """

    def __init__(self, folder):
        self.folder, self.ms, self.spool = folder, 0, None
        self.bucket = bucket_at(str(folder / "store"))
        self.ahead_ms = self.store_ahead_ms = 0
        self.restart()

    def set_store_time(self, key):
        time_ns = (NOON_MS + self.ms + self.store_ahead_ms) * 1_000_000
        os.utime(self.bucket.folder / key, ns=(time_ns, time_ns))

    def restart(self, count=1, **settings):
        if self.spool:
            self.spool.seal()
            self.ms += 10
        config = configured(self.folder, {"enabled": True} | settings, count=count)
        self.spool = Spool(
            shards.config_of(config, 0), 1, lambda: NOON_MS + self.ms + self.ahead_ms
        )

    def lose_disk(self):
        for path in (self.folder / "data/archive/0").iterdir():
            path.unlink()
        self.restart()

    def write(self, member="ann", counted_ms=None, **fields):
        self.ms += 10
        entry = Entry(member, **{"score": self.ms} | fields)
        self.spool.append([Accepted("b", "t", [entry], {0: counted_ms} if counted_ms else {})])
        return self.ms

    def upload(self, has_left=False):
        self.ms += 10
        sealed = self.spool.seal()
        upload(UploadTask(self.bucket.url, "r", "eu", "eu", 0, sealed, has_left, 0, 1, 0.0))
        self.spool.resume()

    def search(self, from_ms=0, to_ms=None):
        return Search([self.bucket], "r", NOON_MS + from_ms, NOON_MS + (to_ms or self.ms - 1))

    def scores(self, member="ann", **period):
        return [each.score for each in self.search(**period).results("b", member)]

    def gaps(self, writers=(("eu", 0),), removed=(), **period):
        gaps = self.search(**period).gaps(writers, removed, NOON_MS + self.ms)
        return [(gap.from_ms - NOON_MS, gap.to_ms - NOON_MS, gap.reason) for gap in gaps]


@pytest.fixture
def shard(tmp_path, monkeypatch):
    def write(store, key, content, real=FolderStore.write):
        real(store, key, content)
        shard.set_store_time(key)

    # Each call would read the machine's mount table several times; see test_mounts.py.
    monkeypatch.setattr(Bucket, "_require_mount", lambda _: None)
    shard = Shard(tmp_path)
    monkeypatch.setattr(FolderStore, "write", write)
    monkeypatch.setattr("agent.archive.upload.time", SimpleNamespace(monotonic=lambda: 0.0))
    yield shard
    shard.spool.seal()


def test_the_formats_of_the_spool_and_the_store_are_frozen(shard):
    folder = shard.folder / "data/archive/0"
    (folder / "run").write_text('[1796040000000,"ab"]')
    (folder / "0000000001.0-of-1.0123456789abcdef.spool1").write_text(
        '3746bfd1 [[1796040000000,"ab"],1796040000005,[["b","t",[{"member":"ann","add":2,'
        '"at":"2026-11-30T12:59:00+01:00","key":"k","board":"b"}],{"0":1796040000001}]]]\n'
    )
    shard.restart()
    shard.upload()
    ring = shard.folder / "store/_archive/r"
    stored = ring / "b/2026-11-30T12/eu.0000000001.0-of-1.0123456789abcdef.jsonl.zst"
    assert zstandard.decompress(stored.read_bytes()) == (
        b'{"accepted_at":"2026-11-30T12:00:00.005Z","board":"b","member":"ann","add":2,'
        b'"score":null,"actor":null,"present":null,"at":"2026-11-30T11:59:00.000Z","key":"k",'
        b'"data":null,"groups":null,"counted_at":"2026-11-30T12:00:00.001Z","region":"eu",'
        b'"agent":"eu","token":"t"}\n'
    )
    assert json.loads((ring / "_coverage/eu.0.json").read_text()) == {
        "format": 1,
        "agent": "eu",
        "shard": 0,
        "run": [NOON_MS, "ab"],
        "since_ms": NOON_MS,
        "until_ms": NOON_MS + 20,
        "gaps": [],
        "has_left": False,
        "sequence": 1,
        "saved_ms": NOON_MS + 20,
        "new_gaps": 0,
        "leaps": [],
    }
    assert ring_objects(shard.bucket, None) == {}


def test_only_identical_keyed_entries_are_listed_once(shard):
    for score, key in ((5, "k"), (5.0, "k"), (6, "k"), (5, "other"), (7, None), (7, None)):
        shard.write(score=score, key=key)
    shard.write("bob", key="ann", data={"member": "ann"})
    shard.upload()
    assert shard.scores() == [5, 6, 5, 7, 7]


def test_a_retry_with_other_details_is_listed_once(shard):
    shard.write(score=5, key="k", groups={"clan": "red"})
    shard.write(score=5, key="k", groups={"clan": "blue"})
    shard.write(score=5, key="k", data={"try": 3}, counted_ms=NOON_MS)
    shard.write(score=6, key="first attempt not spooled", counted_ms=NOON_MS)
    for clan in ("red", "blue"):
        shard.write(score=None, key="move", groups={"clan": clan})
    shard.upload()
    assert shard.scores() == [5, 6, None, None]


def test_appended_entries_survive_a_power_failure(shard, monkeypatch):
    synced_bytes, synced_names = {}, set()

    def sync_file(handle, **_):
        synced_bytes[os.fstat(handle).st_ino] = os.fstat(handle).st_size

    monkeypatch.setattr(spool, "sync_file", sync_file)
    monkeypatch.setattr(spool, "sync_folder", lambda folder: synced_names.update(folder.iterdir()))
    scores = [shard.write(), shard.write()]
    (segment,) = shard.folder.rglob("*.spool1")
    os.truncate(segment, synced_bytes.get(segment.stat().st_ino, 0))
    if segment not in synced_names:
        segment.unlink()
    shard.restart()
    shard.upload()
    assert shard.scores() == scores


@pytest.mark.parametrize("name", ['a"b\\', "two\nlines\r", "\u2028é😀", "\x1b[2J\x1c"])
def test_any_name_is_found(shard, name):
    score = shard.write(name)
    shard.upload()
    assert shard.scores(name) == [score]


def test_a_split_keeps_the_spool_of_all_members(shard):
    scores = {name: shard.write(name) for name in "abcdefgh"}
    shard.restart(count=4)
    shard.upload()
    assert {name: shard.scores(name) for name in scores} == {n: [s] for n, s in scores.items()}
    assert shard.gaps() == []


def test_an_interrupted_append_leaves_no_gap(shard):
    first, _ = shard.write(), shard.write()
    (segment,) = map(Path, shard.spool.seal().segments)
    segment.write_bytes(segment.read_bytes()[:-9])
    shard.restart()
    last = shard.write()
    shard.upload()
    assert (shard.scores(), shard.gaps()) == ([first, last], [])


def test_a_full_spool_records_a_gap_also_across_a_restart(shard):
    shard.restart(spool_bytes_max=1)
    kept, _ = shard.write(), shard.write()
    assert "archive.spool_bytes_max" in shard.spool.problem
    shard.restart()
    resumed, last = shard.ms, shard.write()
    shard.upload()
    assert (shard.scores(), shard.gaps()) == ([kept, last], [(kept, resumed, "lost")])
    assert shard.gaps(from_ms=last) == []


@pytest.mark.parametrize("loss", ["segments", "store", "snapshot"])
@pytest.mark.parametrize("later_writes", [0, 1])
def test_a_loss_that_the_agent_did_not_see_is_a_gap(shard, loss, later_writes):
    data, copy = shard.folder / "data", shard.folder / "copy"
    shutil.copytree(data, copy)
    for _ in range(2):
        lost = shard.write()
        shard.upload()
    if loss == "store":
        shard.bucket = bucket_at(str(shard.folder / "another"))
    else:
        lost = shard.write()
        Path(*shard.spool.seal().segments).unlink()
    if loss == "snapshot":
        shutil.rmtree(data)
        copy.rename(data)
    shard.restart()
    for _ in range(later_writes):
        shard.write()
    shard.upload()
    shard.upload()
    ((first, last, _),) = shard.gaps()
    assert lost not in shard.scores()
    assert first < lost < last


def test_the_spool_leaves_the_disk_reserve(shard, monkeypatch):
    monkeypatch.setattr(spool, "missing_bytes", lambda *_: 1)
    shard.write()
    shard.upload()
    assert "reserve" in shard.spool.problem
    assert (shard.scores(), shard.gaps()) == ([], [(0, 19, "not_archived")])


def test_time_without_an_upload_is_unknown_unless_the_agent_left(shard):
    shard.upload()
    assert shard.gaps(from_ms=-5, to_ms=50) == [(-5, 0, "not_archived"), (10, 50, "not_uploaded")]
    assert shard.gaps([("eu", 0), ("eu", 1)]) == [(0, 9, "not_archived")]
    assert shard.gaps([], to_ms=50) == [(10, 50, "not_uploaded")]
    shard.upload(has_left=True)
    assert shard.gaps([], to_ms=50) == []


@pytest.mark.parametrize(
    ("has_uploaded", "gap"), [(0, (0, "not_archived")), (1, (10, "not_uploaded"))]
)
def test_the_gap_of_a_removed_agent_stays_and_ends_at_its_removal(shard, has_uploaded, gap):
    def gaps(**period):
        return shard.gaps([], [("eu", 0)], to_ms=500, **period)

    if has_uploaded:
        shard.upload()
    shard.write()
    assert gaps() == [(gap[0], 500, gap[1])]
    for seen_ms in (100, 200):
        record_removals(shard.bucket, "r", ["eu"], [], NOON_MS + seen_ms)
    assert (gaps(), gaps(from_ms=101)) == ([(gap[0], 100, gap[1])], [])
    shard.ms = 290
    shard.upload()  # it has not learned of its removal
    assert gaps() == [(300, 500, "not_uploaded")]


@pytest.mark.parametrize("shares_clock", [False, True])
@pytest.mark.parametrize("down_ms", [MINUTE_MS, 3 * HOUR_MS])
def test_an_upload_with_a_clock_that_is_ahead_covers_no_future(shard, shares_clock, down_ms):
    shard.upload()
    shard.ahead_ms, shard.store_ahead_ms = 2 * HOUR_MS, 2 * HOUR_MS * shares_clock
    shard.upload()
    known_ms = 10 if shares_clock else 20
    shard.ahead_ms = shard.store_ahead_ms = 0
    shard.ms = 10 * MINUTE_MS
    lost = shard.write()
    assert shard.gaps(to_ms=lost) == [(known_ms, lost, "not_uploaded")]
    if shares_clock:  # no clock shows the error once the right time has passed the wrong one
        shard.upload()
        known_ms, lost = shard.ms, shard.write()
    shard.ms += down_ms
    shard.lose_disk()
    restarted_ms = shard.ms
    for _ in range(2):
        shard.upload()
        ((first, last, reason),) = shard.gaps()
        assert (first, reason) == (known_ms, "lost")
        assert restarted_ms <= last <= restarted_ms + 10  # the first upload
        shard.ms += 3 * HOUR_MS


def test_a_start_and_a_gap_under_a_clock_that_is_ahead_are_corrected(shard):
    shard.ahead_ms = 2 * HOUR_MS
    shard.lose_disk()
    shard.upload()
    shard.ahead_ms = 0
    shard.upload()
    shard.ahead_ms = 2 * HOUR_MS
    shard.lose_disk()
    shard.upload()
    shard.write()
    shard.ahead_ms = 0
    shard.ms = HOUR_MS
    shard.upload()
    assert shard.gaps() == [(0, 10, "not_archived"), (30, 40, "lost")]


def test_a_gap_that_ends_under_a_clock_that_is_behind_is_whole(shard):
    shard.upload()
    lost = shard.write()
    shard.ahead_ms = -2 * HOUR_MS
    shard.lose_disk()
    shard.upload()
    shard.ahead_ms = 0
    shard.upload()
    assert shard.gaps(from_ms=lost) == [(lost, 40, "lost")]


@pytest.mark.parametrize("store_ahead_ms", [-10 * MINUTE_MS, 10 * MINUTE_MS])
def test_a_store_with_a_wrong_clock_hides_no_gap(shard, store_ahead_ms):
    shard.store_ahead_ms = store_ahead_ms
    shard.ms = HOUR_MS
    shard.upload()
    lost = shard.write()
    shard.lose_disk()
    for _ in range(2):
        shard.upload()
        assert (lost, lost, "lost") in shard.gaps(from_ms=lost, to_ms=lost)


@pytest.mark.parametrize("seed", range(24))
def test_every_entry_is_archived_once_or_lies_in_a_gap(shard, monkeypatch, seed):
    rng, written, loses = random.Random(seed), [], seed % 2
    monkeypatch.setattr(spool, "SEGMENT_BYTES", 200)
    monkeypatch.setattr(coverage, "GAPS_MAX", 4)

    def interrupted_upload():
        def write(_bucket, key, content, real=shard.bucket.write):
            if rng.random() < 0.8:
                real(key, content)
                if rng.random() < 0.8:
                    return
            raise StoreError("no response")

        with monkeypatch.context() as patch, suppress(StoreError):
            patch.setattr(type(shard.bucket), "write", write)
            shard.upload()

    def corrupt():
        for path in map(Path, shard.spool.seal().segments[-1:]):
            if content := bytearray(path.read_bytes()):
                content[rng.randrange(len(content))] ^= 1
                path.write_bytes(content)

    def full_disk():
        def fail(*_):
            raise OSError(errno.ENOSPC, "full")

        with monkeypatch.context() as patch:
            patch.setattr(spool.os, "write", fail)
            written.append(shard.write())

    steps = [lambda: None, shard.restart, interrupted_upload] * 4
    if loses:
        steps += [corrupt, shard.lose_disk, full_disk, lambda: shard.restart(enabled=False)]
    for _ in range(40):
        written.append(shard.write())
        rng.choice(steps)()
    shard.restart()
    shard.upload()
    assert Counter(shard.scores()) <= Counter(written)
    missing, gaps = set(written) - set(shard.scores()), shard.gaps()
    assert bool(missing) == bool(gaps) == loses
    assert all(any(first <= ms <= last for first, last, _ in gaps) for ms in missing)


def test_an_hour_expires_once_all_of_it_is_too_old(shard):
    old = shard.write()
    shard.ms += HOUR_MS
    new = shard.write()
    shard.upload()
    assert (shard.scores(to_ms=old), shard.scores(from_ms=old + 1)) == ([old], [new])
    foreign = shard.folder / "store/_archive/r/b/2026-11-30T12/notes.txt"
    foreign.touch()
    expire(shard.bucket, "r", NOON_MS + HOUR_MS, 1)
    assert shard.scores() == [old, new]
    expire(shard.bucket, "r", NOON_MS + HOUR_MS + 1, 1)
    assert (shard.scores(), foreign.exists()) == ([new], True)


def test_the_store_records_the_newest_expired_hour_under_any_keep(shard):
    for hours in (0, 1, 5):
        shard.ms = hours * HOUR_MS
        shard.write()
    shard.upload()
    shard.ms = 7 * HOUR_MS
    for keep_hours, expired_ms in ((8, 0), (6, NOON_MS + HOUR_MS), (2, NOON_MS + 2 * HOUR_MS)):
        expire(shard.bucket, "r", NOON_MS + shard.ms, keep_hours * HOUR_MS)
        expire(shard.bucket, "r", NOON_MS + shard.ms, 90 * DAY_MS)
        assert shard.search().expired_until_ms() == expired_ms
    assert len([*shard.folder.rglob("expired.*")]) == 1


def test_an_interrupted_expiry_is_already_recorded(shard, monkeypatch):
    def fail(*_):
        raise OSError(errno.EIO, "failed")

    shard.write()
    shard.upload()
    shard.ms = DAY_MS
    monkeypatch.setattr(FolderStore, "delete", fail)
    with pytest.raises(StoreError, match="cannot delete"):
        expire(shard.bucket, "r", NOON_MS + shard.ms, HOUR_MS)
    assert shard.search().expired_until_ms() == NOON_MS + HOUR_MS


def test_a_clock_that_is_months_ahead_expires_nothing(shard):
    score = shard.write()
    shard.upload()
    expire(shard.bucket, "r", NOON_MS + 91 * DAY_MS, 90 * DAY_MS)
    assert (shard.scores(), shard.search().expired_until_ms()) == ([score], 0)


def test_expiry_deletes_concurrently(shard, monkeypatch):
    all_in_flight = threading.Barrier(DELETES_AT_ONCE, timeout=60)

    def delete(store, key, real=FolderStore.delete):
        all_in_flight.wait()
        real(store, key)

    for _ in range(DELETES_AT_ONCE):
        shard.write()
        shard.spool.seal()
    shard.upload()
    shard.ms = DAY_MS
    monkeypatch.setattr(FolderStore, "delete", delete)
    expire(shard.bucket, "r", NOON_MS + shard.ms, HOUR_MS)
    assert not shard.search().has_board("b")


@pytest.mark.parametrize("kept_bytes", [0, 40, -1])
def test_a_truncated_object_is_an_error(shard, kept_bytes):
    shard.write()
    shard.upload()
    (path,) = shard.folder.rglob("*.zst")
    path.write_bytes(path.read_bytes()[:kept_bytes])
    with pytest.raises(StoreError, match=path.name):
        shard.scores()


@pytest.mark.parametrize(
    ("settings", "field"),
    [
        ({"enabled": True}, "backup.to"),
        ({"keep": "90"}, "archive.keep"),
        ({"every": "0s"}, "archive.every"),
        ({"spool_bytes_max": 0}, "archive.spool_bytes_max"),
    ],
)
def test_an_invalid_setting_is_named(tmp_path, settings, field):
    with pytest.raises(ConfigError) as raised:
        configured(tmp_path, settings, to="")
    assert raised.value.field == field
