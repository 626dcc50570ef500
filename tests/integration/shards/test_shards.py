"""A region with four shards: any process takes any request, and one that dies is back soon."""

from __future__ import annotations

import asyncio
import os
import signal
import sys
import time
from collections.abc import AsyncIterator
from functools import partial
from hashlib import sha256
from pathlib import Path
from typing import Any

import aiohttp
import msgspec
import pytest
import pytest_asyncio
from redis.asyncio import Redis
from tallyring.errors import Unavailable, refusal

from agent.config import load
from agent.gossip.ring_secret import shard_token
from agent.region.shard_wire import PATH, SHARD
from cluster.local_ring.agent import AgentProcess, LocalAgent
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask, members, process_at
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
SHARDS = 4


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def region() -> AsyncIterator[LocalAgent]:
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": SHARDS}}
    async with LocalRing(["eu"], settings=settings) as ring:
        yield ring["eu"]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def session() -> AsyncIterator[aiohttp.ClientSession]:
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=15)) as opened:
        yield opened


async def define(session: aiohttp.ClientSession, region: LocalAgent, board: str) -> None:
    url = f"{region.urls[-1]}/v1/boards/{board}"
    status, said = await ask(session, "PUT", url, {"rule": "sum", "ties": "member"})
    assert status == 200, said


async def test_any_process_takes_any_request(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "cup")
    want, position = dict[str, int](), ""
    for at, url in enumerate(region.urls):
        names = [name for shard in range(SHARDS) for name in members(shard, 5, SHARDS)]
        entries: list[dict[str, Any]]
        entries = [{"member": name, "add": at * 10 + n + 1} for n, name in enumerate(names)]
        status, said = await ask(
            session, "POST", f"{url}/v1/boards/cup/entries", {"entries": entries}
        )
        assert status == 200, said
        for entry, answer in zip(entries, said["entries"], strict=True):
            want[entry["member"]] = want.get(entry["member"], 0) + entry["add"]
            assert answer == {"member": entry["member"], "score": {"all": want[entry["member"]]}}
        position = said["position"]
    order = sorted(want.items(), key=lambda each: (each[1], each[0]), reverse=True)
    for url in region.urls:
        status, page = await ask(session, "GET", f"{url}/v1/boards/cup/entries?after={position}")
        assert [(each["member"], each["score"]) for each in page["entries"]] == order
        assert [each["rank"] for each in page["entries"]] == list(range(1, len(order) + 1))
        status, ring = await ask(session, "GET", f"{url}/v1/ring")
        assert (ring["shards"], ring["alarms"]) == (region.urls, [])


async def test_a_refused_entry_is_named_by_its_place_in_the_request(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "named")
    url = f"{region.url}/v1/boards/named/entries"
    (one,), (other,) = members(0, 1, SHARDS), members(1, 1, SHARDS)  # each shard gets one entry
    bad = [{"member": one, "add": 2**60}, {"member": other, "add": 2**60}]
    _, said = await ask(session, "POST", url, {"entries": bad})
    assert [each["index"] for each in said["errors"]] == [0, 1]
    mixed = [{"member": one, "add": 1}, {"member": other, "add": 1.5}]
    status, said = await ask(session, "POST", url, {"entries": mixed})
    ((index, detail),) = [(each["index"], each["detail"]) for each in said["refused"]]
    assert (status, index, "another entry" in detail) == (200, 1, False)


async def test_a_good_entry_beside_a_refused_one_is_to_be_sent_again(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "beside")
    (erased, good), (other,) = members(1, 2, SHARDS, "erased-"), members(2, 1, SHARDS)
    assert (await ask(session, "DELETE", f"{region.url}/v1/members/{erased}"))[0] == 200
    entries = [{"member": name, "add": 1} for name in (good, erased, other)]
    url = f"{region.url}/v1/boards/beside/entries"
    status, said = await ask(session, "POST", url, {"entries": entries})
    codes = [(each["index"], each["code"]) for each in said["refused"]]
    assert (status, codes) == (200, [(0, "not_counted"), (1, "member_erased")])
    assert isinstance(refusal(said["refused"][0]), Unavailable), "the client sends it again"


