"""The Go, C# and Java clients of examples/ follow the guide's rules for callers.

Only tests with a generous timeout assert exact request sequences. With a short one, a busy machine
can make any attempt fail.
"""

import asyncio
import hashlib
import json
import os
import re
import ssl
import subprocess
from collections import Counter
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from functools import partial

import pytest
from aiohttp import web

from bench import process_faults
from cluster.local_ring.agent import free_port, has_loopback_addresses
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.tls_rig import one_port_ring, ranked
from tests.integration.generated.example_rig import (
    GENEROUS_S,
    SOURCES,
    build_example,
    scripted_regions,
)
from tests.integration.generated.toolchains import ENVIRONMENT, GUIDE, blocks, run
from tests.unit.documents import rows, ticked
from tests.waiting import eventually

SCOPES = {"backend": ["read", "write"], "operator": ["read", "write", "admin"]}
NAMES = [
    "ann",
    "a b",
    "a+b",
    "a/b",
    "a/../b",
    "100%",
    "%2F",
    "a?b=c&d#e",
    '"a"\\n\'',
    "a\tb",
    "...",
    "Zoë 東京 🎲",
]
ADD = "add 30 match-77 2026-11-30T13:00:00Z ann"
STORED = ["stored duplicate=false late=[]"]
POSITION = "a-1-1,b-2-2"
PLACES = 64  # per region


@pytest.fixture(scope="module", params=SOURCES)
def example(request, tmp_path_factory):
    return build_example(request.param, tmp_path_factory.mktemp(request.param))


@pytest.fixture(scope="module", params=SOURCES)
def burst(request, tmp_path_factory):
    return build_example(request.param, tmp_path_factory.mktemp(request.param), burst=True)


@pytest.fixture
async def mocks():
    async with scripted_regions("eu", "us") as regions:
        yield regions


@pytest.fixture
async def send(example, mocks):
    async with example.start("b", *mocks.urls) as send:
        yield send


@pytest.fixture
async def secured(tmp_path):
    """Two stopped agents that require TLS and a token. Each token is its own name."""
    tokens = tmp_path / "tokens.toml"
    tokens.write_text(
        "".join(
            f'[[token]]\nname = "{name}"\nscopes = {json.dumps(scopes)}\n'
            f'sha256 = "{hashlib.sha256(name.encode()).hexdigest()}"\n'
            for name, scopes in SCOPES.items()
        )
    )
    async with one_port_ring(tmp_path / "tls", ["eu", "us"], shards=1) as rig:
        rig.session.headers["Authorization"] = "Bearer operator"
        for name in ("eu", "us"):
            rig.enable_tls(name)
            rig.ring.change(name, "auth", "tokens_file", str(tokens))
        rig.ring.change("us", "ring", "seeds", [rig.url("eu")])
        yield rig


def direct_url(agent):
    """Unlike the advertised URL, this one works during a partition."""
    return agent.url.replace("http:", "https:")


def add(points, key, member, days_ago=0):
    at = datetime.now(UTC) - timedelta(days=days_ago)
    return f"add {points} {key} {at.isoformat()} {member}"


def printed(*entries, total=1, stale=False, missed_after=False):
    summary = f"total={total} stale={stale} missed_after={missed_after}".lower()
    return [*(f"  {rank}. {member} {score}" for rank, member, score in entries), summary]


def outcome(output):
    return output[-1].partition(":")[0]


def receipt():
    return web.json_response({"position": POSITION, "entries": [{"score": {"all": 30}}]})


def rank(score, stale=False):
    document = {"rank": 1, "member": "ann", "score": score, "total": 1}
    return web.json_response(document, headers={"Tallyring-Stale": "true"} if stale else {})


def problem(status, code, retry_after_s=None, stale=False, definite=True):
    headers = {"Tallyring-Stale": "true"} if stale else {}
    headers |= {"Retry-After": str(retry_after_s)} if retry_after_s else {}
    document = {"code": code, "status": status, "detail": "why", "definite": definite, "total": 1}
    return web.json_response(document, status=status, headers=headers)


async def read_rows(send, line):
    return (await send(line))[:-1]


async def submit(send, line):
    """Resend while the outcome is unknown, as a game server must."""

    async def is_stored():
        (output,) = await send(line)
        assert output.startswith(("stored", "unavailable")), output
        return output.startswith("stored")

    await eventually(is_stored)


