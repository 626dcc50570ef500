"""Passes a request on to an agent, and its response back. The agent checks the token again."""

from __future__ import annotations

import random
from collections.abc import Mapping
from http import HTTPStatus
from typing import Any

import aiohttp
from aiohttp import hdrs

from agent.api.call import RankCall
from agent.api.http.connections import TAKE_S, send
from agent.api.http.headers import REQUEST_HEADERS
from agent.api.http.response import AnyResponse, Response, Stream
from agent.api.http.send_once import send_once
from agent.errors import Indefinite, Malformed, Unavailable, words_of

WRITE_SILENCE_S, OTHER_SILENCE_S = 30.0, 120.0  # after which an agent counts as not responding
_PASSED_ON = (*REQUEST_HEADERS, hdrs.ACCEPT, hdrs.CACHE_CONTROL, "traceparent", "tracestate")
_DECODED = ("gzip", "deflate")  # by `RankCall.receive`
_SET_HERE = frozenset(
    (
        "connection",
        "content-length",
        "date",
        "server",
        "transfer-encoding",
        "x-content-type-options",
    )
)


async def forward(call: RankCall) -> AnyResponse:
    """Have an agent serve a request: preferably the member's shard a write, and shard 0 the rest.

    Raises:
        Unavailable: no agent is reachable, or none responded to a read.
        Indefinite: an agent may have applied the change.
    """
    shards, route = call.services.shards, call.route
    is_write = route.scope in ("submit", "write")
    first = random.randrange(shards.count) if is_write else 0  # noqa: S311 -- spreads the load
    if is_write and "member" in call.parts:
        first = shards.of(call.parts["member"])
    silence_s = WRITE_SILENCE_S if is_write else OTHER_SILENCE_S
    options = {
        "headers": _request_headers(call.request.headers),
        "data": await call.receive(route.body_bytes_max, call.frontend.bodies) or None,
        "skip_auto_headers": (hdrs.ACCEPT, hdrs.ACCEPT_ENCODING, hdrs.CONTENT_TYPE),
        "timeout": aiohttp.ClientTimeout(connect=shards.read_s, sock_read=silence_s),
        "middlewares": () if route.method == "GET" else (send_once,),
    }
    for shard in (*range(first, shards.count), *range(first)):
        if (response := await _from_shard(call, shard, options)) is not None:
            if route.scope == "admin" and route.method != "GET":  # it may have defined a board
                await call.services.refresh_policy()
            return response
    raise Unavailable(
        "busy",
        "this reader cannot reach an agent of its region",
        hint="retry shortly, or use another region; ranks can still be read",
    )


async def _from_shard(call: RankCall, shard: int, options: Mapping[str, Any]) -> AnyResponse | None:
    """Try each machine that may run a shard; None if none is reachable."""
    shards, method, response = call.services.shards, call.route.method, None
    for url in shards.candidates(shard):
        try:
            async with shards.request(method, url, call.request.raw_path, **options) as upstream:
                response = await _passed_back(call, upstream)
        except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
            shards.unreachable(url, error)
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            shards.silent.suspect(url)
            why = f"the agent behind this reader did not respond: {words_of(error)}"
            raise Unavailable("busy", why) if method == "GET" else Indefinite(why) from None
        else:
            if response.status != HTTPStatus.SERVICE_UNAVAILABLE:  # which means nothing was done
                shards.reached(shard, url)
                break
    return response


def _request_headers(headers: Mapping[str, str]) -> dict[str, str]:
    passed = {name: headers[name] for name in _PASSED_ON if name in headers}
    for name, value in passed.items():
        try:
            value.encode()
        except UnicodeEncodeError:  # aiohttp would drop those bytes
            raise Malformed(f"{name}: is not valid UTF-8") from None
    if headers.get("Content-Encoding", "").lower() in _DECODED:
        del passed["Content-Encoding"]
    return passed


async def _passed_back(call: RankCall, upstream: aiohttp.ClientResponse) -> AnyResponse:
    headers = {
        name: value for name, value in upstream.headers.items() if name.lower() not in _SET_HERE
    }
    if hdrs.TRANSFER_ENCODING not in upstream.headers:
        return Response(await upstream.read(), status=upstream.status, headers=headers)
    stream = Stream(status=upstream.status, headers=headers)
    if call.request.method == "HEAD":
        return stream
    try:
        await stream.prepare(call.request)
        async for chunk in upstream.content.iter_any():
            call.frontend.live.keep(call.request.protocol)
            await send(stream, chunk, TAKE_S)
        await stream.write_eof()
    except (aiohttp.ClientError, OSError, TimeoutError):  # the client must not see a clean end
        if call.request.transport is not None:
            call.request.transport.abort()
    return stream
