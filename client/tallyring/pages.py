"""Shares a top page between concurrent calls, and keeps it for calls with `max_age_s`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from dataclasses import replace
from functools import cached_property
from time import monotonic
from typing import Any, NamedTuple, TypeAlias

import msgspec

from tallyring.answers import Page, answer
from tallyring.errors import TallyringError, copy_of

JOIN_S = 0.1  # the age up to which a request is shared; its deadline is that much earlier
KEPT_MAX = 1_000  # pages

Fetch: TypeAlias = Callable[[float], Awaitable[dict[str, Any]]]
"""Requests the page's JSON. The argument is the time that the call has already used."""


class _SharedPage:
    """A response from which each caller gets a Page that it cannot change for the others."""

    def __init__(self, document: dict[str, Any], requested_at: float) -> None:
        self._document = document
        self.requested_at, self.received_at = requested_at, monotonic()

    def copy(self, age_s: float = 0.0) -> Page:
        page = self._template or answer(Page, msgspec.json.decode(self._encoded))
        lag_ms = None if page.max_lag_ms is None else page.max_lag_ms + int(age_s * 1000)
        return replace(page, entries=[*page.entries], as_of={**page.as_of}, max_lag_ms=lag_ms)

    @cached_property
    def _template(self) -> Page | None:
        """The decoded page, if its rows are immutable and so need no copies."""
        page = answer(Page, self._document)
        for row in page.entries:
            for value in row.score, row.data, row.profile and row.profile.data:
                if type(value) is dict or type(value) is list:
                    return None
        return page

    @cached_property
    def _encoded(self) -> bytes:
        return msgspec.json.encode(self._document)


class _Request(NamedTuple):
    began_at: float
    followers: list[asyncio.Future[_SharedPage | None]]


class Pages:
    """A client's top pages, by a key that identifies their request."""

    def __init__(self) -> None:
        self._requests: dict[tuple[asyncio.AbstractEventLoop, str], _Request] = {}
        self._kept: dict[str, _SharedPage] = {}  # the oldest first

    async def get(self, key: str, fetch: Fetch, max_age_s: float, *, may_share: bool) -> Page:
        """Return a page that was requested at most `max_age_s` ago, or else a current one."""
        began_at = monotonic()
        if (kept := self._kept.get(key)) and began_at - kept.requested_at < max_age_s:
            return kept.copy(began_at - kept.received_at)
        loop = asyncio.get_running_loop()
        request = self._requests.get((loop, key))
        if may_share and request and began_at - request.began_at < JOIN_S:
            future: asyncio.Future[_SharedPage | None] = loop.create_future()
            request.followers.append(future)
            if shared := await future:
                return self._take(key, shared, max_age_s)
        request = _Request(began_at, [])
        if may_share:
            self._requests[loop, key] = request
        try:
            document = await fetch(monotonic() - began_at)
        except TallyringError as error:
            for follower in _waiting(request):
                follower.set_exception(copy_of(error))
            raise
        else:
            if not request.followers and not max_age_s:
                return answer(Page, document)
            shared = _SharedPage(document, began_at)
            for follower in _waiting(request):
                follower.set_result(shared)
            return self._take(key, shared, max_age_s)
        finally:
            if self._requests.get((loop, key)) is request:
                del self._requests[loop, key]
            for follower in _waiting(request):  # this call was cancelled, so they ask themselves
                follower.set_result(None)

    def _take(self, key: str, shared: _SharedPage, max_age_s: float) -> Page:
        kept = self._kept.get(key)
        if max_age_s and (kept is None or kept.requested_at < shared.requested_at):
            self._kept.pop(key, None)
            self._kept[key] = shared
            if len(self._kept) > KEPT_MAX:
                for oldest in [*self._kept][: KEPT_MAX // 10]:  # other threads may change it too
                    self._kept.pop(oldest, None)
        return shared.copy()


def _waiting(request: _Request) -> list[asyncio.Future[_SharedPage | None]]:
    return [each for each in request.followers if not (each.done() or each.get_loop().is_closed())]
