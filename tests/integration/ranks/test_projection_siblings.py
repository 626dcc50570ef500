"""When an agent marks the ranks as stale for another agent of its region, and when it stops."""

from contextlib import AsyncExitStack, nullcontext

import pytest

from agent.crdt.member_status import Status
from agent.projection import projector, siblings
from agent.projection.status import Phase
from agent.ranks.keys import Keys
from agent.replica import ring_changes
from tests.integration.fixtures.projection_rig import dying, rig
from tests.integration.ranks.test_projection_take_over import Gate
from tests.waiting import eventually

KEYS = Keys()


@pytest.fixture
async def pair(server, tmp_path):
    """Two agents of a region that know each other, and have the same writes."""
    async with (
        rig(tmp_path / "a", server.url, lease_s=0.5) as first,
        rig(tmp_path / "b", server.url, lease_s=0.5, agent="eu-2") as second,
    ):
        for agent in (first, second):
            agent.run(ring_changes.Announce("eu", f"http://{agent.config.name}:7401", "0.10.0"))
        first.fill(10)
        second.pull(first)
        first.pull(second)
        yield first, second


async def is_waiting(view):
    await view.read_reports()
    return view.are_ahead()


@pytest.mark.parametrize("release", ["writes arrive", "removal", "patience"])
async def test_wait_for_a_stopped_sibling_ends(pair, monkeypatch, release):
    first, second = pair
    monkeypatch.setattr(projector, "STALE_NOTICE_S", 0.01)
    if release == "patience":
        monkeypatch.setattr(siblings, "PATIENCE_S", 1.0)
    async with first.projecting():
        await first.projected("points")
        first.add("points", {"last": 1})  # only the report at its stop includes this write

    async def mark():
        watermark = await second.watermark()
        return watermark.claim.agent, watermark.is_stale

    async with second.projecting():
        await eventually(mark, equals=("eu-2", True))
        await second.moving(4)
        if release == "writes arrive":
            assert await mark() == ("eu-2", True)
            second.pull(first)
        elif release == "removal":
            assert await mark() == ("eu-2", True)
            second.run(ring_changes.ChangeAgent("eu-1", Status.REMOVED, None))
        await eventually(mark, equals=("eu-2", False))


async def test_running_sibling_is_awaited_beyond_the_patience(pair, monkeypatch):
    first, second = pair
    monkeypatch.setattr(siblings, "PATIENCE_S", 0.2)
    view = second.projector.siblings
    first.add("points", {"last": 1})
    await first.projector.siblings.write_report()
    assert await is_waiting(view)
    await eventually(lambda: is_waiting(view), equals=False)
    await first.projector.siblings.write_report()
    assert await is_waiting(view)


async def test_contact_begins_no_wait_and_ends_none(pair):
    first, second = pair
    in_contact = {"eu-1"}
    view = second.projector.siblings
    view.is_in_contact = lambda name: name in in_contact
    first.add("points", {"last": 1})
    await first.projector.siblings.write_report()
    assert not await is_waiting(view)
    in_contact.clear()
    assert await is_waiting(view)
    in_contact.add("eu-1")
    await second.redis.flushall()
    assert await is_waiting(view)


@pytest.mark.parametrize(
    ("report", "is_awaited"),
    [
        (b'{"ring":"demo","at_ms":1,"vv":{"7":1}}', True),
        (b'{"ring":"demo","at_ms":1,"vv":{"7":1},"newer":1}', True),
        (b'{"ring":"demo~0.2","at_ms":1,"vv":{"7":1}}', False),
        (b'{"ring":"demo"}', False),
        (b'{"ring":"\xff"}', False),
    ],
)
async def test_report_format(pair, report, is_awaited):
    _, second = pair
    await second.redis.set(KEYS.sibling_report("eu-1"), report)
    assert await is_waiting(second.projector.siblings) == is_awaited


@pytest.mark.parametrize(
    ("saw_renewals", "holder_end"), [(True, dying), (False, dying), (False, nullcontext)]
)
async def test_takeover_of_abandoned_ranks_is_stale_until_the_refill(
    pair, monkeypatch, saw_renewals, holder_end
):
    first, second = pair
    async with AsyncExitStack() as holder, AsyncExitStack() as standby:
        await holder.enter_async_context(first.projecting())
        await first.projected("points")
        gate = Gate(monkeypatch)
        if saw_renewals:
            await standby.enter_async_context(second.projecting())
            await second.in_phase(Phase.WAITING)
            await first.moving(4)
        with holder_end():
            await holder.aclose()
        second.add("points", {"missed": 5})
        if not saw_renewals:
            await standby.enter_async_context(second.projecting())
        await second.in_phase(Phase.FOLLOWING)
        await second.moving(2)
        assert await second.redis.zscore(KEYS.board("points", "all"), "missed") is None
        assert (await second.watermark()).is_stale != saw_renewals
        gate.open = True

        async def ranks():
            score = await second.redis.zscore(KEYS.board("points", "all"), "missed")
            return score, (await second.watermark()).is_stale

        await eventually(ranks, equals=(5, False))
