"""Adapters for rank reads: ETags, the page cache, and errors inside a batch."""

from __future__ import annotations

from contextlib import nullcontext
from functools import partial

from aiohttp import web
from msgspec import UNSET, Raw

from agent.api.call import RankCall
from agent.api.http.bodies import JSON, answer_media, not_modified
from agent.api.http.problem import problem_of
from agent.api.http.response import Response
from agent.api.page_cache import PAGE_ENTRIES_MAX, EncodedPage, PageKey, tag_of
from agent.api.public_pages import PUBLIC
from agent.errors import Refused, drop_frames
from agent.region.overload import Reads
from agent.service.bulk_reads import Read, ReadsAnswer
from agent.service.dispatch import dispatch
from agent.service.ranks import ShowTop, show_top

CACHE_CONTROL = "private, max-age=1"


async def cached_page(call: RankCall) -> Response:
    """Serve a page with its ETag. Top-N pages in JSON go through the cache."""
    query, request = call.query, call.request
    if call.caller is PUBLIC or (
        not query["offset"]
        and query["limit"] <= PAGE_ENTRIES_MAX
        and query["cursor"] is None
        and query["group"] is None
        and query["group_of"] is None
        and _allows_cache(request, query["after"])
    ):
        return await _top_response(call)
    page = await call.run(await call.bind())
    headers = {"ETag": tag_of(page), "Cache-Control": "private, no-cache"}
    if not_modified(request, headers["ETag"]):
        return Response(status=304, headers=headers)
    return call.answer(page, headers=headers)


def _allows_cache(request: web.BaseRequest, after: str | None) -> bool:
    """Whether the top-N pages of a request may come from the cache, which holds JSON."""
    return (
        after is None
        and answer_media(request) is JSON
        and "no-cache" not in request.headers.get("Cache-Control", "")
    )


async def _top_response(call: RankCall) -> Response:
    query = call.query
    request = ShowTop(
        board=call.parts["board"],
        window=query["window"],
        limit=query["limit"],
        max_lag_ms=query["max_lag_ms"],
        profiles=query["profiles"],
        compare=query["compare"],
    )
    page = await _top_page(call, request)
    headers = {"ETag": page.tag, "Cache-Control": CACHE_CONTROL}
    if not_modified(call.request, page.tag):
        return Response(status=304, headers=headers)
    return Response(page.body(), JSON, headers=headers)


async def _top_in_batch(call: RankCall, read: Read) -> Raw:
    request = ShowTop(
        board=read.board,
        window=read.window,
        limit=read.limit,
        profiles=read.profiles,
        compare=read.compare,
    )
    page = await _top_page(call, request)
    return Raw(page.body())


async def _top_page(call: RankCall, request: ShowTop) -> EncodedPage:
    """Return a page from the cache, or read it. The caller must be authorized for the board."""
    services, cache = call.services, call.frontend.top
    board, window = request.board, request.window
    is_public = call.caller is PUBLIC
    is_stale = bool(call.frontend.staleness.shards)
    options = request.limit, request.profiles, is_public, request.compare, is_stale
    key = PageKey(board, services.window(board, window).window.id, *options)
    state, now_ms = services.state, services.now_ms()
    cached = cache.find(key, state, now_ms, request.max_lag_ms)
    if cached is None and await cache.wait_for_refill(key):
        state, now_ms = services.state, services.now_ms()
        cached = cache.find(key, state, now_ms, request.max_lag_ms)
    if cached is not None:
        return cached
    if is_public:  # anyone can request more distinct pages than the cache holds
        services.overload.check(Reads.RANKS)
    since = cache.since(state, board)
    with cache.refilling(key) if services.config.api.cache_top_pages else nullcontext():
        top = await dispatch(services, call.caller, show_top, request)
    # If another agent of the region projects, the lsn refers to that agent's log.
    follows = services.ranks.sets.watermarks.follows
    is_current = top.lsn >= since or not follows
    is_brief = not follows and cache.is_new(state, board, now_ms)
    keep = is_current and services.config.api.cache_top_pages
    key = PageKey(board, top.window, *options)
    if is_public:
        top.page.origin = UNSET  # the ID of the secret would let anyone test guesses of it
        for entry in top.page.entries:
            entry.data = UNSET
    return cache.answer(key, state, now_ms, top.page, top.as_of_ms, keep=keep, is_brief=is_brief)


async def read_batch(call: RankCall) -> ReadsAnswer:
    """Run a batch of reads, and replace each error with its problem document."""
    request = await call.bind()
    if _allows_cache(call.request, request.after):
        request.cached_top = partial(_top_in_batch, call)
    answer: ReadsAnswer = await call.run(request)
    for index, result in enumerate(answer.reads):
        if isinstance(result, Refused):
            answer.reads[index] = problem_of(result)
            drop_frames(result)
    return answer
