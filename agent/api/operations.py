"""The shard call that runs a route's handler in another shard.

The process that receives a request routes it, authorizes it and parses its query. Other shards
get the outcome of that as an `Operation`, and their errors are raised in the caller.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import dataclass
from typing import NamedTuple, cast

import msgspec
from aiohttp import hdrs, web

from agent.api.call import Call
from agent.api.http.auth import Token
from agent.api.http.bodies import MSGPACK, answer_media
from agent.api.http.route import DECLARED, QueryValue
from agent.api.http.shares import Shares
from agent.api.services import Services
from agent.errors import Malformed, TooLarge
from agent.limits import BATCH_BYTES_MAX
from agent.region.shard_client import ShardCall, version_mismatch

CONDITIONS = ("If-Match", "If-None-Match", "Idempotency-Key")


class Operation(msgspec.Struct):
    """The arguments of a handler.

    route: its method and path template. origin: the agent that the client called.
    headers: the media types of the body and the result, and any CONDITIONS.
    """

    route: tuple[str, str]
    caller: Token
    origin: str
    parts: dict[str, str]
    query: dict[str, QueryValue]
    headers: dict[str, str]
    body: bytes


class Outcome(NamedTuple):
    """A handler's result, encoded once in the media type that the operation asked for."""

    status: int
    headers: dict[str, str]
    body: bytes


SHARD_READ: ShardCall[Operation, Outcome] = ShardCall("read", Operation, Outcome)
SHARD_CHANGE: ShardCall[Operation, Outcome] = ShardCall("change", Operation, Outcome, writes=True)


async def operation_of(call: Call, route: tuple[str, str], *, for_client: bool) -> Operation:
    """Describe a request. Unless the result is `for_client`, it is unconditional and msgpack."""
    request = call.request
    if call.read is None and request.can_read_body:
        await call.receive(BATCH_BYTES_MAX, call.services.bodies)
    names = ("Content-Type", *(CONDITIONS if for_client else ()))
    headers = {name: request.headers[name] for name in names if name in request.headers}
    headers["Accept"] = answer_media(request) if for_client else MSGPACK
    origin, body = call.services.queue.state.agent, call.read or b""
    return Operation(route, call.caller, origin, dict(call.parts), dict(call.query), headers, body)


async def run_in(services: Services, shard: int, operation: Operation) -> Outcome:
    """Run an operation in one shard, which may be this one."""
    if shard == services.shards.own:
        return await _run(services, operation)
    kind = SHARD_READ if operation.route[0] == hdrs.METH_GET else SHARD_CHANGE
    try:
        return await kind.ask(services.shards, shard, operation, waits=True)
    except UnicodeEncodeError:
        raise Malformed("the path, query or a header is not valid UTF-8") from None


class _Request(NamedTuple):
    """All that the handler of a route with `shard` or `merge` may read of its request."""

    method: str
    headers: Mapping[str, str]
    can_read_body: bool


@dataclass(slots=True, eq=False)
class _OperationCall(Call):
    async def receive(self, bytes_max: int, bodies: Shares) -> bytes:  # noqa: ARG002 -- the origin holds the share
        body = self.read or b""
        if len(body) > bytes_max:
            raise TooLarge(f"body: {len(body)} bytes exceed the limit of {bytes_max}")
        return body


@SHARD_READ
@SHARD_CHANGE
async def _run(services: Services, operation: Operation) -> Outcome:
    route = DECLARED.get(operation.route)
    if route is None or operation.query.keys() != route.defaults().keys():
        raise version_mismatch(services.shards.own)
    request = _Request(route.method, operation.headers, bool(operation.body))
    call = _OperationCall(
        services,
        cast("web.BaseRequest", request),
        operation.caller,
        operation.parts,
        operation.query,
        read=operation.body,
        origin=operation.origin,
    )
    result = await route.handler(call)
    if route.changes_policy:
        await services.policy.copied()
    response = result if isinstance(result, web.Response) else call.answer(result)
    headers = {str(name): value for name, value in response.headers.items()}
    return Outcome(response.status, headers, cast("bytes | None", response.body) or b"")