async def test_every_result_counts_once_through_a_freeze_and_a_kill(example, secured):
    ring, totals = secured.ring, secured.totals
    await secured.start("eu", "us")
    await secured.define("eu")
    urls = [direct_url(ring[name]) for name in ("eu", "us")]
    start = partial(example.start, "b", *urls, token="backend", ca_file=secured.ca_file)

    async def play(send, match, members=NAMES):
        for member in members:
            points = 1 + 1_000 * NAMES.index(member)
            totals[member] += points
            await submit(send, add(points, match, member))

    async def has_key(name, key):
        async with secured.session.get(f"{direct_url(ring[name])}/v1/explain/b/ann") as response:
            return key in [each["key"] for each in (await response.json())["keys"]]

    async def freeze(send):
        """Whether both regions stored one result. After a stray timeout, the client skips eu."""
        key = f"match-{totals['ann']}"
        await play(send, f"before-{key}")
        process_faults.pause(ring, "eu")
        await play(send, key)
        process_faults.resume(ring, "eu")
        await play(send, f"after-{key}")
        with suppress(TimeoutError):
            await eventually(partial(has_key, "eu", key), within_s=10)
        return await has_key("eu", key) and await has_key("us", key)

    ring.cut_off("eu")  # a region can then have a result only from the client
    async with start(timeout_s=2) as send:
        await eventually(partial(freeze, send))
    ring.heal()
    await secured.converged()

    async with start() as send:
        await play(send, "before-kill")
        ring.cut_off("eu")
        resent = add(7, "resent", "ann")
        totals["ann"] += 7
        assert await send(resent) == STORED
        process_faults.pause(ring, "eu")  # so that the kill interrupts a request
        playing = asyncio.create_task(play(send, "during-kill"))
        await asyncio.wait([playing], timeout=0.2)
        assert not playing.done()
        ring.kill("eu")
        await playing
        assert await send(resent) == STORED  # not a duplicate: us stores a second copy
        ring.heal()
        await secured.start("eu")
        await secured.converged()

        expected = ranked(totals)
        await eventually(lambda: send("page 0"), equals=printed(*expected[:10], total=len(NAMES)))
        assert await read_rows(send, "page 10") == printed(*expected[10:])[:-1]
        for entry in expected:
            assert await read_rows(send, f"rank {entry[1]}") == printed(entry)[:-1]


async def test_numbers_closed_windows_and_rejections(example, secured):
    await secured.start("eu", "us")
    url = direct_url(secured.ring["eu"]) + "/"
    start = partial(example.start, token="backend", ca_file=secured.ca_file)
    boards = {
        "big": {"ties": "member", "score": {"min": 0, "max": 2**53 - 1}},
        "fine": {"decimals": 6, "ties": "member", "score": {"min": -9999, "max": 9999}},
        "daily": {"windows": [{"name": "all"}, {"name": "day"}], "key_retention": "7d"},
    }
    for board, options in boards.items():
        status, body = await secured.request(
            "eu", "PUT", f"/v1/boards/{board}", {"rule": "sum", **options}
        )
        assert status == 200, body

    for board, scores in {"big": [2**53 - 1], "fine": ["1234.567891", "0.000001", "-0.5"]}.items():
        async with start(board, url) as send:
            for place, score in enumerate(scores, 1):
                assert await send(add(score, "k", f"m{place}")) == STORED
                await eventually(
                    partial(read_rows, send, f"rank m{place}"),
                    equals=[f"  {place}. m{place} {score}"],
                )

    async with start("daily", url) as send:
        line = add(1, "old", "ann", days_ago=2)
        day = line.split()[3][:10]
        assert await send(line) == [f"stored duplicate=false late=[day:{day}]"]
        assert await send(line) == [f"stored duplicate=true late=[day:{day}]"]
        assert outcome(await send(line.replace("add 1", "add 2"))) == "rejected key_conflict"
        await eventually(lambda: send("rank nobody"), equals=printed())
        for name in ("", ".", ".."):
            assert outcome(await send(f"rank {name}")) == "rejected malformed"
            assert outcome(await send(add(1, "k", name))) == "rejected malformed"
    async with start("daily", url, token="wrong") as send:
        assert outcome(await send(line)) == "rejected unauthorized"


async def test_guide_prints_what_it_shows_and_keeps_a_prize_review(example, session):
    section = GUIDE["Copy a client"]
    (command,) = (ticked(row[2])[0] for row in rows(section) if example.source.name in row[0])
    create, play = blocks(section, "sh")
    async with LocalRing(["eu"]) as ring:
        url = ring["eu"].url

        async def paste(script):
            script = re.sub(r"http://127.0.0.1:740\d", url, script).replace(
                "go run main.go", command
            )
            script = f"export TIMEOUT_S={GENEROUS_S}\n{script}"
            return await asyncio.to_thread(run, example.source.parent, "sh", "-ec", script)

        await paste(create)
        await Cli(ring["eu"]).says(
            "board", "update", "arena", "--window", "week", "--review", "manual"
        )
        await paste(create)
        await settled(ring)
        # An agent that is starved of CPU reports stale ranks.
        assert [(await paste(play)).replace("stale=true", "stale=false")] == blocks(section, "text")
        async with session.get(f"{url}/v1/boards/arena") as response:
            assert (await response.json())["definition"]["review"] == "manual"


