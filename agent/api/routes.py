"""Route table: gathers the routes that the resource modules declare."""

from __future__ import annotations

from aiohttp import web

from agent.api import (
    actors,
    audit,
    bans,
    boards,
    bulk_reads,
    console,
    corrections,
    counters,
    entries,
    explain,
    faulty,
    final_export,
    final_override,
    finals,
    history,
    import_cells,
    imports,
    live,
    outliers,
    peer_forwarding,
    pending_finals,
    probes,
    ranks,
    rebuild,
    results,
    ring,
    ring_changes,
    score_rank,
    shard_answers,
    windows,
)
from agent.api.call import Call
from agent.api.http.openapi import encoded
from agent.api.http.route import Route

RESOURCES = (
    counters,
    entries,
    ranks,
    score_rank,
    bulk_reads,
    boards,
    windows,
    explain,
    live,
    finals,
    final_override,
    pending_finals,
    final_export,
    actors,
    results,
    corrections,
    imports,
    outliers,
    bans,
    ring,
    ring_changes,
    import_cells,
    faulty,
    audit,
    rebuild,
    shard_answers,
    peer_forwarding,
    history,
    probes,
    console,
)


@Route("GET", "/openapi.json", "read", boards="any")
async def show_openapi(call: Call) -> web.Response:
    """Get the OpenAPI document."""
    return call.answer(encoded(ROUTES))


ROUTES = (
    *(value for module in RESOURCES for value in vars(module).values() if isinstance(value, Route)),
    show_openapi,
)
