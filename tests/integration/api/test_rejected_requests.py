"""Oversized, truncated and cross-site requests are rejected whole, and with bounded memory."""

import gzip
import tracemalloc
import zlib
from functools import partial

import aiohttp
import pytest
import pytest_asyncio

from tests.integration.fixtures.api_rig import Api

pytestmark = pytest.mark.asyncio(loop_scope="module")


@pytest_asyncio.fixture(scope="module", loop_scope="module", autouse=True)
async def board(api: Api) -> None:
    await api.define("best", rule="best")


async def send_gzip(api: Api, method: str, path: str, body: bytes):
    """Return the response, and the peak of the memory that was allocated meanwhile."""
    raw, headers = gzip.compress(body, 1), {"Content-Encoding": "gzip"}
    tracemalloc.start()
    try:
        response = await api.call(method, f"/v1/{path}", raw=raw, headers=headers)
        return response, tracemalloc.get_traced_memory()[1]
    finally:
        tracemalloc.stop()


@pytest.mark.parametrize(
    ("path", "head", "names"),
    [
        ("boards/best/entries", b'{"member":"m","score":1,"data":[', "data"),
        ("boards/best/entries", b'{"entries":[{"member":"m","score":1,"data":[', "entries[0].data"),
        ("entries", b'{"entries":[{"board":"best","member":"m","score":1,"data":[', "data"),
        ("counters", b'{"x":[', "'x': expected an integer"),
    ],
)
async def test_compressed_body_of_many_lists_is_rejected_before_decoding(
    api: Api, path: str, head: bytes, names: str
) -> None:
    """Decoded, 5 million lists would take 500 MB, and 6 s."""
    tail = b"}]}" if b"entries" in head else b"}"
    answer, peak = await send_gzip(api, "POST", path, head + b"[]," * 500_000 + b"[]]" + tail)
    assert answer.status in (400, 413)
    assert names in answer.body["detail"]
    assert peak < 10 * 2**20, "little more than the body, twice"


@pytest.mark.parametrize(
    ("entries", "says"), [(60, "entries[0].data: 2702 bytes packed"), (300, "per request")]
)
async def test_batch_of_many_lists_is_rejected_with_bounded_memory(
    api: Api, entries: int, says: str
) -> None:
    """Each entry's `data` is short enough to be decoded; 2,000 together took 400 MB, and 5 s."""
    entry = b'{"member":"m","score":1,"data":[' + b"[]," * 2_698 + b"[]]}"
    body = b'{"entries":[' + b",".join([entry] * entries) + b"]}"
    answer, peak = await send_gzip(api, "POST", "boards/best/entries", body)
    assert answer.status == 413
    assert says in answer.body["detail"]
    assert peak < 3 * len(entry) * entries + 2**20, "the body, and not what was decoded"


@pytest.mark.parametrize(
    ("method", "path", "head", "item"),
    [
        ("POST", "ranks", b'{"reads":[', b'{"board":"b"}'),
        ("POST", "boards/best/among", b'{"members":[', b'"m"'),
        ("PUT", "boards/best", b'{"rule":"best","windows":[', b'{"name":"all"}'),
    ],
)
async def test_non_batch_routes_reject_large_bodies_before_decoding(
    api: Api, method: str, path: str, head: bytes, item: bytes
) -> None:
    """Decoded, 16 MB would take 280 MB, and a second or more, in which nobody is served."""
    raw = head + b",".join([item] * (5 * 2**20 // len(item))) + b"]}"
    answer, peak = await send_gzip(api, method, path, raw)
    assert (answer.status, answer.code) == (413, "too_large")
    assert "body: exceeds" in answer.body["detail"]
    assert peak < 10 * 2**20


@pytest.mark.parametrize("origin", ["http://[", "null", "http://evil.example", ""])
async def test_cross_site_request_is_forbidden_for_any_foreign_origin(
    api: Api, origin: str
) -> None:
    answer = await api.call("POST", "/v1/boards/counters/reset", headers={"Origin": origin})
    assert (answer.status, answer.code) == (403, "forbidden")
    assert api.queue.state.catalog.board("counters").generation == 0


async def test_forwarded_request_is_forbidden_without_tokens(api: Api) -> None:
    await api.define("open", rule="sum", public=True)
    names = "Forwarded Via X-Real-IP x-forwarded-for X-Forwarded-Host X-Forwarded-Proto"
    for name in (*names.split(), "CF-Connecting-IP", "True-Client-IP", "X-Envoy-Internal"):
        send = partial(api.call, headers={name: "203.0.113.7"})
        response = await send("POST", "/v1/boards/best/reset")
        assert (response.status, response.code) == (403, "forbidden"), name
        assert "auth.tokens_file" in response.body["hint"]
        assert (await send("GET", "/healthz")).status == 200
        assert (await send("GET", "/v1/boards/open/entries")).status != 403

    # A bare `proxy_pass` of nginx adds no header.
    async with aiohttp.ClientSession(version=aiohttp.HttpVersion10) as session:
        assert (await session.post(f"{api.url}/v1/boards/best/reset")).status == 403
    assert api.queue.state.catalog.board("best").generation == 0


BODY = b'{"by": 1}'
ZIPPED, DEFLATED = gzip.compress(BODY, mtime=0), zlib.compress(BODY)
NOTHING = gzip.compress(b"", mtime=0)


@pytest.mark.parametrize(
    ("encoding", "sent", "status"),
    [
        ("gzip", ZIPPED, 200),
        ("gzip", gzip.compress(BODY[:4], mtime=0) + gzip.compress(BODY[4:], mtime=0), 200),
        ("gzip", ZIPPED[:-1], 400),
        ("gzip", ZIPPED[:-8], 400),
        ("gzip", ZIPPED + ZIPPED[:-8], 400),
        ("gzip", ZIPPED + b"more", 400),
        ("gzip", ZIPPED + NOTHING * 16, 400),
        ("gzip", ZIPPED[:-8] + bytes(8), 400),
        ("deflate", DEFLATED, 200),
        ("deflate", DEFLATED[2:-4], 200),
        ("deflate", DEFLATED[:-1], 400),
        ("deflate", DEFLATED + b"more", 400),
        ("nope", BODY, 415),
        ("br", BODY, 415),
        ("zstd", BODY, 415),
        ("gzip, gzip", ZIPPED, 415),
    ],
)
async def test_compressed_body_is_applied_entirely_or_not_at_all(
    api: Api, encoding: str, sent: bytes, status: int
) -> None:
    before = api.queue.state.lsn
    headers = {"Content-Encoding": encoding}
    answer = await api.call("POST", "/v1/counters/packed", raw=sent, headers=headers)
    assert answer.status == status, answer
    assert status != 415 or answer.code == "unsupported_media"
    assert api.queue.state.lsn == before + (status == 200)
