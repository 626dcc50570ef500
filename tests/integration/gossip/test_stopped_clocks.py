"""A pause that stops the local clocks is detected from a peer's clock."""

from unittest.mock import Mock

import pytest

from tests.integration.fixtures.gossip_rig import now_ms, running
from tests.waiting import eventually


@pytest.mark.parametrize(
    ("before_ms", "after_ms", "restarts"),
    [(0, 20_000, 1), (-20_000, 0, 0), (20_000, 20_000, 0)],
    ids=["paused", "peer corrects its clock", "constant offset"],
)
async def test_falling_behind_a_peer_clock_starts_one_wait(tmp_path, before_ms, after_ms, restarts):
    async with running(tmp_path, "us", calls=False) as us:
        us.peers.clock.machine_ms = lambda: now_ms() + before_ms
        async with running(tmp_path, "eu", [us.url]) as eu:
            backlogs = eu.peers.backlogs
            backlogs.restart_after_pause = Mock(wraps=backlogs.restart_after_pause)
            await eventually(lambda: "us" in eu.peers.logs_read())
            us.peers.clock.machine_ms = lambda: now_ms() + after_ms
            link = eu.peers.link_of("us")
            exchanges = link.exchanges
            await eventually(lambda: link.exchanges > exchanges + 2 and not eu.peers.is_behind())
            assert backlogs.restart_after_pause.call_count == restarts
