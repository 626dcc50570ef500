"""The TypeScript client passes its own tests in Node, with two regions, while answers are lost."""

from __future__ import annotations

import asyncio
from datetime import UTC, datetime

import pytest

from bench.faulty_proxy import FaultyProxy
from cluster.commands.operations.certificate_authority import create_authority, issue
from cluster.local_ring.agent import free_port
from cluster.local_ring.proxy import Direction
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.node_rig import needs_node, node
from tests.unit.client_types import BUILT, first_line
from tests.waiting import eventually

ANSWERS_BYTES = 2_000  # some answers arrive, and the next one is lost


@needs_node
@pytest.mark.usefixtures("production_deadlines")
async def test_its_own_tests_pass_while_answers_are_lost() -> None:
    async with (
        LocalRing(("eu", "us")) as ring,
        FaultyProxy(("127.0.0.1", ring["eu"].port)) as link,
        asyncio.TaskGroup() as group,
    ):

        async def lose_answers() -> None:
            while True:
                lost = link.cut_transfers
                link.cut_after(ANSWERS_BYTES, Direction.DOWN)
                await eventually(lambda: link.cut_transfers > lost)  # noqa: B023

        losing = group.create_task(lose_answers())
        ports = ring["eu"].port, ring["us"].port, link.address[1], free_port()
        urls = [f"http://127.0.0.1:{port}" for port in ports]
        await node("test/client.test.js", *urls)
        losing.cancel()


@needs_node
async def test_node_http_and_fetch_behave_alike(tmp_path) -> None:
    now = datetime.now(UTC)
    authority = create_authority(now)
    server = issue(authority, "eu", ["127.0.0.1"], now, 1)
    files = {
        tmp_path / "ca.pem": authority.certificate_pem,
        tmp_path / "server.pem": server.certificate_pem,
        tmp_path / "server.key": server.key_pem,
    }
    for file, content in files.items():
        file.write_bytes(content)
    await node("test/http.test.js", *files)


def test_what_was_built_is_current() -> None:
    for file in BUILT:
        assert file.read_text().startswith(first_line(file)), f"{file} is stale: make typescript"
