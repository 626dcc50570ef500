"""Adapters for rank reads: ETags, the page cache, and errors inside a batch."""

from __future__ import annotations

from contextlib import nullcontext

from msgspec import UNSET

from agent.api.call import RankCall
from agent.api.http.bodies import JSON, answer_media, not_modified
from agent.api.http.problem import problem_of
from agent.api.http.response import Response
from agent.api.page_cache import PAGE_ENTRIES_MAX, tag_of
from agent.api.public_pages import PUBLIC
from agent.errors import Refused, drop_frames
from agent.region.overload import Reads
from agent.service.bulk_reads import ReadsAnswer
from agent.service.dispatch import dispatch
from agent.service.ranks import ShowTop, show_top


async def cached_page(call: RankCall) -> Response:
    """Serve a page with its ETag. Top-N pages in JSON go through the cache."""
    query, request = call.query, call.request
    if call.caller is PUBLIC or (
        not query["offset"]
        and query["limit"] <= PAGE_ENTRIES_MAX
        and query["cursor"] is None
        and query["group"] is None
        and query["group_of"] is None
        and query["after"] is None
        and answer_media(request) is JSON
        and "no-cache" not in request.headers.get("Cache-Control", "")
    ):
        return await _top_page(call)
    page = await call.run(await call.bind())
    headers = {"ETag": tag_of(page), "Cache-Control": "private, no-cache"}
    if not_modified(request, headers["ETag"]):
        return Response(status=304, headers=headers)
    return call.answer(page, headers=headers)


async def _top_page(call: RankCall) -> Response:
    services, cache, query = call.services, call.frontend.top, call.query
    board, window, limit = call.parts["board"], query["window"], query["limit"]
    is_public = call.caller is PUBLIC
    options = limit, query["profiles"], is_public, query["compare"]
    key = board, services.window(board, window).window.id, *options
    state, now_ms = services.state, services.now_ms()
    cached = cache.find(key, state, now_ms, call.request, query["max_lag_ms"])
    if cached is None and await cache.wait_for_refill(key):
        state, now_ms = services.state, services.now_ms()
        cached = cache.find(key, state, now_ms, call.request, query["max_lag_ms"])
    if cached is not None:
        return cached
    if is_public:  # anyone can request more distinct pages than the cache holds
        services.overload.check(Reads.RANKS)
    since = cache.since(state, board)
    request = ShowTop(board=board, window=window, limit=limit, max_lag_ms=query["max_lag_ms"])
    request.profiles, request.compare = query["profiles"], query["compare"]
    with cache.refilling(key) if services.config.api.cache_top_pages else nullcontext():
        top = await dispatch(services, call.caller, show_top, request)
    # If another agent of the region projects, the lsn refers to that agent's log.
    follows = services.ranks.sets.watermarks.follows
    is_current = top.lsn >= since or not follows
    is_brief = not follows and cache.is_new(state, board, now_ms)
    keep = is_current and services.config.api.cache_top_pages
    key = board, top.window, *options
    if is_public:
        top.page.origin = UNSET  # the ID of the secret would let anyone test guesses of it
        for entry in top.page.entries:
            entry.data = UNSET
    return cache.answer(
        key, state, now_ms, top.page, top.as_of_ms, call.request, keep=keep, is_brief=is_brief
    )


async def read_batch(call: RankCall) -> ReadsAnswer:
    """Run a batch of reads, and replace each error with its problem document."""
    answer: ReadsAnswer = await call.run(await call.bind())
    for index, result in enumerate(answer.reads):
        if isinstance(result, Refused):
            answer.reads[index] = problem_of(result)
            drop_frames(result)
    return answer
