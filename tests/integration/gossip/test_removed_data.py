"""The files that a rejoined agent keeps in `removed/` are neither forgotten nor called purged."""

import shutil

import pytest

from agent.repair import removed_data
from agent.service.admin.ring_changes import RemoveRequest, remove
from agent.service.erasures import erase_member, receipt_of
from agent.store.lock import DATABASE
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.operator_rig import alarm_reader, call, import_database
from tests.integration.fixtures.ring_rig import entry, ring_of, writes_alone
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

CHECK_S = 0.5  # even in virtual time, each second costs many rounds of gossip


@pytest.fixture
async def ring(tmp_path, monkeypatch):
    monkeypatch.setattr(removed_data, "CHECK_S", CHECK_S)
    monkeypatch.setattr("agent.retention.vacuum.DELAY_S", CHECK_S)
    async with ring_of(tmp_path, ("a", "b")) as ring:
        await ring.agents["b"].do(entry("ann"))
        await ring.idle()
        yield ring


async def rejoin(ring, *unreplicated):
    """Remove b, and start its successor with b's files. Returns it and their folder."""
    await writes_alone(ring, "b", *unreplicated)
    await call(ring.agents["a"], remove, name="b", options=RemoveRequest(force=True))
    folder = ring.folder / "b_2" / "removed" / "b"
    shutil.move(ring.folder / "b", folder)
    successor = await ring.start("b_2")
    await ring.idle()
    return successor, folder


@pytest.mark.parametrize("imports", [True, False])
async def test_missing_write_raises_an_alarm_until_it_is_imported_or_deleted(ring, imports):
    successor, folder = await rejoin(ring, entry("ann", "match-7", add=10), entry("bob"))
    a, advice = ring.agents["a"], f"tallyring import --quarantine {folder / DATABASE}"
    async with following_advice("removed_data", advice, alarm_reader(successor)):
        await ring.advance(2.4 * CHECK_S)
        assert any(advice in each for each in a.peers.link_of("b_2").alarms)
        if imports:
            await import_database(a, folder / DATABASE)
        else:
            shutil.rmtree(folder)
    assert await successor.total("ann", "daily") == (11 if imports else 1)


async def test_folder_without_missing_writes_blocks_only_the_purge(ring):
    async def is_purged():
        return (await receipt_of(ring.agents["a"].services, "ann")).purged

    successor, folder = await rejoin(ring)
    assert alarms_of(successor.services).names == set()
    await call(ring.agents["a"], erase_member, member="ann")
    async with following_advice("erasure_waits", str(folder), alarm_reader(successor)):
        assert not await is_purged()
        shutil.rmtree(folder)
    await eventually(is_purged)


async def test_unreadable_database_may_have_missing_writes(ring):
    successor, folder = await rejoin(ring)
    await ring.stop("b_2")
    (other := folder.with_name("older")).mkdir()
    (other / DATABASE).write_text("corrupt")
    successor = await ring.start("b_2")
    async with following_advice("removed_data", f"delete {other}", alarm_reader(successor)):
        shutil.rmtree(other)
