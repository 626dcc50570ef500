"""Which scheduled backups are offered, chosen and deleted, given the names of their objects."""

import pytest

from agent.backups.catalog import ShardBackup, choose, complete_backups, part_of, select
from agent.backups.thinning import expired_keys
from agent.errors import StoreError

MINUTE, HOUR, DAY = 60_000, 3_600_000, 86_400_000
MIDNIGHT = 20_000 * DAY


def keys(at_ms, shard=0, shards=1, agent="eu.1", region="eu", ring="game", took_ms=500):
    part = ShardBackup(ring, region, at_ms, shard, shards, at_ms + took_ms, agent)
    assert part_of(part.data_key) == part_of(part.manifest_key) == part
    return {part.data_key, part.manifest_key}


def times(stored):
    return [backup.scheduled_ms for backup in complete_backups(stored)]


def test_a_backup_needs_every_object_of_every_shard():
    stored = keys(MIDNIGHT, 0, 2) | keys(MIDNIGHT, 1, 2, agent="eu-2")
    assert times(stored) == [MIDNIGHT]
    for key in stored:
        assert times(stored - {key}) == []


@pytest.mark.parametrize(
    "other", [{"region": "us"}, {"ring": "test"}, {"shards": 4}, {"at_ms": MIDNIGHT + HOUR}]
)
def test_shards_of_different_backups_are_not_combined(other):
    second = {"at_ms": MIDNIGHT, "shard": 1, "shards": 2} | other
    assert times(keys(MIDNIGHT, 0, 2) | keys(**second)) == []


def test_a_second_machine_with_the_same_shard_changes_no_backup():
    first = keys(MIDNIGHT, 0, 2) | keys(MIDNIGHT, 1, 2)
    again = keys(MIDNIGHT, 0, 2, agent="a", took_ms=900)
    assert complete_backups(first | again) == complete_backups(first)
    assert times(keys(MIDNIGHT, 0, 2) | again) == []


def test_a_time_selects_no_backup_with_later_writes():
    stored = keys(MIDNIGHT, 0, 2) | keys(MIDNIGHT, 1, 2)
    stored |= keys(MIDNIGHT + HOUR, 0, 2) | keys(MIDNIGHT + HOUR, 1, 2, took_ms=MINUTE)
    first, second = backups = complete_backups(stored)
    assert choose("url", backups, MIDNIGHT + HOUR + MINUTE - 1) == {"eu": first}
    assert choose("url", backups, MIDNIGHT + HOUR + MINUTE) == {"eu": second}
    assert choose("url", backups, None) == {"eu": second}
    with pytest.raises(StoreError, match=r"the oldest is from 2024-10-04T00:00:00\.500Z"):
        choose("url", backups, MIDNIGHT)


def test_rings_and_regions_share_a_location():
    stored = keys(MIDNIGHT) | keys(MIDNIGHT, region="us") | keys(MIDNIGHT, ring="test")
    backups = complete_backups(stored)
    assert [each.region for each in select("url", backups, "game", None)] == ["eu", "us"]
    assert [each.region for each in select("url", backups, "game", "us")] == ["us"]
    for ring, region, choices in ((None, None, "game, test"), ("game", "ap", "eu, us")):
        with pytest.raises(StoreError, match=choices):
            select("url", backups, ring, region)


def test_thinning_after_every_backup_keeps_the_documented_ones():
    stored, end_ms = set(), MIDNIGHT + 5 * DAY
    for now_ms in range(MIDNIGHT, end_ms + 1, 30 * MINUTE):
        stored |= keys(now_ms)
        stored -= set(expired_keys(stored, now_ms, 4 * DAY))
    daily = range(end_ms - 4 * DAY, end_ms - 2 * DAY, DAY)
    hourly = range(end_ms - 2 * DAY, end_ms - 6 * HOUR, HOUR)
    assert times(stored) == [*daily, *hourly, *range(end_ms - 6 * HOUR, end_ms + 1, 30 * MINUTE)]


def test_the_last_good_backup_outlives_keep_and_partial_ones():
    good = keys(MIDNIGHT, 0, 2) | keys(MIDNIGHT, 1, 2)
    abandoned, recent = keys(MIDNIGHT + DAY, 0, 2), keys(MIDNIGHT + 30 * DAY - HOUR, 0, 2)
    future = keys(MIDNIGHT + 900 * DAY)
    foreign = {"game/eu/notes.json", "game/eu/20249999T000000Z/0-of-1.1.eu.json"}
    stored = good | abandoned | recent | future | foreign
    manifest, database = expired_keys(stored, MIDNIGHT + 30 * DAY, DAY)
    assert {manifest, database} == abandoned
    assert manifest.endswith(".json")


def test_a_complete_backup_ends_the_wait_for_older_partial_ones():
    partial, good = keys(MIDNIGHT, 0, 2), keys(MIDNIGHT + MINUTE, 0, 2)
    assert expired_keys(partial, MIDNIGHT + 12 * HOUR, DAY) == []
    good |= keys(MIDNIGHT + MINUTE, 1, 2)
    assert set(expired_keys(partial | good, MIDNIGHT + 2 * MINUTE, DAY)) == partial
