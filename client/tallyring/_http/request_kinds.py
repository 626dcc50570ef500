"""Tells from a request what it waits for in the agent: the disk, Redis or another region."""

from __future__ import annotations

import re

from tallyring._http.exchange import Request
from tallyring._http.lanes import WITH_AFTER, Kind
from tallyring._http.regions import RedisRead
from tallyring.arguments import is_range
from tallyring.batch_reads import READS_PATH

POSTED_READS = ("/v1/ranks", "/among", "/lookup", "/live")
_needs_redis = re.compile(
    r"/v1/(ranks|explain/|boards/[^/]+/(entries|(rank|among|boards|jumps|outliers|groups/[^/]+)$))"
).match
# These need Redis only in computed windows, such as sliding ones. Counters have none.
_is_lookup = re.compile(r"/v1/boards/(?!counters/)[^/]+/lookup").fullmatch
_READS = {None: Kind.READ, "ranks": Kind.RANKS, "lookup": Kind.LOOKUP}


def is_write(method: str, path: str) -> bool:
    """Whether a request needs the agent's disk."""
    return method != "GET" and not (method == "POST" and path.endswith(POSTED_READS))


def redis_read_of(request: Request, body: object = None) -> RedisRead | None:
    """Which kind of read it is, if it may wait for the agent's Redis."""
    if is_write(request.method, request.path):
        return None
    reads = body.get("reads", ()) if request.path == READS_PATH and isinstance(body, dict) else ()
    if any(is_range(read.get("window")) for read in (request.query, *reads)):
        return "range"
    if _needs_redis(request.path):
        return "ranks"
    return "lookup" if _is_lookup(request.path) else None


def kind_of(request: Request, redis_read: RedisRead | None) -> Kind:
    """The lane of a request that is neither a stream nor from the outbox."""
    if redis_read == "range":
        return Kind.RANGE
    if request.query.get("ack") == "replicated":
        return Kind.REPLICATED
    if "rank" in request.query:
        return Kind.RANKED_WRITE
    kind = Kind.WRITE if is_write(request.method, request.path) else _READS[redis_read]
    return WITH_AFTER[kind] if "after" in request.query else kind
