"""The adapter for final standings: ETags, and streamed exports."""

from __future__ import annotations

from collections.abc import AsyncIterator, Mapping

import structlog

from agent.api.call import Call
from agent.api.http.bodies import header_tags, prefers
from agent.api.http.connections import send
from agent.api.http.response import AnyResponse, Response, Stream
from agent.api.http.route import Query
from agent.api.queries import LIMIT, NAME_CURSOR
from agent.errors import Malformed, TallyringError, words_of
from agent.service.dispatch import dispatch
from agent.service.finals.export import ExportFinal, export_final
from agent.service.finals.standings import FinalPage, ShowFinal

JSON_LINES = "application/x-ndjson"
TAKE_S = 60.0  # timeout for the client to read one chunk
MATCHES = (
    ("If-Match", "Return 412 unless the final standings have the hash in this ETag."),
    ("If-None-Match", "Return 304 if the response has this ETag and is unchanged."),
)
FINAL_GROUP = Query(
    "group",
    "string",
    "Rank within this group, such as `country:DE`. When you look up one member, the grouping alone,"
    " such as `country`, selects that member's group.",
    least=1,
)
MERGES = Query("merges", "boolean", "Add `merged` to each row, for a review of the winners.", False)
FEED_QUERY = (NAME_CURSOR, LIMIT, Query("board", "string", "List only this board.", least=1))

_log = structlog.get_logger(__name__)


async def page_or_export(call: Call) -> AnyResponse:
    """Serve a page of final standings or their export, with an ETag that begins with the hash."""
    fields = {**call.parts, **call.query}
    fields["expected"] = header_tags(call.request, "If-Match")
    fields["cached"] = header_tags(call.request, "If-None-Match") or frozenset()
    if _is_export(call, fields.pop("format")):
        if fields.pop("profiles"):
            raise Malformed("profiles: not available in signed exports, which never change")
        if fields.pop("merges"):
            raise Malformed("merges: not available in signed exports, which never change")
        export = await dispatch(call.services, call.caller, export_final, ExportFinal(**fields))
        headers = _headers(export.hash)
        if export.lines is not None:
            return await _stream(call, export.lines, headers)
    else:
        if fields["profiles"] or fields["merges"]:  # these change the page but not the hash
            fields["cached"] = frozenset()
        final: FinalPage = await call.run(ShowFinal(**fields))
        headers = _headers(final.tag)
        if final.page is not None:
            return call.answer(final.page, headers=headers)
    return Response(status=304, headers=headers)


def _is_export(call: Call, requested: str | None) -> bool:
    """Whether the client requests JSON Lines, by `format` or by Accept."""
    if requested is None:
        return prefers(call.request.headers.get("Accept", ""), JSON_LINES)
    if requested not in ("json", "jsonl"):
        raise Malformed(f"format: expected json or jsonl, got {requested[:40]!r}")
    return requested == "jsonl"


def _headers(tag: str) -> dict[str, str]:
    return {"ETag": f'"{tag}"', "Cache-Control": "private, no-cache"}


async def _stream(call: Call, chunks: AsyncIterator[bytes], headers: Mapping[str, str]) -> Stream:
    """Send an export. Once it has begun, a failure or a stalled client aborts the connection."""
    call.hold(call.frontend.exports, 1)
    response = Stream(headers={**headers, "Content-Type": JSON_LINES})
    try:
        await response.prepare(call.request)
        if call.request.method == "HEAD":
            return response
        async for lines in chunks:
            await send(response, lines, TAKE_S)
        await response.write_eof()
    except (TallyringError, ValueError, TimeoutError, ConnectionError) as error:
        _log.warning("export_aborted", path=call.request.path, error=words_of(error))
        if call.request.transport is not None:
            call.request.transport.abort()
    return response