@pytest.mark.parametrize("arguments", [[], ["b", "http://127.0.0.1:1"]])
def test_invalid_input_prints_usage(example, arguments):
    lines = ["help", "add 1", "add 1 k never ann", ADD.replace("30 ", "1,5 "), "page one"]
    done = subprocess.run(
        [*example.command, *arguments],
        input="\n".join(lines),
        env=os.environ | ENVIRONMENT,
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, done.stderr.count("usage:")) == (1, len(lines) if arguments else 1)


@pytest.mark.skipif(not has_loopback_addresses(), reason="needs 127.0.0.2")
async def test_wrong_ca_and_wrong_host_name_get_no_request(example, tmp_path):
    contexts = {}
    for name in ("ours", "other"):
        await Cli().says("tls", "init", "eu", "--dir", tmp_path / name)
        contexts[name] = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        contexts[name].load_cert_chain(tmp_path / name / "eu.pem", tmp_path / name / "eu.key")
    async with (
        scripted_regions("eu", tls=contexts["other"]) as wrong_ca,
        scripted_regions("us", tls=contexts["ours"], host="127.0.0.2") as wrong_name,
        scripted_regions("ap", tls=contexts["ours"]) as trusted,
        example.start(
            "b", *wrong_ca.urls, *wrong_name.urls, *trusted.urls, ca_file=tmp_path / "ours/ca.pem"
        ) as send,
    ):
        trusted.script(problem(429, "rate_limited", 3600))  # ends the call
        (output,) = await send(ADD)
    assert (wrong_ca.visited, wrong_name.visited, trusted.visited) == ("", "", "ap")
    *untrusted, _ = output.split("; https://")
    assert [bool(re.search("certificate|SSLHandshake", each)) for each in untrusted] == [True, True]


async def test_failed_regions_get_the_same_entry_and_are_then_skipped(example):
    failures = [
        problem(409, "leaving"),
        problem(403, "removed"),
        problem(409, "fork"),
        problem(500, "internal", definite=False),
        problem(503, "busy", 3600),
        *(web.Response(status=status, text="<html>proxy</html>") for status in (200, 404, 502)),
        *(web.Response(text=text) for text in ("", "null", "{}", '{"entries": [{')),
        web.Response(status=307, headers={"Location": "/login"}),
        web.Response(status=503, headers={"Retry-After": "Mon, 30 Nov 2026 13:00:00 GMT"}),
    ]
    names = [*map(str, range(len(failures))), "healthy"]
    async with scripted_regions(*names) as mocks, example.start("b", *mocks.urls) as send:
        mocks.script(*failures, receipt(), receipt())
        assert await send(ADD) == await send(ADD) == STORED
    assert mocks.visited.split() == [*names, "healthy"]
    (body,) = {request.body for request in mocks.requests}
    entry = json.loads(body)
    assert entry.pop("at") in ("2026-11-30T13:00:00Z", 1796043600000)
    assert entry == {"member": "ann", "add": 30, "key": "match-77"}


async def test_retry_after(mocks, send):
    mocks.script(problem(429, "rate_limited", 2), receipt())
    assert (await send(ADD), mocks.visited) == (STORED, "eu eu")
    assert mocks.requests[1].received_s - mocks.requests[0].received_s > 1.9

    mocks.script(web.Response(status=429, headers={"Retry-After": "3600"}))  # past the deadline
    assert (outcome(await send(ADD)), mocks.visited) == ("unavailable", "eu")
    mocks.script(problem(503, "busy", 3600), problem(503, "busy", 1))
    assert (outcome(await send(ADD)), mocks.visited) == ("unavailable", "eu us")
    mocks.script(problem(503, "busy", 1), receipt(), receipt())
    assert (await send(ADD), await send(ADD), mocks.visited) == (STORED, STORED, "eu us us")


@pytest.mark.parametrize(
    ("definite", "expected"), [(True, "rejected window_closed"), (False, "unavailable")]
)
async def test_rejection_is_reported_only_if_nothing_was_stored(mocks, send, definite, expected):
    mocks.script(problem(503, "busy", definite=definite), problem(422, "window_closed"))
    assert (outcome(await send(ADD)), mocks.visited) == (expected, "eu us")


async def test_stale_ranks_are_the_last_resort(mocks, send):
    current, stale = printed((1, "ann", 2)), printed((1, "ann", 1), stale=True)
    for first, second, expected in [
        (rank(1, stale=True), rank(2), current),
        (problem(404, "not_ranked", stale=True), rank(2), current),
        (problem(404, "unknown_board", stale=True), rank(2), current),
        (rank(1, stale=True), problem(404, "not_ranked"), printed()),
        (rank(1, stale=True), rank(2, stale=True), stale),
        (rank(1, stale=True), problem(404, "unknown_board"), stale),
        (rank(1, stale=True), problem(503, "rank_store_down"), stale),
    ]:
        mocks.script(first, second)
        assert (await send("rank ann"), mocks.visited) == (expected, "eu us")
    mocks.script(rank(1, stale=True))
    assert (await send("rank ann"), mocks.visited) == (stale, "eu")


