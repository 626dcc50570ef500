"""Every method converts IDs, and an invalid argument fails only its own call."""

import asyncio
import inspect
import re
import shutil
import sqlite3
from contextlib import closing, suppress
from decimal import Decimal
from math import nan
from uuid import UUID

import pytest
import pytest_asyncio
from aiohttp import web
from aiohttp.test_utils import TestServer
from tallyring import AsyncClient, Entry, Forbidden, Malformed, Tally, TallyringError
from tallyring._outbox.outbox import Outbox
from tallyring.redis import AsyncReader

from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.unit.client_types import FOLDER

pytestmark = pytest.mark.asyncio(loop_scope="module")

IDS = (0, 2**64, UUID(int=7))
# Parameters that are not IDs. Any other that can hold text must be in `id_arguments`.
TEXT = {"board", "window", "group", "grouping", "league", "compare", "after", "reason", "cursor"}
TEXT |= {"without", "expect", "reviewed_hash", "method", "path", "prefix", "start", "end", "rank"}
TEXT |= {"set_profile.name", "final_results.name", "merge_member.boards", "family"}


def id_arguments(value):
    row = {"member": value, "key": value, "groups": {"clan": value}, "score": 1, "at": 1}
    names = ("member", "actor", "counter", "name", "key", "group_of", "tier", "player", "into")
    return dict.fromkeys(names, value) | {
        "members": [value],
        "names": [value],
        "groups": {"clan": value},
        "import_scores.groups": {value: {"clan": value}},
        "scores": {value: 1},
        "tiers": {value: value},
        "set_profiles.profiles": {value: "Ann"},
        "results": [row],
        "reads": [{"board": "ids", "member": value, "members": [value], "group_of": value}],
        "entry": Entry("ids", actor=value, **row),
    }


def calls(kind, value):
    """Yield the name and arguments of each public method that takes an ID."""
    samples = id_arguments(value)
    for method, function in inspect.getmembers(kind, inspect.isfunction):
        if method.startswith("_"):
            continue
        ids, others = {}, {}
        for name, parameter in [*inspect.signature(function).parameters.items()][1:]:
            qualified = f"{method}.{name}"
            if not TEXT & {name, qualified}:
                if samples.keys() & {name, qualified}:
                    assert parameter.annotation not in ("str", "str | None"), qualified
                    ids[name] = samples.get(qualified, samples.get(name))
                    continue
                assert not re.search(r"\bstr\b|Id\b", parameter.annotation), f"classify {qualified}"
            is_required = parameter.default is parameter.empty
            if name == "at" or (is_required and parameter.kind != parameter.VAR_POSITIONAL):
                others[name] = "ids" if parameter.annotation == "str" else 1
        if ids:
            yield method, ids | others


async def call(target, method, arguments):
    result = getattr(target, method)(**arguments)
    if isinstance(result, AsyncClient):
        result = result.top("ids")
    return await (anext(result) if inspect.isasyncgen(result) else result)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def ring():
    async with LocalRing(["eu"]) as ring:
        yield ring


@pytest.mark.parametrize("value", IDS)
async def test_every_method_sends_an_id_as_its_text(value):
    requests = []

    async def record(request):
        body = re.sub(r'"key": "[\w-]{22}"', "random key", await request.text())
        requests.append((request.raw_path, request.headers.get("Tallyring-Player"), body))
        return web.json_response({"code": "forbidden", "definite": True}, status=403)

    app = web.Application()
    app.router.add_route("*", "/{path:.*}", record)
    async with TestServer(app) as server, AsyncClient(str(server.make_url(""))) as game:
        for pair in zip(calls(AsyncClient, value), calls(AsyncClient, str(value)), strict=True):
            for method, arguments in pair:
                with suppress(Forbidden):
                    await call(game, method, arguments)
            assert requests.pop() == requests.pop(), method
        for method, arguments in (*calls(AsyncClient, 1.5), *calls(AsyncClient, True)):
            with pytest.raises(Malformed, match="expected a string, an integer or a UUID"):
                await call(game, method, arguments)
        assert not requests


