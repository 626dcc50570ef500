"""Continuous backups on a real database and a folder, without an agent: gaps, retention, limits."""

import asyncio
import errno
import json
import os
import shutil
from contextlib import ExitStack, closing
from hashlib import sha256

import msgspec
import pytest
import zstandard
from structlog.testing import capture_logs

from agent.backups.catalog import Chain, finished_parts, read_manifest
from agent.backups.lineage import History
from agent.backups.piece_format import decompress, read_piece
from agent.entry import rfc3339
from agent.errors import StoreError
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.replica.moderation import Erase
from agent.store.lists.folder import list_files
from agent.store.lock import DATABASE
from cluster.commands.board.rewind.backups import Backups
from cluster.commands.common.terminal import CommandError
from tests.integration.fixtures.chain_rig import DAY_MS, INTERVAL_MS, Shard, Site, totals
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import members


@pytest.fixture
def site(tmp_path, monkeypatch):
    with closing(Site(tmp_path, monkeypatch, "pending_bytes_max = 20000")) as site:
        yield site


def history(site):
    return History(site.bucket, site.bucket.objects("ring"))


def pieces(site):
    chains = history(site).chains
    return [piece for chain in chains.all for piece in chains.pieces(chain)]


def ann_at(site, at_ms=2**60):
    (part,) = history(site).at(at_ms).backups[-1].parts
    with site.restore(part, site.configs()[0]) as store:
        return totals(store).get("ann")


async def play(site, intervals):
    """Start a shard with a chain, and let Ann earn a point in each interval."""
    (shard,) = site.start()
    await shard.copy()
    for _ in range(intervals):
        shard.add("ann", 1)
        await site.tick()
    return shard


async def restore(site, when):
    config = site.config_file(data_dir="new")
    return await Cli().call("restore", site.bucket.url, when, "--config", config)


@pytest.mark.parametrize("content", [None, b"", b"\xff" * 99, "another piece"])
async def test_a_gap_fails_verification_and_names_the_last_time_to_restore(site, content):
    await play(site, 5)
    stored, url = pieces(site), site.bucket.url
    assert "continuous backup of shard 0" in await Cli().says("backups", "verify", url)
    file = site.bucket.folder / stored[2].data_key
    file.unlink()
    if content is not None:
        other = (site.bucket.folder / stored[1].data_key).read_bytes()
        file.write_bytes(other if isinstance(content, str) else content)

    last_good = rfc3339(stored[1].taken_ms)
    for when in ((), ("latest",)):
        result = await Cli().call("backups", "verify", url, *when)
        assert (result.exit_code, last_good in result.output) == (1, True)
    result = await restore(site, "latest")
    assert (result.exit_code, last_good in result.output) == (1, True)
    assert not (site.folder / "new" / DATABASE).exists()
    assert (await restore(site, last_good)).exit_code == 0
    assert ann_at(site, stored[1].taken_ms) == 2


