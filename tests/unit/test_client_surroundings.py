"""The Python client behind proxies, and with files that are not its outbox."""

import pickle
import sqlite3
from contextlib import asynccontextmanager, closing

import pytest
from aiohttp import web
from aiohttp.test_utils import RawTestServer
from tallyring import AsyncClient, Entry, Refused, TallyringError
from tallyring._outbox.outbox import Outbox
from tallyring.redis.url import RedisUrl

from tests.waiting import eventually


@asynccontextmanager
async def serving(respond):
    """Yield the URL of a server that responds with `respond(request_json)`."""

    async def handle(request):
        return respond(await request.json())

    async with RawTestServer(handle) as server:
        yield str(server.make_url(""))


def accept(body):
    entries = [{"member": entry["member"]} for entry in body.get("entries", [body])]
    return web.json_response({"entries": entries, "position": "1.1"})


@pytest.mark.parametrize("status", [301, 404, 405, 408, 429])
@pytest.mark.parametrize("text", ["<html>", '{"code": 5}', '{"code": "not_found"}'])
async def test_a_proxy_error_fails_over(status, text):
    async with (
        serving(lambda _: web.Response(status=status, text=text)) as proxy,
        serving(accept) as agent,
        AsyncClient([proxy, agent]) as client,
    ):
        assert (await client.add("b", "ann")).region == agent


async def test_credentials_that_a_proxy_rejects_are_reported():
    async with (
        serving(lambda _: web.Response(status=401)) as proxy,
        serving(accept) as agent,
        AsyncClient([proxy, agent]) as client,
    ):
        with pytest.raises(Refused) as error:
            await client.add("b", "ann")
    assert error.value.status == 401


async def test_a_batch_is_split_until_the_proxy_accepts_it():
    stored, rejected = [], []

    def limited(body):
        members = [entry["member"] for entry in body["entries"]]
        if len(members) > 2 or "X" in members:
            return web.Response(status=413)
        stored.extend(members)
        return accept(body)

    async with (
        serving(limited) as url,
        AsyncClient(url, on_refused=lambda entry, _: rejected.append(entry.member)) as client,
    ):
        await client.send_later(*(Entry("b", member, add=1) for member in "abcXdefg"))
        await client.flush()
    assert (stored, rejected) == (list("abcdefg"), ["X"])


@pytest.mark.parametrize(
    "content",
    [
        b'\n[[1,{"board":"b","member":"ann","add":1}]]\n',
        b"x",
        "CREATE TABLE players (name)",
        "CREATE TABLE entries (id, score)",
    ],
)
def test_a_file_that_is_not_an_outbox_is_left_unchanged(tmp_path, content):
    path = tmp_path / "file"
    if isinstance(content, bytes):
        path.write_bytes(content)
    else:
        with closing(sqlite3.connect(path)) as database:
            database.execute(content)
    before = path.read_bytes()
    with pytest.raises(TallyringError, match="not an outbox"):
        Outbox(path)
    assert path.read_bytes() == before
    assert list(tmp_path.iterdir()) == [path]


async def test_an_outbox_is_a_client_error_until_its_folder_exists(tmp_path):
    received = []
    async with (
        serving(lambda body: received.extend(body["entries"]) or accept(body)) as url,
        AsyncClient(url, outbox=tmp_path / "missing" / "outbox") as client,
    ):
        with pytest.raises(TallyringError, match="missing"):
            client.start()
        client.tally.count("visits", 3)
        with pytest.raises(TallyringError, match="missing"):
            await client.flush()
        (tmp_path / "missing").mkdir()
        await client.flush()
    assert [(entry["member"], entry["add"]) for entry in received] == [("visits", 3)]


async def test_another_outbox_is_reported_once_its_worker_exits(tmp_path, caplog, monkeypatch):
    monkeypatch.setattr("tallyring._outbox.delivery.SCAN_S", 0)
    other = Outbox(tmp_path / "outbox.1")
    other.put([Entry("b", "ann", add=1)])
    async with AsyncClient("http://127.0.0.1:1", outbox=tmp_path / "outbox") as client:
        await client.flush()
        assert not caplog.records
        other.close()
        await eventually(lambda: "outbox.1 has 1 " in caplog.text)


def test_a_key_without_a_time_stays_valid():
    assert Entry("b", "ann", add=1, key="match-7").document().keys() >= {"key", "at"}


async def test_no_result_error_or_log_has_the_password_of_a_url(caplog):
    async def respond(request):
        assert request.headers["Authorization"].startswith("Basic ")
        if "/missing/" in request.path:
            return web.Response(status=401)
        counter = {"name": "c", "value": 1, "previous": 0, "changed": True}
        live = {"url": "/live", "expires_at": "2030-01-01T00:00:00Z"}
        entries = {"entries": [{"member": "ann"}], "position": "1.1"}
        return web.json_response(counter | live | entries)

    caplog.set_level("DEBUG", "tallyring")
    async with RawTestServer(respond) as server:
        url = server.make_url("")
        async with AsyncClient(str(url.with_user("ann").with_password("hunter2"))) as client:
            results = [
                await client.add("b", "ann"),
                await client.live_url("b"),
                await client.set_counter("c", 1),
            ]
            assert [each.region for each in results] == [str(url)] * len(results)
            with pytest.raises(Refused) as error:
                await client.add("missing", "ann")
            shown = [f"{each} {each!r} {pickle.dumps(each)}" for each in (*results, error.value)]
            assert "hunter2" not in f"{shown} {client!r} {caplog.text}"
    assert "hunter2" not in repr(RedisUrl.parse("redis://:hunter2@127.0.0.1"))
