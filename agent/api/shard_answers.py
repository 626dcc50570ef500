"""Chooses the shards that serve a request, and receives the calls of other shards.

Any shard accepts any request. `Route.shard` and `Route.merge` say where its handler runs.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Iterable, Sequence
from inspect import isawaitable
from typing import Any

import msgspec
from aiohttp import hdrs, web

from agent.api.call import Call
from agent.api.final_export import export_of_shard, is_export
from agent.api.http.problem import problem_of
from agent.api.http.route import Route
from agent.api.operations import Operation, operation_of, run_in
from agent.errors import Indefinite, Malformed, TallyringError
from agent.limits import PAGE_DEFAULT, PAGE_MEMBERS_MAX, PEER_BODIES_BYTES_MAX
from agent.region.shard_server import dispatch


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
    if shards.count == 1:
        return None
    if one is not None:
        return await _served_by(call, route, one)
    if route.merge is not None:
        return await _merged(call, route, route.merge)
    if route.shard in ("any", "each"):
        return None
    if route.shard == "policy_copy" and call.query["after"] is None:
        return None
    member = call.parts.get("member") or call.parts.get("name", "")
    return await _served_by(call, route, shards.of(member) if route.shard == "member" else 0)


async def _served_by(call: Call, route: Route, shard: int) -> web.StreamResponse | None:
    """The response of one shard; None if that is this one."""
    if shard == call.services.shards.own:
        return None
    if "format" in call.query and is_export(call):
        return await export_of_shard(call, shard)
    operation = await operation_of(call, route.key, for_client=True)
    status, headers, body = await run_in(call.services, shard, operation)
    return web.Response(body=body, status=status, headers=headers)


async def complete_in_shards(call: Call, route: Route) -> None:
    """Apply to the other shards what this one has done.

    Raises:
        Indefinite: one of them failed; the request can be repeated.
    """
    shards = call.services.shards
    if shards.count == 1:
        return
    if route.changes_policy:
        await call.services.policy.copied()
    elif route.shard == "each":
        operation = await operation_of(call, route.key, for_client=False)
        results = await _run_in_all(call, route, operation, shards.others)
        for shard, result in zip(shards.others, results, strict=True):
            if isinstance(result, BaseException):
                raise _in_part(shard, result)


async def _merged(
    call: Call, route: Route, merge: Callable[[Call, Sequence[Any]], object]
) -> object:
    """One answer of those of all shards, each asked from its first entry on."""
    operation = await operation_of(call, route.key, for_client=False)
    query = operation.query
    if "format" in query and is_export(call):
        query |= {"format": "json", "offset": 0, "limit": 1}
    elif "offset" in query:
        end = call.query["offset"] + (call.query["limit"] or PAGE_DEFAULT)
        if end > PAGE_MEMBERS_MAX:
            raise Malformed(
                f"offset: offset + limit is {end}; the maximum is {PAGE_MEMBERS_MAX}",
                hint="to page further on a sharded ring, query each `shard` separately",
            )
        query |= {"offset": 0, "limit": end}
    results = await _run_in_all(call, route, operation, range(call.services.shards.count))
    merged = merge(call, parts_of(route, results))
    return await merged if isawaitable(merged) else merged


async def _run_in_all(
    call: Call, route: Route, operation: Operation, shards: Iterable[int]
) -> list[Any]:
    """Each shard's result, of the type `route.answer`, or its error."""

    async def run(shard: int) -> object:
        outcome = await run_in(call.services, shard, operation)
        return msgspec.msgpack.decode(outcome.body, type=route.answer)

    return await asyncio.gather(*map(run, shards), return_exceptions=True)


def parts_of(route: Route, results: Sequence[Any]) -> list[Any]:
    """The results to merge, with None for tolerated errors. Raises any other error.

    A change that some shards have applied is never reported as definitely rejected.
    """
    errors = {shard: each for shard, each in enumerate(results) if isinstance(each, BaseException)}
    parts = [None if shard in errors else each for shard, each in enumerate(results)]
    applied = route.method != hdrs.METH_GET and any(
        part is not None and not getattr(part, "dry_run", False) for part in parts
    )
    for shard, error in errors.items():
        if not isinstance(error, TallyringError):
            raise error
        problem = problem_of(error)
        if problem.code not in route.lacking and (applied or problem.total != 0):
            raise _in_part(shard, error) if applied else error
    if len(errors) == len(results):
        raise errors[0]
    return parts


def _in_part(shard: int, error: BaseException) -> Indefinite:
    """What some shards have done, and others have not."""
    hint = getattr(error, "hint", "") or "retry the request to apply it to the remaining shards"
    return Indefinite(f"applied to only some shards: shard {shard}: {error}", hint=hint)
