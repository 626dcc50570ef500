"""The TypeScript client passes its own tests in Node, with two regions, while answers are lost."""

from __future__ import annotations

import asyncio
import shutil

import pytest

from cluster.local_ring.agent import free_port
from cluster.local_ring.proxy import Direction, Proxy
from cluster.local_ring.ring import LocalRing
from tests.unit.client_types import BUILT, FOLDER, first_line
from tests.waiting import eventually

NODE = shutil.which("node")
ANSWERS_BYTES = 2_000  # some answers arrive, and the next one is lost


@pytest.mark.skipif(NODE is None, reason="node is not installed")
@pytest.mark.usefixtures("production_deadlines")
async def test_its_own_tests_pass_while_answers_are_lost() -> None:
    assert NODE is not None
    async with (
        LocalRing(("eu", "us")) as ring,
        Proxy(("127.0.0.1", ring["eu"].port)) as link,
        asyncio.TaskGroup() as group,
    ):

        async def lose_answers() -> None:
            while True:
                lost = link.traffic.cut_transfers
                link.cut_after(ANSWERS_BYTES, Direction.DOWN)
                await eventually(lambda: link.traffic.cut_transfers > lost)  # noqa: B023

        losing = group.create_task(lose_answers())
        ports = ring["eu"].port, ring["us"].port, link.address[1], free_port()
        urls = [f"http://127.0.0.1:{port}" for port in ports]
        node = await asyncio.create_subprocess_exec(
            NODE, str(FOLDER / "test/client.test.js"), *urls, stdout=asyncio.subprocess.PIPE
        )
        try:
            output, _ = await node.communicate()
        finally:
            if node.returncode is None:
                node.kill()
                await node.wait()
        losing.cancel()
        assert node.returncode == 0, output.decode()


def test_what_was_built_is_current() -> None:
    for file in BUILT:
        assert file.read_text().startswith(first_line(file)), f"{file} is stale: make typescript"
