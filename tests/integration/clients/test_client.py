"""The Python client against a real agent: each method, what is handed back, no `async`."""

from __future__ import annotations

import asyncio
import signal
import sys
import time
from asyncio.subprocess import PIPE
from collections.abc import AsyncIterator
from contextlib import closing
from pathlib import Path

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer
from tallyring import (
    AsyncClient,
    Client,
    Entry,
    GrowOnly,
    KeyExpired,
    Malformed,
    MemberErased,
    NoKeys,
    NotRanked,
    RateLimited,
    TallyringError,
    TooStale,
    Unreachable,
    Written,
)
from tallyring._outbox.delivery import BATCH
from tallyring._outbox.outbox import Outbox

from cluster.local_ring.agent import free_port
from tests.integration.fixtures.api_rig import Api
from tests.unit.test_client_parts import refuse
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
HOURS_MS = 3_600_000

WATCHES = """
import signal, sys
signal.signal(signal.SIGINT, signal.default_int_handler)  # a shell's background jobs ignore it
from tallyring import Client
with Client(sys.argv[1]) as game:
    for top in game.live("watched"):
        print("top", flush=True)
"""


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def game(api: Api) -> AsyncIterator[AsyncClient]:
    async with AsyncClient(api.url) as client:
        yield client


async def test_a_key_counts_once_and_a_read_waits_for_the_write(game: AsyncClient) -> None:
    board = await game.define("cups", rule="sum", windows=["all", {"name": "day"}])
    assert board.changed
    assert [window["name"] for window in board.definition["windows"]] == ["all", "day"]  # type: ignore[index]
    assert not (await game.define("cups", rule="sum", windows=["all", "day"])).changed
    await game.add("cups", "ann", 30)
    entry = Entry("cups", "bob", add=20)
    first, again = await game.write(entry), await game.write(entry)
    assert (first.duplicate, again.duplicate) == (False, True)
    assert again.counted_at is not None
    assert first.score["all"] == again.score["all"] == 20
    rank = await game.rank("cups", "bob", window="day", around=1, after=again)
    assert (rank.rank, rank.score, rank.total) == (2, 20, 2)
    assert [near.member for near in rank.neighbors] == ["ann"]
    with pytest.raises(NotRanked) as refused:
        await game.rank("cups", "zoe")
    assert refused.value.document["total"] == 2


async def test_pages_go_through_a_whole_board(game: AsyncClient) -> None:
    await game.define("laps", rule="best", order="low")
    await asyncio.gather(*(game.score("laps", f"m{n}", 60 + n, data={"n": n}) for n in range(5)))
    await game.score("laps", "m0", 99)
    last = await game.score("laps", "m0", 60)
    assert last.superseded
    await game.top("laps", after=last)
    pages = [page async for page in game.pages("laps", limit=2)]
    shown = [(entry.member, entry.score, entry.data) for page in pages for entry in page]
    assert shown == [(f"m{n}", 60 + n, {"n": n}) for n in range(5)]
    assert [page.offset for page in pages] == [0, 2, 4]
    clan = await game.among("laps", ["m4", "m1", "who"])
    assert ([entry.member for entry in clan], clan.missing) == (["m1", "m4"], ["who"])


async def test_likes_count_once_for_each_actor(game: AsyncClient) -> None:
    await game.define("likes", rule="distinct", members="players")
    for actor in ("a/b", "ü", "a/b"):
        await game.like("likes", "clip/7", actor)
    last = await game.unlike("likes", "clip/7", "ü")
    assert last.score["all"] == 1
    assert [actor async for actor in game.likes("likes", "clip/7")] == ["a/b"]
    assert await game.is_liked("likes", "clip/7", "a/b", after=last)
    assert not await game.is_liked("likes", "clip/7", "ü")


async def test_a_trend_board_gets_no_key(game: AsyncClient) -> None:
    await game.define("hot", rule="trend", members="players")
    assert (await game.add("hot", "clip", 3)).score["all"] == 3
    await game.send_later(Entry("hot", "clip", add=2))
    game.tally.add("hot", "clip")
    await game.flush()
    assert (await game.add("hot", "clip")).score["all"] == 7
    with pytest.raises(Malformed, match="add"):
        await game.write(Entry("hot", "clip"))


