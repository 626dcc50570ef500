"""Requests between the shards of a region: answers their calls, and passes clients' requests on.

A client may send any request to any shard. What concerns one member goes on to its shard,
definitions, bans and erasures to the first one; what is said to all is repeated for each.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Mapping, Sequence
from inspect import isawaitable
from typing import Any
from urllib.parse import quote, urlencode

import msgspec
from aiohttp import hdrs, web

from agent.api.call import Call
from agent.api.final_export import TAKE_S, is_export, whole_or_aborted
from agent.api.http.auth import ASKED_AGENT, CALLER, CALLERS_BOARDS
from agent.api.http.bodies import MSGPACK
from agent.api.http.connections import send
from agent.api.http.problem import Problem
from agent.api.http.route import Route
from agent.errors import Indefinite, Malformed
from agent.limits import BATCH_BYTES_MAX, PAGE_DEFAULT, PAGE_MEMBERS_MAX, PEER_BODIES_BYTES_MAX
from agent.region.shard_client import Reply
from agent.region.shard_server import dispatch

# Of a client's request; the body's encoding is gone, as it was read.
PASSED_ON = (
    hdrs.ACCEPT,
    hdrs.CONTENT_TYPE,
    hdrs.IF_MATCH,
    hdrs.IF_NONE_MATCH,
    hdrs.CACHE_CONTROL,
    "Idempotency-Key",
    hdrs.X_REQUEST_ID,
)
OF_BODIES = (hdrs.CONTENT_TYPE, hdrs.X_REQUEST_ID)
PASSED_BACK = (
    hdrs.CONTENT_TYPE,
    hdrs.ETAG,
    hdrs.CACHE_CONTROL,
    hdrs.RETRY_AFTER,
    hdrs.X_REQUEST_ID,
)


@Route("POST", "/v1/shard/{call}", None, codes=("too_large",), media="application/octet-stream")
async def answer_calls(call: Call) -> web.Response:
    """Handle calls from another shard in this region (internal)."""
    services, name = call.services, call.path("call")
    services.auth.check_shard(call.request)
    body = await call.receive(PEER_BODIES_BYTES_MAX // 2, services.peer_bodies)
    return web.Response(body=await dispatch(services, name, body))


async def serve_in_shard(call: Call, route: Route) -> object | None:
    """Have a request served by the shard that it concerns, or by all; None: by this one."""
    shards = call.services.shards
    one = call.query.get("shard")
    if one is not None and one >= shards.count:
        raise Malformed(f"shard: {one} is outside 0..{shards.count - 1}")
    if shards.count == 1 or CALLER in call.request.headers:
        return None
    if one is not None:
        return await _served_by(call, one)
    if route.merge is not None:
        return await _merged(call, route, route.merge)
    if route.shard in ("any", "each"):
        return None
    if route.shard == "policy_copy" and call.query["after"] is None:
        return None
    member = call.parts.get("member") or call.parts.get("name", "")
    return await _served_by(call, shards.of(member) if route.shard == "member" else 0)


async def _served_by(call: Call, shard: int) -> web.StreamResponse | None:
    """The answer of one shard; None where that is this one."""
    if shard == call.services.shards.own:
        return None
    if "format" in call.query and is_export(call):
        return await _export_of(call, shard)
    (reply,) = await _pass_on(call, shard)
    return _response(reply)


async def _export_of(call: Call, shard: int) -> web.StreamResponse:
    """The export of one shard, sent as it comes: it may be large."""
    call.hold(call.services.exports, 1)
    path, headers = call.request.raw_path, _passed_on(call, PASSED_ON)
    opened = call.services.shards.open(
        shard, call.request.method, path, headers=headers, within_s=None
    )
    async with opened as its:
        response = web.StreamResponse(status=its.status, headers=_passed_back(its.headers))
        await response.prepare(call.request)
        with whole_or_aborted(call):
            async for part in its.content.iter_any():
                await send(response, part, TAKE_S)
            await response.write_eof()
    return response


async def complete_in_shards(call: Call, route: Route) -> None:
    """Do what follows in other shards, once this one has served a request.

    Raises:
        Unavailable, Indefinite: one of them did not do it; the request can be repeated.
    """
    services = call.services
    if services.shards.count == 1 or call.request.method == "GET":
        return
    if route.shard == "policy":
        await services.policy.copied()
    elif route.shard == "each" and CALLER not in call.request.headers:
        replies = await _pass_on(call, *services.shards.others)
        for shard, reply in zip(services.shards.others, replies, strict=True):
            if isinstance(reply, BaseException):
                raise _in_part(str(reply))
            if reply.status >= 300:
                raise _in_part(f"shard {shard} returned HTTP status {reply.status}")


async def _merged(
    call: Call, route: Route, merge: Callable[[Call, Sequence[Any]], object]
) -> object:
    """One answer of those of all shards, each asked from its first entry on."""
    shards, query = call.services.shards, dict(call.query)
    if "format" in query and is_export(call):
        query |= {"format": "json", "offset": 0, "limit": 1}
    elif "offset" in query:
        end = query["offset"] + (query["limit"] or PAGE_DEFAULT)
        if end > PAGE_MEMBERS_MAX:
            raise Malformed(
                f"offset: offset + limit is {end}; the maximum is {PAGE_MEMBERS_MAX}",
                hint="to page further on a sharded ring, query each `shard` separately",
            )
        query |= {"offset": 0, "limit": end}
    given = {name: value for name, value in query.items() if value is not None}
    texts = {n: str(v).lower() if isinstance(v, bool) else v for n, v in given.items()}
    path = f"{call.request.raw_path.partition('?')[0]}?{urlencode(texts)}"
    answers: list[object] = []
    failed: list[Reply | BaseException] = []
    replies = await _pass_on(call, *range(shards.count), path=path)
    _check_whole(call, route, replies)
    for reply in replies:
        if isinstance(reply, BaseException):
            if "busy" not in route.lacking:
                raise reply
            failed.append(reply)
        elif reply.status == 200:
            answers.append(msgspec.msgpack.decode(reply.body, type=route.answer))
            continue
        else:
            problem = msgspec.json.decode(reply.body, type=Problem)
            if problem.total != 0 and problem.code not in route.lacking:
                return _response(reply)
            failed.append(reply)
        answers.append(None)
    if len(failed) == shards.count:
        return _response(failed[0])
    merged = merge(call, answers)
    return await merged if isawaitable(merged) else merged


def _check_whole(call: Call, route: Route, replies: Sequence[Reply | BaseException]) -> None:
    """Refuse to call a change definitely refused that some shards have made, and others not."""
    if call.request.method in (hdrs.METH_GET, hdrs.METH_HEAD):
        return
    made = [each.body for each in replies if isinstance(each, Reply) and each.status == 200]
    if all(msgspec.msgpack.decode(body).get("dry_run") for body in made):
        return
    for shard, reply in enumerate(replies):
        if isinstance(reply, BaseException):
            raise _in_part(str(reply))
        if reply.status != 200:
            problem = msgspec.json.decode(reply.body, type=Problem)
            if problem.code not in route.lacking:
                raise _in_part(f"shard {shard}: {problem.detail}", problem.hint)


def _in_part(why: str, hint: str = "") -> Indefinite:
    """What some shards have done, and others have not."""
    hint = hint or "retry the request to apply it to the remaining shards"
    return Indefinite(f"applied to only some shards: {why}", hint=hint)


async def _pass_on(call: Call, *shards: int, path: str = "") -> Sequence[Reply | BaseException]:
    """Send a request on to some shards; with a path of its own for answers in msgpack.

    A HEAD goes on as a GET: its answer's head is made of the whole answer.
    """
    request = call.request
    method = hdrs.METH_GET if request.method == hdrs.METH_HEAD else request.method
    headers = _passed_on(call, OF_BODIES if path else PASSED_ON)
    if path:
        headers[hdrs.ACCEPT] = MSGPACK
    if call.read is None:
        has_body = request.can_read_body
        call.read = await call.receive(BATCH_BYTES_MAX, call.services.bodies) if has_body else b""
    to, body = path or request.raw_path, call.read
    send = call.services.shards.send
    sent = (send(each, method, to, body, headers) for each in shards)
    return await asyncio.gather(*sent, return_exceptions=True)


def _passed_on(call: Call, names: Iterable[str]) -> dict[str, str]:
    """The headers of a client's request for another shard, which trusts what they say of him."""
    given = call.request.headers
    return {
        **{name: given[name] for name in names if name in given},
        CALLER: quote(call.caller.name),
        CALLERS_BOARDS: quote(call.caller.boards),
        ASKED_AGENT: call.services.queue.state.agent,
    }


def _passed_back(headers: Mapping[str, str]) -> dict[str, str]:
    return {name: headers[name] for name in PASSED_BACK if name in headers}


def _response(reply: Reply | BaseException) -> web.Response:
    """The answer of another shard; or raise why there is none."""
    if isinstance(reply, BaseException):
        raise reply
    return web.Response(body=reply.body, status=reply.status, headers=_passed_back(reply.headers))