@pytest.mark.parametrize("value", IDS)
async def test_every_tally_method_merges_an_id_with_its_text(value):
    tally = Tally()
    for pair in zip(calls(Tally, value), calls(Tally, str(value)), strict=True):
        for method, arguments in pair:
            getattr(tally, method)(**arguments)
        for name in arguments:
            with pytest.raises(Malformed, match=f"^{name}: "):
                getattr(tally, method)(**arguments | {name: None})
        assert [entry.member for entry in tally.take()] == [str(value)]


async def test_every_direct_read_accepts_ids(ring):
    agent = ring["eu"]
    async with AsyncClient(agent.url, timeout_s=60) as game, AsyncReader(agent.redis_url) as reader:
        await game.define("ids", rule="sum")
        for value in IDS:
            await game.add("ids", value, 3)
            await game.count(value, 3)
        await settled(ring)
        for value in IDS:
            for method, arguments in calls(AsyncReader, value):
                result = await call(reader, method, arguments)
                assert result == 3 or f"member='{value}'" in repr(result), method


async def test_an_invalid_argument_fails_only_its_call(ring, tmp_path):
    async with AsyncClient(ring["eu"].url, outbox=tmp_path / "outbox", timeout_s=60) as game:
        game.tally.count("kept", 2)
        for amount in (None, nan, 1.5, "1", 2**53, Decimal("NaN"), Decimal("1e-7")):
            with pytest.raises(Malformed, match=r"^amount: "):
                game.tally.add("counters", "kept", amount)
        with pytest.raises(TypeError, match="amount: expected an integer"):
            game.tally.count("kept", Decimal("0.5"))
        valid = {"board": "counters", "member": "kept", "add": 1}
        invalid = {"board": None, "member": None, "actor": [], "add": nan, "data": {1}, "key": 0.5}
        for field, value in invalid.items():
            for method in (game.write, game.send_later):
                with pytest.raises(Malformed, match=f"^{field}: "):
                    await method(Entry(**valid), Entry(**valid | {field: value}))
        await game.flush(60)
        assert await game.counter("kept") == 2


async def test_a_stuck_outbox_recovers_and_reports_its_invalid_rows(ring, tmp_path):
    file, refused = tmp_path / "outbox", []
    rows = (  # as version 0.5.0 stored them
        '{"board": "counters", "add": 1, "at": %d, "key": "member"}',
        '{"member": "stuck", "add": 1, "at": %d, "key": "board"}',
        '{"board": "likes", "member": "stuck", "actor": [1], "at": %d, "key": "actor"}',
        '{"board": "counters", "member": "stuck", "add": NaN, "at": %d, "key": "add"}',
        '{"board": "counters", "member": "stuck", "add": 5, "at": %d, "key": "valid"}',
    )
    Outbox(file).close()
    with closing(sqlite3.connect(file)) as database, database:
        for row in rows:
            database.execute("INSERT INTO entries (entry) VALUES (?)", [row % Entry("", "").at])

    def on_refused(entry, error):
        refused.append((entry.key, error.detail.partition(":")[0]))
        if len(refused) == 1:
            raise RuntimeError("not ready")

    for _ in range(2):
        async with AsyncClient(ring["eu"].url, outbox=file, on_refused=on_refused) as game:
            await game.flush(30)
            assert await game.counter("stuck") == 5
    assert refused == [(field, field) for field in ("member", "board", "actor", "add", "member")]


@pytest.mark.skipif(not shutil.which("node"), reason="node is not installed")
async def test_typescript(ring, tmp_path):
    command = "node", FOLDER / "test/arguments.test.js", ring["eu"].url, tmp_path
    node = await asyncio.create_subprocess_exec(*command, stdout=asyncio.subprocess.PIPE)
    output, _ = await node.communicate()
    assert node.returncode == 0, output.decode()


async def test_kept_tally_rejects_increments_after_close(ring):
    async with AsyncClient(ring["eu"].url) as game:
        tally = game.tally
    with pytest.raises(TallyringError, match="closed"):
        tally.count("late")