async def test_an_entry_is_the_same_in_whichever_shard(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    board = f"{region.url}/v1/boards/same"
    assert (await ask(session, "PUT", board, {"rule": "best"}))[0] == 200
    url = f"{board}/entries"
    data: dict[str, Any] = {}
    for shard in range(SHARDS):
        data |= dict(zip(members(shard, 2, SHARDS), ({"car": "red"}, 55), strict=True))
    entries = [{"member": name, "score": 1, "data": each} for name, each in data.items()]
    body, media = msgspec.msgpack.encode({"entries": entries}), "application/msgpack"
    async with session.post(url, data=body, headers={"Content-Type": media}) as response:
        assert response.status == 200, await response.text()
        said = msgspec.msgpack.decode(await response.read())
    _, page = await ask(session, "GET", f"{url}?after={said['position']}")
    assert {each["member"]: each["data"] for each in page["entries"]} == data
    for shard in range(SHARDS):
        (name,) = members(shard, 1, SHARDS)
        for number in (2**64, -(10**400)):
            for field in ("score", "at"):
                entry = {"member": name, "score": 1, field: number}
                status, said = await ask(session, "POST", url, entry)
                assert (status, said["code"]) == (422, "out_of_range"), said


async def test_a_batch_for_several_boards_is_counted_in_all_shards(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "one")
    await define(session, region, "two")
    url = f"{region.url}/v1/entries?partial=true"
    names = [name for shard in range(SHARDS) for name in members(shard, 1, SHARDS)]
    entries = [{"board": b, "member": name, "add": 1} for b in ("one", "two") for name in names]
    status, said = await ask(session, "POST", url, {"entries": entries})
    assert (status, said["refused"]) == (200, [])
    assert [each["member"] for each in said["entries"]] == names * 2
    entries = [{"board": "nowhere", "member": name, "add": 1} for name in ("a", "b")]
    status, said = await ask(session, "POST", url, {"entries": entries})
    assert (status, [each["index"] for each in said["refused"]]) == (200, [0, 1])


async def test_a_head_is_that_of_the_answer(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "head")
    (elsewhere,) = members(1, 1, SHARDS)
    for path in ("ring", "boards/head/windows", f"counters/{elsewhere}"):
        async with session.head(f"{region.url}/v1/{path}") as response:
            assert response.status == 200
            assert int(response.headers["Content-Length"]) > 2


async def test_who_waits_for_another_region_or_a_write_holds_up_nobody(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "wait")
    url = f"{region.url}/v1/boards/wait/entries"
    first, second = members(1, 2, SHARDS)
    async with asyncio.TaskGroup() as tasks:
        stored = ask(session, "POST", f"{url}?ack=replicated", {"member": first, "add": 1})
        waiting = tasks.create_task(stored)  # there is no other region

        async def counted() -> bool:
            return (await ask(session, "GET", f"{url}/{first}"))[0] == 200

        await eventually(counted)
        _, said = await ask(session, "POST", url, {"member": second, "add": 1})
        assert not waiting.done()
        waiting.cancel()
        inc, seq, lsn = said["position"].split("-")
        never = f"{inc}-{int(seq, 16) + 99:x}-{int(lsn, 16) + 99:x}"
        waiting = tasks.create_task(ask(session, "GET", f"{url}?after={never}"))
        await asyncio.sleep(0)
        status, page = await ask(session, "GET", f"{url}?after={said['position']}")
        assert (status, page["total"], waiting.done()) == (200, 2, False)
        waiting.cancel()


async def test_outliers_are_those_of_the_whole_board(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "odd")
    scores = {f"m{number}": 100 + number for number in range(101)} | {"cheat": 900, "other": 351}
    entries = [{"member": name, "add": score} for name, score in scores.items()]
    url = f"{region.url}/v1/boards/odd"
    _, said = await ask(session, "POST", f"{url}/entries", {"entries": entries})
    _, found = await ask(session, "GET", f"{url}/outliers?after={said['position']}")
    ordered = sorted(scores.values())
    quartiles = [ordered[-(-quarter * len(ordered) // 4) - 1] for quarter in (1, 2, 3)]
    rule = found["rule"]
    assert [rule["q1"], rule["median"], rule["q3"]] == quartiles
    fence = quartiles[2] + 3 * (quartiles[2] - quartiles[0])
    beyond = [name for name, score in scores.items() if score > fence]
    assert rule["fence"] == fence
    assert sorted(each["member"] for each in found["entries"]) == sorted(beyond)
    assert found["flagged"] == len(beyond) > 0


async def test_an_audit_of_all_shards_is_one(region: LocalAgent) -> None:
    for _ in range(5):  # the shards begin and end theirs at different times
        assert "no differences" in await Cli(region).says("audit")


async def test_a_process_that_is_killed_is_back_and_nothing_is_lost_or_doubled(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "kept")
    await define(session, region, "ranked")
    url = f"{region.url}/v1/boards/kept/entries"
    names = [name for shard in range(SHARDS) for name in members(shard, 3, SHARDS)]
    now_ms = time.time_ns() // 1_000_000
    entries = [{"member": name, "add": 1, "key": f"{name}-1", "at": now_ms} for name in names]
    _, said = await ask(session, "POST", url, {"entries": entries})
    await ask(session, "GET", f"{url}?after={said['position']}")
    victim = process_at(region.port + 2)
    os.kill(victim, signal.SIGSTOP)  # it neither answers nor refuses: then it dies
    try:
        status, page = await ask(session, "GET", f"{url}?limit=100")
        assert (status, page["total"]) == (200, len(names)), "its members as they were"
    finally:
        os.kill(victim, signal.SIGKILL)
    ranked = f"{region.url}/v1/boards/ranked/entries?rank=true"
    status, said = await ask(session, "POST", ranked, {"member": names[0], "add": 1})
    assert status == 200, f"it is counted, with a rank or without one: {said}"
    again = [{"member": name, "add": 1, "key": f"{name}-2", "at": now_ms} for name in names]
    status, said = await ask(session, "POST", url, {"entries": again})
    if status == 200 and "refused" in said:
        lost = [each["index"] for each in said["refused"]]
        assert {names[index] for index in lost} == set(members(2, 3, SHARDS))
        assert [said["entries"][index] for index in lost] == [None] * len(lost)

    async def counted() -> bool:
        status, said = await ask(session, "POST", url, {"entries": again})
        return status == 200 and "refused" not in said

    await eventually(counted)
    assert process_at(region.port + 2) != victim

    async def shown() -> bool:
        status, page = await ask(session, "GET", f"{url}?limit=100")
        return status == 200 and {
            e["member"]: e["score"] for e in page["entries"]
        } == dict.fromkeys(names, 2)

    await eventually(shown)


async def test_a_process_that_is_stopped_alone_is_back(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    """SIGTERM to one of them, by an operator say, is not the end of a shard."""
    stopped, port = process_at(region.port + 1), region.port + 1
    os.kill(stopped, signal.SIGTERM)

    async def is_back() -> bool:
        try:
            status, _ = await ask(session, "GET", f"http://127.0.0.1:{port}/readyz")
            return status == 200 and process_at(port) != stopped
        except (aiohttp.ClientConnectionError, AssertionError):  # it listens no more
            return False

    await eventually(is_back)


async def test_the_processes_of_a_region_end_with_the_one_that_started_them() -> None:
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing(["eu"], settings=settings) as ring:
        ports = [ring["eu"].port, ring["eu"].port + 1]
        ring.kill("eu")

        async def refused() -> bool:
            for port in ports:
                try:
                    _, writer = await asyncio.open_connection("127.0.0.1", port)
                except OSError:
                    continue
                writer.close()
                return False
            return True

        await eventually(refused)


async def test_a_request_for_another_shard_is_refused(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    """Another agent may listen where a shard is looked for: it must not count as that one."""
    secret, name = load(region.config).ring.secret_file.read_bytes().split()[0], "local~{}.4"
    asked = {}
    for shard, where in ((0, "eu"), (1, "eu"), (0, "us")):
        token = shard_token(secret, where, name.format(shard))
        headers = {"Authorization": f"{SHARD} {token}"}
        url, no_calls = f"{region.url}{PATH}size", msgspec.msgpack.encode([])
        async with session.post(url, data=no_calls, headers=headers) as response:
            asked[where, shard] = response.status
    assert asked == {("eu", 0): 200, ("eu", 1): 401, ("us", 0): 401}


async def test_a_second_start_ends_at_once_and_leaves_the_ranks_alone(region: LocalAgent) -> None:
    async with Redis.from_url(region.redis_url) as ranks:
        before = (await ranks.info("server"))["run_id"]
        command = [sys.executable, "-m", "agent", "--config", str(region.config)]
        second = await asyncio.create_subprocess_exec(*command, stderr=asyncio.subprocess.PIPE)
        async with asyncio.timeout(30):
            _, said = await second.communicate()
        assert (second.returncode, b"another agent is running on it" in said) == (2, True), said
        assert (await ranks.info("server"))["run_id"] == before


async def test_a_rank_far_down_may_be_an_estimate(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "long")
    url, total, said = f"{region.url}/v1/boards/long/entries", 14_000, dict[str, Any]()
    for first in range(0, total, 7_000):
        numbers = range(first, first + 7_000)
        entries = [{"member": f"m{number}", "add": number**2 + 1} for number in numbers]
        _, said = await ask(session, "POST", url, {"entries": entries})
    for rank in (11_000, 13_999, 1, 9_000):
        where = f"{url}/m{total - rank}?exact=false"
        _, exact = await ask(session, "GET", f"{where}&after={said['position']}")
        assert (exact["rank"], exact["exact"]) == (rank, True)
        about = dict[str, Any]()

        async def is_exact(where: str = where, about: dict[str, Any] = about) -> object:
            about.update((await ask(session, "GET", where))[1])
            return about["exact"]

        if rank > 10_000:
            await eventually(is_exact, equals=False)
            assert (await ask(session, "GET", f"{where}&max_lag_ms=5000"))[1].get("exact", True)
            for query in (f"after={said['position']}", "neighbors=1"):
                assert (await ask(session, "GET", f"{where}&{query}"))[1]["exact"]
            reads = [{"board": "long", "member": about["member"]}]
            _, batch = await ask(session, "POST", f"{region.url}/v1/ranks", {"reads": reads})
            assert batch["reads"][0]["exact"]
        else:
            assert await is_exact()
        assert abs(about["rank"] - rank) < 0.01 * rank
        assert about["total"] == total
        assert about["top_percent"] == pytest.approx(100 * about["rank"] / total, rel=1e-3)


async def test_a_live_top_shows_what_any_shard_counts(
    region: LocalAgent, session: aiohttp.ClientSession
) -> None:
    await define(session, region, "live")
    url = f"{region.url}/v1/boards/live/entries"
    async with session.get(f"{region.url}/v1/boards/live/live") as stream:
        assert stream.status == 200
        for shard in range(SHARDS):
            (name,) = members(shard, 1, SHARDS)
            status, said = await ask(session, "POST", url, {"member": name, "add": 1 + shard})
            assert status == 200, said
            async for line in stream.content:
                if line.startswith(b"data: ") and f'"{name}"'.encode() in line:
                    break


async def test_a_backup_has_all_shards(tmp_path: Path, session: aiohttp.ClientSession) -> None:
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing(["eu"], settings=settings) as ring:
        agent, file = ring["eu"], tmp_path / "eu.backup"
        await define(session, agent, "cup")
        names = [name for shard in range(SHARDS) for name in members(shard, 5, SHARDS)]
        entries = [{"member": name, "add": at + 1} for at, name in enumerate(names)]
        url = f"{agent.url}/v1/boards/cup/entries"
        _, said = await ask(session, "POST", url, {"entries": entries})
        _, before = await ask(session, "GET", f"{url}?after={said['position']}")
        line = (file, "--config", agent.config)
        await Cli().says("backup", *line)
        await ask(session, "POST", url, {"entries": entries})
        await ring.stop("eu")
        assert "moved aside" in await Cli().says("restore", *line, "--dry-run")
        assert (await Cli().says("restore", *line)).count("restored") == 2
        await ring.start("eu")

        async def restored() -> bool:
            status, page = await ask(session, "GET", url)
            return status == 200 and page["entries"] == before["entries"]

        await eventually(restored)


async def test_a_token_for_some_boards_is_for_these_in_every_shard(
    session: aiohttp.ClientSession, tmp_path: Path
) -> None:
    digests = {name: sha256(name.encode()).hexdigest() for name in ("*", "eu-*")}
    tokens = tmp_path / "tokens.toml"
    tokens.write_text(
        "".join(
            f'[[token]]\nname = "{name}"\nsha256 = "{digest}"\nscopes = ["admin"]\n'
            f'boards = "{name}"\n'
            for name, digest in digests.items()
        )
    )
    settings = SETTINGS | {
        "auth": {"tokens_file": str(tokens)},
        "ring": {**SETTINGS["ring"], "shards": 2},
    }
    async with LocalRing([], settings=settings) as ring:
        agent = await ring.add("eu", start=False)
        agent.process = AgentProcess(agent.config, agent.log)

        async def status(who: str, method: str, path: str, body: Any = None) -> int:
            headers, url = {"Authorization": f"Bearer {who}"}, f"{agent.urls[1]}/v1/{path}"
            try:
                async with session.request(method, url, json=body, headers=headers) as response:
                    return response.status
            except aiohttp.ClientConnectorError:
                return 0

        async def defined(board: str) -> bool:
            return await status("*", "PUT", f"boards/{board}", {"rule": "sum"}) == 200

        async def rebuilds() -> bool:
            return await status("*", "POST", "rebuild") == 200

        for board in ("cup", "eu-cup"):
            await eventually(partial(defined, board))
        await eventually(rebuilds)
        for body in ({}, {"boards": ["cup"]}, {"boards": ["eu-cup", "cup"]}):
            assert await status("eu-*", "POST", "rebuild", body) == 403, body
        assert await status("eu-*", "POST", "rebuild", {"boards": ["eu-cup"]}) == 200


async def test_any_shard_lists_bans_after_a_position_or_a_cursor(region, session):
    for member in ("zz-1", "zz-2"):
        _, ban = await ask(session, "PUT", f"{region.url}/v1/bans/{member}")
    url = f"http://127.0.0.1:{region.port + 2}/v1/bans"
    for query in ("cursor=zz-1", f"after={ban['position']}&cursor=zz-1"):
        _, page = await ask(session, "GET", f"{url}?{query}")
        assert [each["member"] for each in page["bans"]] == ["zz-2"]
