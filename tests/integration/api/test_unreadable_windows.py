"""A window whose cells rank nobody is readable, and one that is not raises an alarm."""

from functools import partial

import pytest

from agent.crdt.slot import Kind
from agent.crdt.transfer import credit_slot, debit_slot, sliding_slot
from agent.projection.windows import MaterialisedWindows
from agent.ranks import reads, unreadable
from agent.ranks.steps import NoIndex
from agent.replica.member_merges import Change, Pair, WriteMerge
from agent.service.admin.alarms import region_alarms
from agent.store.manual_clock import ManualClock
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.api_rig import page, running_api
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.projection_rig import KEYS
from tests.waiting import eventually

START_MS = 1_764_590_400_000  # 2025-12-01T12:00:00Z
DAY = "day:2025-12-01"
TOP = f"/v1/boards/xp/entries?window={DAY}"


@pytest.fixture
async def api(tmp_path):
    async with running_api(tmp_path, clock=ManualClock(START_MS)) as opened:
        await opened.define("xp", rule="sum", windows=[{"name": "day"}, {"name": "last:7d"}])
        await eventually(lambda: is_materialised(opened))
        await opened.post("/v1/clock", {"now": "2025-12-02T12:00:00Z"})
        await eventually(lambda: not is_materialised(opened))
        # A board's first merge writes a marker, which makes the projector look for all windows.
        await credit(opened, b"first", "day")
        yield opened


def is_materialised(api):
    windows = api.services.projector.windows
    return windows and windows.find(("xp", DAY))


async def credit(api, guest, window=DAY):
    """Write what a user's shard receives from the merge of a closed day."""
    space = api.services.window("xp", window).space
    slot = sliding_slot(credit_slot(space, guest, debit_slot(Kind.DOWN, b"")))
    change = Change(space, b"user", {slot: (5, START_MS, b"")})
    receipt = await api.queue.submit(WriteMerge(Pair(guest, b"user"), [change]))
    await eventually(lambda: api.services.projector.status().lsn >= receipt.state.lsn)


def alarm(api):
    return region_alarms(api.services).get("window_unreadable")


async def test_a_closed_day_with_only_merged_cells_is_empty(api):
    await credit(api, b"guest")
    response = await api.get(TOP)
    assert (response.status, response.body.get("entries")) == (200, [])


async def test_a_rebuild_repairs_an_unreadable_window(api, monkeypatch):
    monkeypatch.setattr(unreadable, "RETRY_S", 0.01)
    monkeypatch.setattr(unreadable, "ALARM_S", 0.05)
    await api.post("/v1/boards/xp/entries", {"member": "ann", "add": 7})
    await page(api, "xp")
    await api.redis.hset(KEYS.meta("xp", "day:2025-12-02"), "generation", "corrupt")
    assert (await api.get("/v1/boards/xp/entries/ann")).code == "rebuilding"
    alarms = partial(alarms_of, api.services)
    async with following_advice("window_unreadable", "run 'tallyring rebuild'", alarms):
        await Cli().says("rebuild", "--url", api.url)
    assert (await api.get("/v1/boards/xp/entries/ann")).body["score"] == 7


async def test_the_alarm_lasts_until_the_window_is_readable_or_gone(api, monkeypatch):
    monkeypatch.setattr(unreadable, "RETRY_S", 0.01)
    monkeypatch.setattr(unreadable, "ALARM_S", 0.05)
    with monkeypatch.context() as patch:
        patch.setattr(MaterialisedWindows, "changed_spaces", lambda *_: None)
        await credit(api, b"guest")
    assert (await api.get(TOP)).code == "rebuilding"
    await eventually(partial(alarm, api))
    assert DAY in alarm(api)
    assert api.services.ranks.sets.health.error is None  # the agent stays ready
    await credit(api, b"second")
    await eventually(lambda: not alarm(api))

    def lose_index(*_):
        raise NoIndex

    monkeypatch.setattr(reads, "INDEX_TRIES", 1)
    monkeypatch.setattr(reads, "view_of", lose_index)
    await api.define("clans", rule="sum", windows=[{"name": "day"}], groups=[{"name": "clan"}])

    async def fails_on_its_groups():
        return "groups" in (await api.get("/v1/boards/clans/entries?group=clan:a")).body["detail"]

    await eventually(fails_on_its_groups)
    await eventually(partial(alarm, api))
    await api.post("/v1/clock", {"now": "2027-12-01T12:00:00Z"})
    await eventually(lambda: not alarm(api))
