"""Lists of final standings in the backup store, while erasures change them or they are deleted."""

import json
import shutil
from collections import defaultdict
from contextlib import closing
from itertools import pairwise

import pytest

from agent.backups.catalog import complete_backups
from agent.backups.destination import Destination
from agent.backups.download import verify_backup
from agent.backups.kept_times import HOUR_MS
from agent.backups.lineage import History
from agent.backups.position import Position, missing_objects
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.moderation import Erase
from agent.store.backup import write_backup
from agent.store.backup_format import no_progress, unpack, verify
from agent.store.lists.folder import read_list
from agent.store.lists.list_file import unpaced
from tests.integration.fixtures.chain_rig import DAY_MS, INTERVAL_MS, Site
from tests.integration.fixtures.file_damage import edit
from tests.unit.test_list_erasure import kill_writer
from tests.unit.test_list_folder import add, names_in

NAMES = [b"player-%d" % number for number in range(2_100)]
both_modes = pytest.mark.parametrize("is_continuous", [False, True])


class Game:
    """A shard with one list, and the times of the uploads of each list."""

    def __init__(self, site):
        self.site, (self.shard,) = site, site.start()
        self.lists, self.uploads = self.shard.store.lists, defaultdict(list)
        self.held, self.peak_bytes = add(self.lists, b"monday", NAMES), 0

    def erase(self, name):
        self.shard.commit(Erase(name, bytes(16)))
        list(self.lists.erasing(self.shard.state.erased, [name], unpaced))

    async def back_up(self, after_ms=DAY_MS):
        self.shard.store.flush()
        if self.site.is_continuous:
            await self.site.tick(after_ms // INTERVAL_MS - 1)
            await self.site.tick()
        else:
            self.site.now_ms += after_ms
        await self.shard.copy()

    def stored(self):
        return [*self.site.bucket.folder.glob("ring/eu/finals/*")]

    def stored_names(self):
        names = set()
        for path in self.stored():
            with read_list(path) as reader:
                names.update(row.member for row in reader.rows())
        return names

    def backups(self):
        return complete_backups(self.site.bucket.objects())

    def verify(self):
        history = History(self.site.bucket, self.site.bucket.objects("ring"))
        for backup in (*self.backups(), history.at(2**60).backups[-1]):
            verify_backup(self.site.bucket, backup, set())
        assert missing_objects(self.site.bucket, Position(self.backups()[0].parts[0])) == []

    def restored_names(self, backup):
        with self.site.restore(backup.parts[0], self.shard.config) as store:
            return names_in(store.lists, self.held)


@pytest.fixture
def is_continuous():
    return False


@pytest.fixture
def keep_days():
    return 14


@pytest.fixture
def game(tmp_path, monkeypatch, is_continuous, keep_days):
    def record(destination, key, content, write=Destination.write):
        write(destination, key, content)
        if "/finals/" in key:
            game.uploads[key.rpartition(".")[0]].append(site.now_ms)
            game.peak_bytes = max(game.peak_bytes, sum(it.stat().st_size for it in game.stored()))

    monkeypatch.setattr(Destination, "write", record)
    settings = f'keep = "{keep_days}d"'
    with closing(Site(tmp_path, monkeypatch, settings, is_continuous=is_continuous)) as site:
        yield (game := Game(site))


@pytest.mark.parametrize("is_continuous", [True])
async def test_24_erasures_per_day_upload_a_list_once_per_week(game, record_property):
    for day in range(16):
        for name in NAMES[24 * day : 24 * (day + 1)]:
            game.erase(name)
        await game.back_up()
    (uploads_ms,), size = game.uploads.values(), game.lists.size_bytes(b"monday")
    record_property("figures", (len(uploads_ms), game.peak_bytes / size, len(game.stored())))
    assert min(later - earlier for earlier, later in pairwise(uploads_ms)) >= 7 * DAY_MS
    assert (game.peak_bytes <= 2 * size, len(game.stored())) == (True, 1)
    game.verify()
    assert game.restored_names(game.backups()[0])[16 * 24 :] == NAMES[16 * 24 :]


@pytest.mark.parametrize(("keep_days", "is_continuous"), [(2, False), (2, True), (8, False)])
@pytest.mark.parametrize("fate", ["kept", "deleted", "corrupt"])
async def test_erased_name_leaves_the_store_within_a_week_or_keep(game, keep_days, fate):
    await game.back_up()
    game.erase(NAMES[0])
    await game.back_up()
    assert NAMES[0] in game.stored_names()
    last = game.backups()[-1]
    if fate == "deleted":
        game.lists.keep_only(b"monday", ())
    elif fate == "corrupt":
        assert edit(game.lists.path(game.held), "DELETE FROM chunks WHERE number = 1") == 1
    for _ in range(min(keep_days, 7) - 1):
        await game.back_up()
    assert game.stored_names() == {None, *NAMES[1:]}
    assert game.restored_names(last) == [None, *NAMES[1:]]
    for _ in range(keep_days + 2):
        await game.back_up()
        game.verify()
    assert (len(game.stored()), [*map(len, game.uploads.values())]) == (fate != "deleted", [2])


async def test_restore_repeats_a_finished_purge(game):
    await game.back_up()
    game.erase(NAMES[0])
    stages = Checkpoint.CONFIRMED, Checkpoint.ATTESTED
    game.shard.commit(SetCheckpoints(dict.fromkeys(stages, game.shard.state.lsn)))
    await game.back_up()
    with game.site.restore(game.backups()[-1].parts[0], game.shard.config) as store:
        assert [stage.of(store.state()) for stage in stages] == [0, 0]


async def test_backup_of_an_older_release_keeps_its_exact_version(game):
    await game.back_up()
    (path,) = game.site.bucket.folder.rglob("*.json")
    manifest = json.loads(path.read_bytes())
    del manifest["unpurged"]
    game.site.bucket.write(game.backups()[0].parts[0].manifest_key, json.dumps(manifest).encode())
    game.erase(NAMES[0])
    await game.back_up(8 * DAY_MS)
    assert [game.restored_names(each)[0] for each in game.backups()] == [NAMES[0], None]
    await game.back_up(7 * DAY_MS)
    assert NAMES[0] not in game.stored_names()


async def test_download_follows_a_list_that_is_replaced_meanwhile(game, tmp_path, monkeypatch):
    await game.back_up()
    bucket, (backup,) = game.site.bucket, game.backups()
    before = shutil.copytree(folder := bucket.folder / "ring/eu/finals", tmp_path / "before")
    game.erase(NAMES[0])
    await game.back_up(8 * DAY_MS)
    after = folder.rename(tmp_path / "after")
    before.rename(folder)

    def replace_and_read(key, read=bucket.read):
        if "/finals/" in key and after.exists():
            shutil.rmtree(folder)
            after.rename(folder)
        return read(key)

    monkeypatch.setattr(bucket, "read", replace_and_read)
    assert game.restored_names(backup) == [None, *NAMES[1:]]


@both_modes
@pytest.mark.parametrize("keep_days", [3])
async def test_deleted_list_leaves_with_the_last_backup_that_names_it(game):
    await game.back_up()
    add(game.lists, b"tuesday", [b"ann"])
    await game.back_up(HOUR_MS)  # with continuous backups, only a piece names it
    for space in (b"monday", b"tuesday"):
        game.lists.keep_only(space, ())
    counts = []
    for _ in range(4):
        await game.back_up()
        game.verify()
        counts.append(len(game.stored()))
    assert (counts[0], counts[-1]) == (2, 0)


@both_modes
async def test_lists_can_be_deleted_during_their_upload(game, monkeypatch):
    await game.back_up()
    for space in (spaces := (b"tuesday", b"friday")):
        add(game.lists, space, [b"ann"])

    def delete_and_write(destination, key, content, write=Destination.write):
        for space in spaces:
            game.lists.keep_only(space, ())
        write(destination, key, content)

    monkeypatch.setattr(Destination, "write", delete_and_write)
    await game.back_up(HOUR_MS)
    game.verify()
    assert (game.lists.count(), len(game.stored()), game.shard.backups.error) == (1, 2, "")


async def test_backups_copy_no_half_of_a_killed_erasure(game, tmp_path):
    game.held = add(game.lists, b"long", names := [b"player-%d" % n for n in range(6_000)])
    kill_writer(path := game.lists.path(game.held), 100_000)
    await game.back_up()
    assert game.restored_names(game.backups()[0]) == names
    kill_writer(path, 100_000)
    write_backup(game.shard.store.path, file := tmp_path / "backup", 1)
    unpack(file, verify(file)[0], tmp_path / "db", no_progress, tmp_path.joinpath)
    with read_list(tmp_path / path.name) as reader:
        assert [row.member for row in reader.rows()] == names


def test_lists_can_be_deleted_during_a_manual_backup(game, tmp_path):
    add(game.lists, b"tuesday", [b"ann"])

    def delete(stage, _done, _total):
        if stage == "compress":
            game.lists.keep_only(b"tuesday", ())

    write_backup(game.shard.store.path, file := tmp_path / "backup", 1, progress=delete)
    unpack(file, verify(file)[0], tmp_path / "db", no_progress, tmp_path.joinpath)
    assert [path.name for path in tmp_path.glob("*.list")] == [game.lists.path(game.held).name]
