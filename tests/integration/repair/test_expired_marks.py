"""The marks that expire with a window are not reported as missing."""

import pytest

from agent.boards.finals.protocol import PASSING_KINDS
from agent.crdt.space import MARKS_SPACE
from tests.integration.fixtures.finals_rig import CLOSED, certified, scores, with_cup
from tests.integration.fixtures.ring_rig import DAY, ring_of
from tests.integration.retention.test_erasures_audit import findings

pytestmark = pytest.mark.virtual_time


async def passing_marks(agent):
    rows = await agent.async_store.read(lambda snapshot: [*snapshot.rows_in(MARKS_SPACE)])
    return [row for row in rows if row.slot[0] in PASSING_KINDS]


async def test_marks_that_only_one_agent_has_deleted_yet_are_no_difference(tmp_path, monkeypatch):
    async with ring_of(tmp_path, ("a", "b")) as ring:
        a, b = ring.agents.values()
        await with_cup(ring)
        await a.do(scores(ann=3))
        ring.clock.ms = CLOSED
        await certified(ring)
        await ring.idle()

        async def deletes_nothing():
            return False

        monkeypatch.setattr(b.collector, "_collect", deletes_nothing)
        ring.clock.ms = CLOSED + 3 * DAY
        await ring.advance(10)
        await ring.idle()
        assert not await passing_marks(a)
        assert await passing_marks(b)
        assert (await findings(a, "b"), await findings(b, "a")) == ([], [])
