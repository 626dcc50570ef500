"""A peer's restart is not a warning, but an outage and a misconfiguration are."""

import asyncio

import pytest
from structlog.testing import capture_logs

from agent.errors import StoreError, Unavailable
from agent.scheduling.background_loop import BackgroundLoop
from agent.scheduling.failure_log import RESTART_S
from tests.integration.fixtures.gossip_rig import running
from tests.integration.fixtures.operator_rig import skip_time
from tests.virtual_time import idle
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time


def levels(logs, event):
    return [line["log_level"] for line in logs if line["event"] == event]


async def test_stopped_peer_is_a_warning_only_once_a_restart_would_have_ended(tmp_path):
    async with running(tmp_path, "a") as first:
        with capture_logs() as logs:
            async with running(tmp_path, "b", [first.url]):
                await idle()
            await skip_time(RESTART_S / 2)
            assert set(levels(logs, "exchange_failed")) == {"info"}
            await skip_time(RESTART_S)
            assert levels(logs, "exchange_failed").count("warning") == 1


async def test_wrong_secret_is_a_warning_at_once(tmp_path):
    with capture_logs() as logs:
        async with (
            running(tmp_path, "a") as first,
            running(tmp_path, "b", [first.url], secret=b"x" * 32),
        ):
            await eventually(lambda: levels(logs, "exchange_failed"))
    assert levels(logs, "exchange_failed")[0] == "warning"


async def test_each_restart_of_a_shard_gets_its_own_grace_period():
    starting = Unavailable("busy", "shard 0 is starting")
    outcomes = [starting, None, starting, starting, starting, StoreError("disk is full")]

    async def turn():
        if error := outcomes.pop(0):
            raise error
        return RESTART_S

    with capture_logs() as logs:
        task = asyncio.create_task(BackgroundLoop("test", turn, retry_s=0.6 * RESTART_S).run())
        await asyncio.sleep(3.7 * RESTART_S)
        task.cancel()
    assert levels(logs, "background_loop_failed") == ["info", "info", "warning", "warning"]
