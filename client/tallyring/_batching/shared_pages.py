"""Shares a top page between concurrent calls, and keeps it for calls with `max_age_s`."""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from time import monotonic
from typing import NamedTuple, TypeAlias

from tallyring._batching.page_rows import EncodedPage, PageDecoder, store
from tallyring.answers import Page
from tallyring.errors import TallyringError, copy_of

JOIN_S = 0.1  # the age up to which a request is shared; its deadline is that much earlier
KEPT_MAX = 1_000  # pages

Fetch: TypeAlias = Callable[[float], Awaitable[EncodedPage]]
"""Requests the page. The argument is the time that the call has already used."""


class _SharedPage(NamedTuple):
    encoded: EncodedPage
    requested_at: float
    received_at: float


class _Request(NamedTuple):
    began_at: float
    followers: list[asyncio.Future[_SharedPage | None]]


class Pages:
    """A client's top pages, by a key that identifies their request."""

    def __init__(self) -> None:
        self._requests: dict[tuple[asyncio.AbstractEventLoop, str], _Request] = {}
        self._kept: dict[str, _SharedPage] = {}
        self._decoder = PageDecoder()

    async def get(self, key: str, fetch: Fetch, max_age_s: float, *, may_share: bool) -> Page:
        """Return a page that was requested at most `max_age_s` ago, or else a current one."""
        began_at = monotonic()
        if (kept := self._kept.get(key)) and began_at - kept.requested_at < max_age_s:
            return self._decoder.decode(kept.encoded, age_s=began_at - kept.received_at)
        loop = asyncio.get_running_loop()
        while may_share and (request := self._requests.get((loop, key))):
            if began_at - request.began_at >= JOIN_S:
                break
            future: asyncio.Future[_SharedPage | None] = loop.create_future()
            request.followers.append(future)
            if shared := await future:
                return self._take(key, shared, max_age_s)
        request = _Request(began_at, [])
        if may_share:
            self._requests[loop, key] = request
        try:
            encoded = await fetch(monotonic() - began_at)
        except TallyringError as error:
            for follower in _waiting(request):
                follower.set_exception(copy_of(error))
            raise
        else:
            shared = _SharedPage(encoded, began_at, monotonic())
            for follower in _waiting(request):
                follower.set_result(shared)
            return self._take(key, shared, max_age_s)
        finally:
            if self._requests.get((loop, key)) is request:
                del self._requests[loop, key]
            for follower in _waiting(request):  # this call was cancelled, so one takes over
                follower.set_result(None)

    def _take(self, key: str, shared: _SharedPage, max_age_s: float) -> Page:
        kept = self._kept.get(key)
        if max_age_s and (kept is None or kept.requested_at < shared.requested_at):
            store(self._kept, key, shared, KEPT_MAX)
        return self._decoder.decode(shared.encoded)


def _waiting(request: _Request) -> list[asyncio.Future[_SharedPage | None]]:
    return [each for each in request.followers if not (each.done() or each.get_loop().is_closed())]
