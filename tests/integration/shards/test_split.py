"""A ring is split into shards region by region, under writes: all results count once."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections import Counter
from functools import partial
from pathlib import Path
from typing import Any

import aiohttp
import pytest

from agent.config import parse
from agent.entry import rfc3339
from agent.shards import config_of
from agent.store.identity import Identity
from agent.store.lock import DATABASE
from agent.store.split import check_shards
from agent.store.sqlite import SqliteStore
from cluster.local_ring.agent import free_port
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS, all_met, refused_start
from tests.integration.fixtures.regions_rig import Regions
from tests.waiting import eventually

DAYS = [{"name": "all"}, {"name": "day"}]
MEMBERS = [f"m{number}" for number in range(40)]


async def audited(session: aiohttp.ClientSession, url: str) -> dict[str, Any]:
    """The end of an audit of a region."""
    async with session.post(f"{url}/v1/audit") as response:
        assert response.status == 200, await response.text()
    said: dict[str, Any] = {}

    async def ended() -> bool:
        async with session.get(f"{url}/v1/audit") as response:
            said.update(await response.json())
        return said["state"] in ("done", "failed")

    await eventually(ended)
    return said


class Writer:
    """Sends results with keys to one region, each until it was counted there."""

    def __init__(self, session: aiohttp.ClientSession, url: str, at_ms: int) -> None:
        self._at_ms = at_ms
        self._session = session
        self._url = f"{url}/v1/boards/cup/entries"
        self.want: Counter[str] = Counter()
        self.refused = 0
        self.over = False

    async def run(self) -> None:
        """Send results until it is over."""
        number = 0
        while not self.over:
            number += 1
            entries: list[dict[str, Any]] = [
                {
                    "member": name,
                    "add": at + 1,
                    "key": f"{self._url}-{number}-{at}",
                    "at": self._at_ms,
                }
                for at, name in enumerate(MEMBERS[number % 7 :: 7])
            ]
            await eventually(partial(self._counted, entries))
            for entry in entries:
                self.want[entry["member"]] += entry["add"]

    async def _counted(self, entries: list[dict[str, Any]]) -> bool:
        try:
            async with self._session.post(self._url, json={"entries": entries}) as response:
                said = await response.json()
                if response.status == 200 and "refused" not in said:
                    return True
        except (aiohttp.ClientError, TimeoutError):
            pass
        self.refused += 1
        return False


async def split(ring: LocalRing, name: str, shards: int) -> None:
    """Stop a region, split it, and start it again."""
    agent = ring[name]
    await ring.stop(name)
    to = () if shards == 2 * agent.shards else ("--to", str(shards))
    ring.change(name, "ring", "shards", shards)
    ring.change(name, "ring", "machines", [agent.url])
    # Starting a second worker takes longer than splitting this little data.
    line = ("ring", "split", "--config", str(agent.config), "--jobs", "1", *to)
    assert "Nothing was changed." in (await Cli().call(*line, "--dry-run")).output
    said = (await Cli().call(*line)).output
    assert f"shard {shards - 1} of {shards} has" in said, said
    assert f"shard 0 of {shards} already exists" in (await Cli().call(*line)).output
    agent.shards = shards
    await ring.start(name)


async def test_a_ring_is_split_twice_under_writes() -> None:
    ports = {name: free_port(count=4) for name in ("eu", "us")}
    timeout = aiohttp.ClientTimeout(total=60)
    async with (
        aiohttp.ClientSession(timeout=timeout) as session,
        LocalRing(("eu", "us"), settings=SETTINGS, ports=ports) as ring,
    ):
        url = f"{ring['eu'].url}/v1/boards/cup"
        definition = {"rule": "sum", "ties": "member", "windows": DAYS, "key_retention": "1d"}
        async with session.put(url, json=definition) as response:
            assert response.status == 200
        await all_met(session, ring)
        at_ms = time.time_ns() // 1_000_000  # one day for all entries, even across midnight
        writers = [Writer(session, ring[name].url, at_ms) for name in ("eu", "us")]
        async with asyncio.TaskGroup() as tasks:
            for writer in writers:
                tasks.create_task(writer.run())
            for shards in (2, 4):
                for name in ("eu", "us"):
                    await split(ring, name, shards)
            for writer in writers:
                writer.over = True
        assert all(writer.refused for writer in writers), "each was stopped for a while"
        want = writers[0].want + writers[1].want
        order = sorted(want.items(), key=lambda each: (each[1], each[0]), reverse=True)
        for name in ("eu", "us"):

            async def shown(name: str = name) -> bool:
                for window in ("all", f"day:{rfc3339(at_ms)[:10]}"):
                    where = f"{ring[name].urls[3]}/v1/boards/cup/entries?window={window}"
                    async with session.get(where) as response:
                        page = await response.json()
                    if response.status != 200 or order != [
                        (line["member"], line["score"]) for line in page["entries"]
                    ]:
                        return False
                return True

            await eventually(shown)
            found = await audited(session, ring[name].url)
            assert (found["found"], found["error"]) == (0, ""), found
        assert (ring["eu"].data_dir / DATABASE).exists(), "the file from before is kept"


async def test_no_scores_are_hidden_by_another_number_of_shards(
    session: aiohttp.ClientSession,
) -> None:
    ports = {"eu": free_port(count=2)}
    async with LocalRing(("eu",), settings=SETTINGS, ports=ports) as ring:
        agent, counter = ring["eu"], f"{ring['eu'].url}/v1/counters/x"

        def set_shards(shards: int) -> None:
            ring.change("eu", "ring", "shards", shards)
            ring.change("eu", "ring", "machines", [agent.url] if shards > 1 else [])
            agent.shards = shards

        async def add(by: int) -> int:
            async with session.post(counter, json={"by": by}) as response:
                return int((await response.json())["value"])

        def files() -> dict[Path, bytes | bool]:
            return {
                file: file.is_file() and file.read_bytes() for file in agent.data_dir.rglob("*")
            }

        assert await add(1) == 1
        await ring.stop("eu")
        before = files()
        set_shards(2)
        assert "run 'tallyring ring split'" in await refused_start(ring, "eu")
        assert files() == before
        line = ("ring", "split", "--config", str(agent.config))
        set_shards(4)  # too many at once
        assert "twice the current number" in (await Cli().call(*line)).output
        set_shards(2)
        assert (await Cli().call(*line)).exit_code == 0
        set_shards(1)  # nothing has used the shards yet
        await ring.start("eu")
        assert await add(10) == 11
        await ring.stop("eu")
        set_shards(2)
        again = await Cli().call(*line)
        assert (again.exit_code, "lacks writes" in again.output) == (1, True), again.output
        for shard in range(2):
            shutil.rmtree(agent.data_dir / f"shard-{shard}-of-2")
        assert (await Cli().call(*line)).exit_code == 0
        await ring.start("eu")
        assert await add(100) == 111
        await ring.stop("eu")
        set_shards(1)
        assert "cannot be reduced" in await refused_start(ring, "eu")


@pytest.mark.parametrize("damaged", [1, 2])
def test_a_damaged_file_leaves_the_other_shards_to_start(tmp_path: Path, damaged: int) -> None:
    document = {
        "agent": {"region": "eu", "listen": "127.0.0.1:7401", "data_dir": str(tmp_path)},
        "ring": {"name": "r", "secret_file": "secret", "shards": 2},
    }
    config = parse(document, tmp_path, {})
    folders = [tmp_path, *(config_of(config, shard).agent.data_dir for shard in range(2))]
    for folder in folders:
        folder.mkdir(exist_ok=True)
        SqliteStore(folder / DATABASE, Identity("r", "eu", "eu", 5, 50)).close()
    (folders[damaged - 1] / DATABASE).write_bytes(bytes(4096))
    check_shards(config)


async def test_corrections_and_imports_survive_a_split():
    async with (
        aiohttp.ClientSession() as session,
        LocalRing(("a",), settings=SETTINGS, ports={"a": free_port(count=2)}) as ring,
    ):
        regions, members = Regions(ring, session), MEMBERS[:8]
        fields = {"sum": "add", "best": "score", "latest": "score"}
        for rule, field in fields.items():
            await regions.define(rule, rule=rule, decimals=1)
            url, rows = f"/v1/boards/{rule}", [{"member": m, "score": 4.5} for m in members]
            await regions.send("a", "POST", f"{url}/import/scores", {"entries": rows})
            for member in members[:6]:
                await regions.write("a", rule, member=member, **{field: 90})
                await regions.send("a", "DELETE", f"{url}/entries/{member}")
            for member in members[:2]:
                body = {"score": 7, "reason": "refund"}
                await regions.send("a", "PUT", f"{url}/entries/{member}", body)
        await split(ring, "a", 2)
        for rule, field in fields.items():
            for member in members[2:4]:
                await regions.write("a", rule, member=member, **{field: 0})

            async def scores(rule=rule):
                _, page = await regions.ask("a", "GET", f"/v1/boards/{rule}/entries")
                return {row["member"]: row["score"] for row in page.get("entries", ())}

            expected = {"m0": 7, "m1": 7, "m2": 0, "m3": 0, "m6": 4.5, "m7": 4.5}
            await eventually(scores, equals=expected)
        audit = await audited(session, ring["a"].url)
        assert (audit["found"], audit["error"]) == (0, "")