async def test_a_later_full_copy_bridges_a_gap_and_a_missing_one_is_an_error(site):
    shard = await play(site, 3)
    (site.bucket.folder / pieces(site)[1].data_key).unlink()
    await site.tick(DAY_MS // INTERVAL_MS)
    await shard.copy()
    shard.add("ann", 1)
    await site.tick()
    assert ann_at(site) == 4
    ranges = (await Cli().answers("backups", "list", site.bucket.url))["ranges"]
    assert [each["from"] == each["to"] for each in ranges] == [True, True]

    (site.bucket.folder / finished_parts(site.bucket.objects())[-1].manifest_key).unlink()
    with pytest.raises(StoreError, match=r"full copy of .* is missing"):
        ann_at(site)


async def test_staggered_shards_are_listed_as_one_range_and_restored_to_within_seconds(site):
    shards, names = site.start(2), [members(shard, 1)[0] for shard in (0, 1)]
    for _ in range(2 * 24 * 4 + 3):  # two days and three quarters of an hour
        for shard, name in zip(shards, names, strict=True):
            await shard.copy()
            shard.add(name, 1)
        await site.tick(90)
    copies = finished_parts(site.bucket.objects())
    assert [part.shard for part in copies] == [0, 1] * 3
    assert copies[-1].taken_ms - copies[-2].taken_ms > 1_700_000
    listed = await Cli().answers("backups", "list", site.bucket.url)
    assert (len(listed["backups"]), len(listed["ranges"])) == (3, 1)
    assert listed["ranges"][0]["to"] in await Cli().says("backups", "list", site.bucket.url)

    # The backup that has just become complete has a copy of shard 0 from half an hour ago.
    point = history(site).at(copies[-1].taken_ms).backups[-1]
    assert point.scheduled_ms > copies[-1].taken_ms - INTERVAL_MS


async def test_an_idle_shard_widens_no_rewind(site):
    shard = await play(site, 1)
    quiet_ms = site.now_ms + 90 * INTERVAL_MS + 1_234
    for _ in range(200):
        await site.tick()
    assert (len(pieces(site)), shard.backups.pending_s()) == (201, 0)
    shard.add("ann", 10)
    assert shard.backups.pending_s() > 0
    await site.tick()
    for at_ms in (quiet_ms, site.now_ms - INTERVAL_MS - 1_234):
        for option in ("--from", "--to"):
            assert rewind_edge(site, option, at_ms) == (at_ms, 1)


def rewind_edge(site, option, at_ms):
    """The time that a rewind prints for one end, and the sum of the scores there."""
    with ExitStack() as stack:
        backups = Backups(stack, "counters", site.bucket.url, "ring", "eu", False, site.now_ms)
        state = backups.open(option, rfc3339(at_ms))
        return state.time_ms, sum(cell[1] for _, cells in state.members("all") for cell in cells)


@pytest.mark.parametrize("shards", [1, 2])
@pytest.mark.parametrize("is_killed", [False, True])
async def test_a_rewind_across_a_restart_prints_what_it_removes(site, shards, is_killed):
    site.now_ms += DAY_MS // 2
    site.start(shards)
    written_ms = []

    def write():
        site.now_ms += 1_000
        for index, shard in enumerate(site.shards):
            shard.add(members(index, 1)[0], 1)
            written_ms.append(site.now_ms)
        site.now_ms += 1_000

    for shard in site.shards:
        await shard.copy()
    await site.tick()
    write()
    await site.tick()
    for shard in site.shards:
        shard.kill() if is_killed else await shard.stop()
    for shard in site.start(shards):  # the full copies end in different intervals
        write()
        await shard.copy()
        for _ in range(2):
            write()
            await site.tick()
    for at_ms in {*written_ms}:
        for option, sign in (("--from", -1), ("--to", 1)):
            printed_ms, total = rewind_edge(site, option, at_ms)
            assert total == sum(ms < printed_ms for ms in written_ms)
            assert 0 < sign * (printed_ms - at_ms) <= 3 * INTERVAL_MS


async def test_a_periodic_copy_after_a_start_has_its_own_time_in_a_rewind(tmp_path, monkeypatch):
    with closing(Site(tmp_path, monkeypatch, is_continuous=False)) as site:
        (shard,), start_ms = site.start(), site.now_ms
        for total, (late_ms, printed_ms) in enumerate(((420_000, 420_000), (902_000, 900_000)), 1):
            shard.add("ann", 1)
            site.now_ms = start_ms + late_ms
            await shard.copy()
            assert rewind_edge(site, "--from", site.now_ms) == (start_ms + printed_ms, total)


async def test_a_quiet_shard_neither_blocks_nor_widens_a_recent_rewind(site, monkeypatch):
    busy, _ = site.start(2)
    for shard in site.shards:
        await shard.copy()
    for _ in range(14):
        busy.add(members(0, 1)[0], 1)
        await site.tick()
    tick_ms = site.now_ms // INTERVAL_MS * INTERVAL_MS
    assert rewind_edge(site, "--to", tick_ms - 1) == (tick_ms, 14)
    assert rewind_edge(site, "--from", site.now_ms) == (tick_ms, 14)
    monkeypatch.setattr("cluster.commands.board.rewind.backups.UPLOAD_WAIT_MS", 100)
    with pytest.raises(CommandError, match="has no backup from"):  # the wait for an upload ends
        rewind_edge(site, "--to", site.now_ms)


@pytest.mark.parametrize("stage", ["no copy", "copying", "unreachable", "uploaded"])
async def test_a_stop_warns_of_writes_that_are_not_uploaded(site, stage):
    (shard,) = site.start()
    if stage == "copying":
        site.during_copy = lambda _: asyncio.Event().wait()
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(shard.copy(), 0.05)
    elif stage != "no copy":
        await shard.copy()
    shard.add("ann", 1)
    site.is_reachable = stage != "unreachable"
    with capture_logs() as logs:
        await shard.stop()
    warnings = [each["event"] for each in logs if "at_risk" in each]
    assert warnings == ["last_backup_upload_failed"] * (stage != "uploaded")


@pytest.mark.parametrize("lost", ["*.backup", "*.json", "000002.*", "000004.*", "*1.b*", "*2.b*"])
async def test_a_lost_object_raises_the_alarm_until_a_new_chain_has_a_point(site, lost):
    (shard,) = site.start()
    shard.write_list(1, b"in the copy")
    await site.tick()
    await shard.copy()
    shard.write_list(2, b"in a piece")
    for _ in range(4):
        shard.add("ann", 1)
        await site.tick()
    assert await shard.backups._check_position() < 30 * INTERVAL_MS / 1_000
    assert shard.backups.error == ""
    (file,) = site.bucket.folder.rglob(lost)
    file.unlink()
    await shard.backups._check_position()
    for step in (site.tick, shard.copy, site.tick):
        assert (file.name[:6] in shard.backups.error, shard.backups.pending_s() > 0) == (True, True)
        await step()
    assert (shard.backups.error, shard.backups.pending_s(), ann_at(site)) == ("", 0, 4)
    assert len(list_files(site.folder / "restored/finals")) == 2


@pytest.mark.parametrize("lost", ["*.json", "000002.*"])
async def test_the_next_piece_notices_that_the_folder_was_replaced(site, lost):
    (shard,) = site.start()
    await shard.copy()
    for _ in range(2):
        await site.tick()
    check_is_due = shard.backups._position_loop._woken.is_set
    assert (shard.backups.pending_s(), check_is_due()) == (0, False)
    (file,) = site.bucket.folder.rglob(lost)
    file.unlink()
    shard.add("ann", 1)
    await site.tick()
    assert (shard.backups.pending_s() > 0, check_is_due()) == (True, True)


async def test_erasures_are_uploaded_again_to_an_emptied_store(site):
    shard = await play(site, 1)
    shard.backups._async_store.flush = lambda: asyncio.sleep(0, shard.store.flush())
    shard.commit(Erase(b"eve", b"k" * 16))
    await shard.backups._upload_erasures()
    shutil.rmtree(site.bucket.folder)
    await shard.backups._check_position()
    assert shard.backups.has_stored_erasure(b"eve") is False
    await shard.backups._upload_erasures()
    assert [*site.bucket.objects()] == ["ring/eu/erasures/eu"]


@pytest.mark.parametrize("is_continuous", [False, True])
async def test_the_last_backup_of_a_stopped_agent_stays_for_keep(
    tmp_path, monkeypatch, is_continuous
):
    monkeypatch.setattr("agent.backups.upload.is_related", lambda *_: True)
    with closing(Site(tmp_path, monkeypatch, 'keep = "5d"', is_continuous=is_continuous)) as site:
        (running,), stopped = site.start(), Shard(site, *site.configs(1, "b", "b"))
        await running.copy()
        site.now_ms += DAY_MS // 2
        await stopped.copy()
        await stopped.stop()
        paths, days = [*site.bucket.folder.rglob("*.b.*"), *site.bucket.folder.rglob("*.b/*")], 0
        assert len(paths) == 2 + is_continuous
        while all(path.exists() for path in paths) and days < 9:
            site.now_ms, days = site.now_ms + DAY_MS + 1, days + 1
            await running.copy()
        assert (days, any(path.exists() for path in paths)) == (5, False)


async def test_a_short_outage_keeps_every_point_and_a_long_one_starts_a_new_chain(site):
    shard = await play(site, 1)
    for intervals, has_overflowed in ((5, False), (30, True)):
        site.is_reachable, began_ms, before = False, site.now_ms, ann_at(site)
        for _ in range(intervals):
            shard.add("ann", 1)
            await site.tick()
        assert len(shard.shipper._uploads) <= 11
        assert ("pending_bytes_max" in shard.backups.error) == has_overflowed
        site.is_reachable = True
        await site.tick()
        assert (shard.backups.pending_s() > 0) == has_overflowed
        await shard.copy()
        await site.tick()
        assert (shard.backups.pending_s(), shard.backups.error) == (0, "")
        assert ann_at(site) == before + intervals
        assert ann_at(site, began_ms + 3 * INTERVAL_MS) == before + 3 * (not has_overflowed)
    assert len(finished_parts(site.bucket.objects())) == 2
    result = await restore(site, rfc3339(began_ms + 20 * INTERVAL_MS))
    assert (result.exit_code, "not every shard has an upload" in result.output) == (0, True)


async def test_a_write_that_waits_for_minutes_is_overdue(site):
    shard = await play(site, 1)
    shard.backups._joined.set()
    shard.add("ann", 1)
    assert not shard.backups.is_overdue()
    shard.store.tap.waiting.first_s -= 301
    assert shard.backups.is_overdue()
    await site.tick()
    assert not shard.backups.is_overdue()


async def test_a_copy_is_not_continued_if_it_may_have_read_a_failed_commit(site, monkeypatch):
    (shard,) = site.start()

    def fail(*_):
        raise OSError(errno.EIO, "the disk fails")

    async def fail_a_commit(_index):
        with monkeypatch.context() as patch:
            patch.setattr(os, "pwrite", fail)
            with pytest.raises(AssertionError, match="disk fails"):
                shard.add("ann", 1)

    site.during_copy = fail_a_commit
    await shard.copy()
    await site.tick()
    assert (pieces(site), shard.shipper.needs_copy) == ([], True)


async def test_a_stop_uploads_the_last_writes_and_a_list_precedes_its_piece(site):
    shard = await play(site, 1)
    shard.write_list(1, b"ann")
    shard.add("ann", 1)
    (blocker := site.bucket.folder / "ring/eu/finals").touch()
    with pytest.raises(StoreError, match="cannot write"):
        await site.tick()
    assert ann_at(site) == 1
    blocker.unlink()
    shard.add("ann", 1)
    await shard.stop()
    assert ann_at(site) == 3
    assert [each.read_bytes() for each in list_files(site.folder / "restored/finals")] == [b"ann"]
    assert [len(read_manifest(site.bucket, each).lists) for each in pieces(site)] == [0, 1, 0]


async def test_a_stop_that_interrupts_a_cut_leaves_no_gap(site):
    shard = await play(site, 1)
    shard.add("ann", 1)
    site.now_ms += INTERVAL_MS
    cutting = asyncio.create_task(shard.cut())
    await asyncio.sleep(0)
    assert shard.store.tap.waiting.commits == []
    cutting.cancel()
    await asyncio.wait([cutting])
    shard.add("ann", 1)
    await shard.stop()
    assert (cutting.cancelled(), ann_at(site)) == (True, 3)


async def test_a_restored_point_repeats_the_erasures_since_its_full_copy(site):
    (shard,) = site.start()
    checkpoints = Checkpoint.CONFIRMED, Checkpoint.ATTESTED, Checkpoint.POLICY_LSN
    shard.commit(SetCheckpoints(dict.fromkeys(checkpoints, 1)))
    await shard.copy()
    shard.commit(SetCheckpoints(dict.fromkeys(checkpoints, 2)))
    await site.tick()
    with site.restore(pieces(site)[-1], shard.config) as store:
        assert [each.of(store.state()) for each in checkpoints] == [1, 1, 2]


@pytest.mark.parametrize("keep_days", [1, 4])
async def test_a_name_leaves_the_store_within_keep_and_two_intervals(
    tmp_path, monkeypatch, keep_days
):
    def stored_names():
        names = set()
        for part in finished_parts(site.bucket.objects()):
            with site.restore(part, shard.config) as store:
                names |= totals(store, members=("ann", "bob")).keys()
        for piece in pieces(site):
            commits = read_piece(site.bucket, piece.data_key).commits
            names |= {"ann"} if b"ann" in zstandard.decompress(commits) else set()
        return names

    with closing(Site(tmp_path, monkeypatch, f'keep = "{keep_days}d"')) as site:
        shard = await play(site, 2)
        shard.kill()
        (shard,) = site.start()  # an extra full copy, with the name
        await shard.copy()
        shard.add("ann", 1)
        await site.tick()
        shard.store.drop_spaces([shard.state.catalog.board("counters").space])
        purged_ms = site.now_ms
        while site.now_ms < purged_ms + (keep_days + 2) * DAY_MS:
            shard.add("bob", 1)
            await site.tick(3 * 360)
            await shard.copy()
            oldest_ms = site.now_ms - min(keep_days, 2) * DAY_MS
            if oldest_ms > purged_ms + DAY_MS // 4:
                (point,) = history(site).at(oldest_ms).backups[-1].parts
                assert point.number
                assert history(site).chains.copy_of(point)
        assert stored_names() == {"bob"}


async def test_the_only_chain_of_a_stopped_shard_is_never_deleted(site):
    first, second = site.start(2)
    for shard in (first, second):
        await shard.copy()
    second.add(name := members(1, 1)[0], 7)
    await site.tick()
    await second.stop()
    site.shards = [first]
    for _ in range(20):
        await site.tick(DAY_MS // INTERVAL_MS)
        await first.copy()
    with site.restore(history(site).backups[-1].parts[1], second.config) as store:
        assert totals(store, members=[name]) == {name: 7}


def test_a_piece_keeps_its_format(site):
    piece = Chain("ring", "eu", 2, 1, "eu-1", 1_000).piece(7, 20_000, 20_345, 1_500)
    name = "1-of-2.1000.eu-1/000007.20000.20345.1500"
    assert piece.data_key == f"_journal/ring/eu/{name}"
    commit = [9, 4, [1, 2, 3, 5, 6, "", True, 0, 1], [[b"s", b"ann", b"M", 1, 2, b"", 1, 3]]]
    manifest = json.dumps({"format": 1, "sha256": "", "lists": [], "as_of": {"eu": 5}}).encode()
    commits = zstandard.compress(msgspec.msgpack.encode([commit]))
    fields = {"format": 1, "journal": 3, "manifest": manifest, "commits": commits}
    for change, problem in (({}, ""), ({"format": 2}, "newer"), ({"journal": 99}, "newer")):
        content = msgspec.msgpack.encode(fields | change)
        site.bucket.write(piece.data_key, sha256(name.encode() + content).digest() + content)
        if problem:
            with pytest.raises(StoreError, match=problem):
                read_manifest(site.bucket, piece)
        else:
            (changes,) = decompress(read_piece(site.bucket, piece.data_key).commits)
            assert (changes.number, changes.rows[0][1]) == (9, b"ann")
            assert read_manifest(site.bucket, piece).as_of == {"eu": 5}