async def test_after_is_tried_once_per_region_and_then_discarded(mocks, send):
    too_stale = partial(problem, 503, "too_stale", 3600)
    mocks.script(receipt(), too_stale(), rank(2))
    await send(ADD)
    assert (await send("rank ann"), mocks.visited) == (printed((1, "ann", 2)), "eu eu us")

    row = {"rank": 1, "member": "Zoë 🎲", "score": 1, "data": [{"rank": -1e30}, [], {}, None]}
    mocks.script(
        too_stale(), too_stale(), web.json_response({"entries": [row], "total": 1}), rank(1)
    )
    assert await send("page 0") == printed((1, "Zoë 🎲", 1), missed_after=True)
    assert await send("rank ann") == printed((1, "ann", 1))
    assert mocks.visited == "eu us eu eu"
    assert [request.after for request in mocks.requests] == [POSITION, POSITION, None, None]


async def test_stalled_body_times_out_and_its_region_is_used_again(example, mocks):
    has_stalled = asyncio.Event()
    was_closed = asyncio.Event()

    async def stall_once(region, request):
        if region == "eu" and not has_stalled.is_set():
            has_stalled.set()
            try:
                response = web.StreamResponse()
                await response.prepare(request)
                await response.write(b'{"rank": ')
                await asyncio.Future()  # cancelled when the client disconnects
            finally:
                was_closed.set()
        return rank({"eu": 1, "us": 2}[region])

    mocks.fallback = stall_once
    async with example.start("b", *mocks.urls, timeout_s=1) as send:
        await eventually(lambda: send("rank ann"), equals=printed((1, "ann", 1)), poll_s=0.2)
        await eventually(was_closed.is_set)


async def test_call_ends_when_every_region_is_down(example):
    url = f"http://127.0.0.1:{free_port()}"
    async with example.start("b", url, timeout_s=1) as send:
        (output,) = await send(ADD)
    assert output.startswith(f"unavailable: {url}: ")


async def test_calls_wait_for_a_place_and_leave_a_region_that_fails_meanwhile(burst, mocks):
    """One request to eu fails. The others keep their places until us has served all other calls."""
    calls, is_finished, connections = 3 * PLACES, asyncio.Event(), set()

    async def respond(region, request):
        connections.add((region, request.transport))
        if region == "us":
            if len(mocks.requests) == calls + 1:
                is_finished.set()
        elif len(mocks.requests) == PLACES:
            return problem(503, "busy")
        else:
            await is_finished.wait()
        return receipt()

    mocks.fallback = respond
    assert await burst.submit_at_once(calls, *mocks.urls) == {"stored": calls}
    assert mocks.visited.split() == ["eu"] * PLACES + ["us"] * (calls - PLACES + 1)
    assert max(Counter(region for region, _ in connections).values()) == PLACES


async def test_wait_for_a_place_does_not_use_up_the_timeout(burst):
    """The last calls wait for at least five seconds. The other regions extend their deadline."""
    calls = 6 * PLACES

    async def respond_slowly(_region, _request):
        await asyncio.sleep(1)
        return receipt()

    async with scripted_regions("eu", *"abcdefg") as mocks:
        mocks.fallback = respond_slowly
        assert await burst.submit_at_once(calls, *mocks.urls, timeout_s=5) == {"stored": calls}
    assert mocks.visited.split() == ["eu"] * calls


async def test_waiting_calls_end_when_the_only_region_is_frozen(burst, mocks):
    calls = 8 * PLACES  # twice as many as can be attempted before the deadline
    mocks.fallback = lambda _region, _request: asyncio.Future()
    assert await burst.submit_at_once(calls, mocks.urls[0], timeout_s=1) == {"unavailable": calls}


@pytest.mark.parametrize(
    ("url", "reason"),
    [
        ("localhost:2", "must start with http"),
        ("http://127.0.0.1:74o2", "is not a valid URL"),
        ("http://127.0.0.1:74020", "is not a valid URL"),
        ("http://:7402", "is not a valid URL"),
    ],
    ids=["scheme", "port", "port range", "host"],
)
def test_an_invalid_backup_url_fails_before_any_failover(example, url, reason):
    command = [*example.command, "b", "http://127.0.0.1:1", url]
    env = os.environ | ENVIRONMENT
    done = subprocess.run(
        command,
        input="",
        env=env,
        capture_output=True,
        text=True,
        check=False,
        cwd=example.source.parent,
    )
    assert done.returncode != 0
    assert f"{url} {reason}" in done.stderr