async def test_an_entry_whose_key_cannot_be_left_out_is_refused_once() -> None:
    posted: list[str] = []
    refused = {"code": "no_keys", "definite": True}

    async def answer(request: web.Request) -> web.Response:
        posted.append(request.path)
        if request.path == "/v1/entries":
            return web.json_response({"entries": [None], "refused": [{"index": 0, **refused}]})
        return web.json_response(refused, status=400)

    app, back = web.Application(), list[TallyringError]()
    app.router.add_post("/{path:.*}", answer)
    async with TestServer(app) as server:
        url = str(server.make_url(""))
        async with AsyncClient(url, on_refused=lambda _, error: back.append(error)) as game:
            with pytest.raises(NoKeys):
                await game.write(Entry("hot", "clip"))
            await game.send_later(Entry("hot", "clip"))
            await game.flush(10)
    assert len(back) == 1
    assert posted == ["/v1/boards/hot/entries", "/v1/entries"]


async def test_a_board_that_turns_into_a_trend_gets_no_key_any_more(api: Api) -> None:
    back: list[TallyringError] = []
    async with AsyncClient(api.url, on_refused=lambda _, error: back.append(error)) as game:
        trend = {"rule": "trend", "members": "players", "windows": [{"name": "all"}]}
        for board in ("turns", "turned"):
            await game.define(board, rule="sum")
            await game.add(board, "clip")
            await game.request("POST", f"/v1/boards/{board}/reset", trend)
        assert (await game.add("turns", "clip", 5)).score["all"] == 5
        game.tally.add("turned", "clip", 3)
        await game.flush()
        assert (await game.add("turned", "clip")).score["all"] == 4
    assert back == []


async def test_a_like_waits_only_for_its_own_actor_in_any_worker(api, tmp_path, monkeypatch):
    # `slow_sender` does not renew its lock.
    monkeypatch.setattr("tallyring._outbox.file_lock.FROZEN_S", 3600)
    file = tmp_path / "outbox"
    async with AsyncClient(api.url, outbox=file) as one, AsyncClient(api.url, outbox=file) as two:
        await one.define("orderly", rule="distinct", members="players")
        with closing(Outbox(file)) as slow_sender:
            await eventually(slow_sender.claim)
            await one.send_later(Entry("orderly", "clip", actor="ann"))
            assert (await two.unlike("orderly", "clip", "ann")).queued
            assert (await two.like("orderly", "clip", "bob")).position
            assert (await two.like("orderly", "other", "ann")).position
        await two.flush()
        last = await two.like("orderly", "clip", "cy")
        assert last.score["all"] == 2
        assert not await two.is_liked("orderly", "clip", "ann", after=last)


async def test_one_members_rate_limit_delays_nobody_else(api, tmp_path):
    file = tmp_path / "outbox"
    async with AsyncClient(api.url, outbox=file, timeout_s=3) as game:
        await game.create("flooded", rule="sum", rate={"per_member": 1, "per_s": 3600})
        await game.create("hearts", rule="distinct", members="players")
        assert [(await game.add("flooded", "eve")).queued for _ in range(2)] == [False, True]
        for actor in range(20):
            liked = await game.like("hearts", "clip", actor)
            assert (await game.unlike("hearts", "clip", actor, after=liked)).score["all"] == 0
        await game.send_later(Entry("counters", "not flooded", add=1))
        await eventually(lambda: game.counter("not flooded"))
        async with AsyncClient(
            api.url, outbox=file, retry_rate_limited=False, timeout_s=3
        ) as strict:
            with pytest.raises(RateLimited):
                await strict.add("flooded", "eve")
    with closing(Outbox(file)) as outbox:
        assert len(outbox) == 1


async def test_create_keeps_what_define_cannot_remove(game):
    example = {"rule": "sum", "windows": ["day"]}
    assert (await game.create("prizes", **example)).created
    day = {"name": "day", "keep": "30d"}
    changed = await game.update("prizes", review="manual", windows=[day, "week"])
    again = await game.create("prizes", **example)
    assert (again.created, again.changed, again.definition) == (False, False, changed.definition)
    assert not changed.removed
    with pytest.raises(TallyringError, match="board_conflict"):
        await game.define("prizes", **example)
    await game.update("prizes", review=None)
    assert sorted((await game.define("prizes", **example)).removed) == [
        "windows.day.keep",
        "windows.week",
    ]
    assert not (await game.define("prizes", **example, grow_only=True)).removed
    await game.request("DELETE", "/v1/boards/prizes")
    assert (await game.create("prizes", rule="best")).generation == 1
    racing = [game.create("raced", rule="sum", ties=ties) for ties in ("first", "last", "member")]
    assert sum(board.created for board in await asyncio.gather(*racing)) == 1


async def test_a_live_stream_ends_with_its_client(api):
    async with AsyncClient(api.url) as game:
        pages = game.live("counters")
        await anext(pages)
    with pytest.raises(TallyringError, match="closed"):
        async for _ in pages:
            pass


