"""Shares a top page between concurrent calls, and keeps it for calls with `max_age_s`."""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from time import monotonic
from typing import NamedTuple, TypeAlias

from tallyring._batching.page_rows import EncodedPage, PageDecoder, store
from tallyring._host.scheduler import Outcome
from tallyring._host.scheduling import PerScheduler, current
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
    followers: list[Outcome]  # each gets a _SharedPage, an error, or None to take over


class Pages:
    """A client's top pages, by a key that identifies their request."""

    def __init__(self, timeout_s: float) -> None:
        self._timeout_s = timeout_s
        self._requests = PerScheduler[dict[str, _Request]](lambda _scheduler: {})
        self._kept: dict[str, _SharedPage] = {}
        self._decoder = PageDecoder()

    async def get(self, key: str, fetch: Fetch, max_age_s: float, *, may_share: bool) -> Page:
        """Return a page that was requested at most `max_age_s` ago, or else a current one."""
        began_at = monotonic()
        if (kept := self._kept.get(key)) and began_at - kept.requested_at < max_age_s:
            return self._decoder.decode(kept.encoded, age_s=began_at - kept.received_at)
        scheduler, requests = current(), self._requests.get() if may_share else {}
        while True:
            with scheduler.lock:
                request = requests.get(key)
                if request is None or began_at - request.began_at >= JOIN_S:
                    request = requests[key] = _Request(began_at, [])
                    break
                follower = scheduler.outcome()
                request.followers.append(follower)
            result = await scheduler.follow(follower, request.began_at + self._timeout_s)
            if isinstance(result, TallyringError):
                raise copy_of(result)
            if result is not None:
                return self._take(key, result, max_age_s)
            with scheduler.lock:
                if requests.get(key) is request:  # its call is lost
                    del requests[key]
        result = None  # if this call is cancelled, one of its followers takes over
        try:
            result = _SharedPage(await fetch(monotonic() - began_at), began_at, monotonic())
        except TallyringError as error:
            result = copy_of(error)
            raise
        finally:
            with scheduler.lock:
                if requests.get(key) is request:
                    del requests[key]
                for follower in request.followers:
                    scheduler.settle(follower, result)
        return self._take(key, result, max_age_s)

    def _take(self, key: str, shared: _SharedPage, max_age_s: float) -> Page:
        kept = self._kept.get(key)
        if max_age_s and (kept is None or kept.requested_at < shared.requested_at):
            store(self._kept, key, shared, KEPT_MAX)
        return self._decoder.decode(shared.encoded)
