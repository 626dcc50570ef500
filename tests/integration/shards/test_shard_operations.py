"""A handler gives the same response whether it runs locally or through a shard call."""

import json

from agent.boards.finals.rows import CHUNK_ROWS
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import ask
from tests.waiting import eventually

NOON, NEXT_DAY = "2026-11-30T12:00:00Z", "2026-12-01T13:00:00Z"
FINAL = "boards/cup/windows/day:2026-11-30/final"
ROWS = 3 * CHUNK_ROWS


async def test_both_shards_respond_alike(session):
    settings = {"agent": {"clock": "manual"}, "ring": {"shards": 2}}
    async with LocalRing(["eu"], settings=settings) as ring:

        async def from_both(method, path, **options):
            responses = []
            for url in ring["eu"].urls:
                async with session.request(method, f"{url}/v1/{path}", **options) as response:
                    tag, body = response.headers.get("ETag"), await response.read()
                    responses.append((response.status, response.content_type, tag, body))
            assert responses[0] == responses[1]
            return responses[0]

        async def is_certified():
            return (await ask(session, "GET", f"{ring['eu'].url}/v1/{FINAL}"))[0] == 200

        entries = [{"member": f"m{n}", "add": n + 1} for n in range(ROWS)]
        for method, path, body in (
            ("POST", "clock", {"now": NOON}),
            ("PUT", "boards/cup", {"rule": "sum", "windows": [{"name": "day"}]}),
            ("POST", "boards/cup/entries", {"entries": entries}),
            ("POST", "clock", {"now": NEXT_DAY}),
        ):
            assert (await ask(session, method, f"{ring['eu'].urls[1]}/v1/{path}", body))[0] == 200
        await eventually(is_certified)

        export = f"{FINAL}?format=jsonl"
        merged = (await from_both("GET", export))[-1].splitlines()
        assert [json.loads(line)["score"] for line in merged[1:-1]] == [*range(ROWS, 0, -1)]
        assert len((await from_both("GET", f"{export}&shard=1"))[-1].splitlines()) == 2
        for path in (export, f"{export}&shard=0"):
            _, _, tag, body = await from_both("GET", path)
            lines = body.splitlines()
            for offset in (7, CHUNK_ROWS + 7, len(lines) - 2):
                resumed = await from_both("GET", f"{path}&offset={offset}")
                assert resumed[-1].splitlines() == lines[offset + 1 :]
            assert (await from_both("GET", f"{path}&offset={len(lines)}"))[0] == 400
            assert (await from_both("HEAD", path))[0] == 200
            assert (await from_both("GET", path, headers={"If-None-Match": tag}))[0] == 304
            assert (await from_both("GET", path, headers={"If-Match": '"x"'}))[0] == 412

        packed = await from_both(
            "GET", f"{FINAL}?shard=0", headers={"Accept": "application/msgpack"}
        )
        assert packed[:2] == (200, "application/msgpack")
        for status, options in (
            (400, {"json": {"rule": "none"}}),
            (413, {"json": {"rule": "x" * 600_000}}),
            (415, {"data": "text"}),
        ):
            assert (await from_both("PUT", "boards/bad", **options))[0] == status