async def test_closing_a_client_wakes_the_reader_of_its_stream(api, monkeypatch):
    monkeypatch.setattr("tallyring._http.transport.SILENCE_S", 3600)
    async with AsyncClient(api.url) as game:
        pages = game.live("counters")
        await anext(pages)
        reading = asyncio.ensure_future(anext(pages))
        await asyncio.sleep(0.05)
    with pytest.raises(TallyringError, match="closed"):
        await asyncio.wait_for(reading, 30)


async def test_async_on_refused_runs_on_the_applications_loop(api):
    loops = []

    async def on_refused(*_):
        loops.append(asyncio.get_running_loop())

    async with AsyncClient(api.url, on_refused=on_refused) as game:
        await game.send_later(Entry("counters", "refused", score=1))
    assert loops == [asyncio.get_running_loop()]


async def test_a_full_disk_has_no_entry_sent_twice(api: Api, tmp_path: Path) -> None:
    refuse(tmp_path / "outbox", "DELETE")
    async with AsyncClient(api.url, outbox=tmp_path / "outbox") as game:
        await game.define("full", rule="trend", members="players")
        await game.send_later(*[Entry("full", "clip", add=1)] * (BATCH + 1))
        await game.flush(30)
        await game.send_later(Entry("full", "clip", add=1))
        await game.flush(30)
        assert (await game.add("full", "clip")).score["all"] == BATCH + 3
        await game.define("fans", rule="distinct", members="players")
        assert not (await game.like("fans", "clip", "ann")).queued, "nothing waits"


async def test_a_flush_does_not_wait_for_what_comes_later(game: AsyncClient) -> None:
    async def play() -> None:
        while True:
            await game.send_later(Entry("counters", "steady", add=1))

    async with asyncio.TaskGroup() as group:
        playing = group.create_task(play())
        await game.flush(30)
        playing.cancel()


async def test_tallies_are_sent_by_themselves_as_one_entry(game: AsyncClient) -> None:
    for _ in range(500):
        game.tally.count("hits", 2)

    async def is_counted() -> bool:
        return await game.counter("hits") == 1000

    await eventually(is_counted)
    explained = await game.request("GET", "/v1/explain/counters/hits")
    assert len(explained["keys"]) <= 2


async def test_the_top_is_told_as_it_changes(game: AsyncClient) -> None:
    await game.define("live", rule="sum")
    written = await game.add("live", "ann", 5)
    shown = []
    async for top in game.live("live", limit=1, after=written):
        shown.append([(entry.member, entry.score) for entry in top])
        if shown[-1] == [("bob", 7)]:
            break
        await game.add("live", "bob", 7, key="once", at=1_000 * int(time.time()))
    assert shown[0] == [("ann", 5)]
    with pytest.raises(TallyringError, match="unknown_board"):
        await anext(game.live("nowhere"))


async def test_what_is_refused_for_good_is_handed_back_and_the_rest_counts(api: Api) -> None:
    back: list[tuple[str, TallyringError]] = []
    fails_once = [True]

    def on_refused(entry: Entry, error: TallyringError) -> None:
        if fails_once.pop() if fails_once else False:
            raise ValueError("the caller is not ready")
        back.append((entry.member, error))

    async with AsyncClient(api.url, on_refused=on_refused) as game:
        await game.define("back", rule="sum", grow_only=True, key_retention="1h")
        await game.define("slow", rule="sum", rate={"per_member": 1, "per_s": 1})
        await game.request("DELETE", "/v1/members/gone")
        old = int(time.time() * 1000) - 2 * HOURS_MS
        await game.send_later(
            Entry("back", "ann", add=1),
            Entry("back", "late", add=1, at=old, key="order-77"),
            Entry("back", "minus", add=-1),
            Entry("back", "gone", add=1),
            Entry("back", "text", add="1"),  # type: ignore[arg-type]
            Entry("back", "\ud800", add=1),
            Entry("", "nowhere", add=1, at=old),
            Entry("\ud800", "nothing", add=1),
            Entry("slow", "eve", add=1),
            Entry("slow", "eve", add=1),
            Entry("back", "bob", add=1),
        )
        await game.flush()
        last = await game.add("back", "ann")
        shown = {entry.member: entry.score for entry in await game.top("back", after=last)}
        assert shown == {"ann": 2, "bob": 1}
        assert (await game.add("slow", "eve")).score["all"] == 3, "over the rate, and counted"
    errors = dict(back)
    assert len(back) == len(errors) == 7
    assert isinstance(errors["late"], KeyExpired)
    assert isinstance(errors["minus"], GrowOnly)
    assert isinstance(errors["gone"], MemberErased)
    assert {"text", "\ud800", "nowhere", "nothing"} < set(errors)


