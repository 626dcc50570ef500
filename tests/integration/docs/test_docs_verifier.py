"""The manual's standalone verifier checks exports from a sharded ring."""

import asyncio
import json
import subprocess
import sys

from cluster.local_ring.ring import LocalRing
from tests.unit.documents import fences, page
from tests.waiting import eventually


async def test_the_verifier_checks_a_sharded_export(session, tmp_path):
    settings = {"agent": {"clock": "manual"}, "ring": {"shards": 4}}
    entries = [{"member": name, "add": score} for score, name in enumerate("abe", 1)]
    async with LocalRing(("eu",), settings=settings) as ring:
        url = f"{ring['eu'].url}/v1"
        for method, path, body in (
            ("POST", "clock", {"now": "2026-11-30T12:00:00Z"}),
            ("PUT", "boards/cup", {"rule": "sum", "windows": [{"name": "day"}]}),
            ("POST", "boards/cup/entries", {"entries": entries}),
            ("POST", "clock", {"now": "2026-12-01T12:00:00Z"}),
        ):
            async with session.request(method, f"{url}/{path}", json=body) as response:
                assert response.status == 200, await response.text()

        async def download():
            final = f"{url}/boards/cup/windows/day:2026-11-30/final?format=jsonl"
            async with session.get(final) as response:
                return await response.read() if response.status == 200 else b""

        await eventually(download)
        export = await download()

    header, *rows, _ = map(json.loads, export.splitlines())
    assert len(header["shards"]) == 1
    assert [(row["shard"], row["shard_rank"]) for row in rows] == [(0, 1), (0, 2), (0, 3)]
    blocks = fences(page("docs/reference/final-standings.md"))
    (script,) = (block.body for block in blocks if block.info == "python")
    file = tmp_path / "final.jsonl"
    for content, verdict in (
        (export, b"True"),
        (b"\xef\xbb\xbf" + export.replace(b"\n", b"\r\n") + b"\r\n", b"True"),
        (export.replace(b'"score":3', b'"score":8'), b"False"),
        (export.replace(b'"rank":1,', b'"rank":2,'), b"False"),
    ):
        file.write_bytes(content)
        command = [sys.executable, "-c", script, file]
        assert (await asyncio.to_thread(subprocess.check_output, command)).strip() == verdict