async def test_a_write_that_failed_can_be_sent_again(game: AsyncClient) -> None:
    await game.define("again", rule="sum")
    async with AsyncClient(f"http://127.0.0.1:{free_port()}", timeout_s=0.2) as away:
        with pytest.raises(Unreachable) as failed:
            await away.add("again", "ann", 3)
        await away.send_later(Entry("again", "bob", add=1))
    (entry,) = failed.value.entries
    assert (await game.write(entry)).score["all"] == 3


async def test_what_waits_in_memory_alone_is_handed_back_at_the_end() -> None:
    back: list[str] = []

    async def on_refused(entry: Entry, error: TallyringError) -> None:
        assert isinstance(error, Unreachable)
        back.append(entry.member)
        await away.send_later(entry)  # raises: it is closed

    url = f"http://127.0.0.1:{free_port()}"
    async with AsyncClient(url, timeout_s=0.2, on_refused=on_refused) as away:
        await away.send_later(Entry("b", "ann", add=1))
        away.tally.count("hits")
    assert sorted(back) == ["ann", "hits"]
    with pytest.raises(TallyringError, match="closed"):
        await away.send_later(Entry("b", "ann", add=1))


async def test_a_read_after_a_write_that_waits_says_what_is_wrong(game: AsyncClient) -> None:
    await game.define("waits", rule="sum")
    queued = Written(member="ann", queued=True)
    with pytest.raises(TooStale):  # the write may give it a rank
        await game.rank("waits", "ann", after=queued)
    with pytest.raises(Malformed):
        await game.top("waits", limit=-1, after=queued)


async def test_a_region_that_answers_with_a_page_is_left(api: Api) -> None:
    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        await reader.readuntil(b"\r\n\r\n")
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 4\r\nConnection: close\r\n\r\n<p/>")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as proxy:
        url = f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        async with AsyncClient([url, api.url], timeout_s=2.0) as game:
            assert await game.counter("never") == 0


async def test_an_answer_that_is_none_does_not_end_the_client() -> None:
    asked: list[bytes] = []

    async def answer(reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        asked.append(await reader.readuntil(b"\r\n\r\n"))
        writer.write(b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\nConnection: close\r\n\r\n{}")
        writer.close()

    async with await asyncio.start_server(answer, "127.0.0.1", 0) as proxy:
        url = f"http://127.0.0.1:{proxy.sockets[0].getsockname()[1]}"
        async with AsyncClient(url, timeout_s=0.2) as game:
            await game.send_later(Entry("b", "ann", score=1))
            await eventually(lambda: len(asked) == 2)
            assert await game.request("GET", "/v1/ring") == {}


async def test_ctrl_c_ends_a_live_top(api: Api) -> None:
    async with AsyncClient(api.url) as game:
        await game.define("watched", rule="sum")
    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", WATCHES, api.url, stdout=PIPE, stderr=PIPE
    )
    assert process.stdout is not None
    assert await process.stdout.readline() == b"top\n"
    process.send_signal(signal.SIGINT)
    _, said = await process.communicate()
    assert said.endswith(b"\nKeyboardInterrupt\n")
    assert b"RuntimeError" not in said


async def test_the_blocking_client_does_the_same(api: Api) -> None:
    def play() -> None:
        with Client(api.url) as game:
            game.define("blocking", rule="sum")
            written = game.add("blocking", "ann", 3)
            assert game.rank("blocking", "ann", after=written).score == 3
            game.tally.count("sync visits", 5)
            game.send_later(Entry("blocking", "ann", add=4))
            game.flush()
            assert game.counter("sync visits") == 5
            for page in game.live("blocking"):
                if page.entries[0].score == 7:
                    break
            assert [entry.score for page in game.pages("blocking") for entry in page] == [7]
            with pytest.raises(NotRanked):
                game.rank("blocking", "zoe")

    await asyncio.to_thread(play)


async def test_a_rate_is_waited_for(game: AsyncClient) -> None:
    await game.define("rated", rule="sum", rate={"per_member": 1, "per_s": 1})
    await game.add("rated", "ann")
    second = await game.add("rated", "ann")
    assert (await game.rank("rated", "ann", after=second)).score == 2
    await game.define("strict", rule="sum", rate={"per_member": 1, "per_s": 60})
    await game.add("strict", "ann")
    with pytest.raises(RateLimited):  # there is no time for the wait that it asks for
        await game.add("strict", "ann")
