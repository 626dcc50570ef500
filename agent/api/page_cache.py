"""Caches top-N pages, so that each is read from Redis at most once per second, less under load.

A page is stored encoded, except for its last field, `max_lag_ms`, which grows with its age. A
change of the definition, bans or erasures invalidates it. Reads with `after` bypass the cache.
"""

from __future__ import annotations

import asyncio
import hashlib
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from cachetools import LRUCache

from agent.api.http.bodies import JSON, encode
from agent.region.consistency import freshness_of, lag_ms_of
from agent.region.overload import Overload, Reads
from agent.region.rank_region import Policy
from agent.service.answers import PageAnswer

KEPT_MS, KEPT_UNDER_LOAD_MS = 1_000, 10_000
# A process that does not project cannot tell when Redis shows a ban. Until it normally does, pages
# are kept only briefly.
PROJECTED_MS, KEPT_BRIEFLY_MS = 1_000, 100
PAGES_MAX = 256  # about 30 KB each at the most
PAGE_ENTRIES_MAX = 100
BOARDS_MAX = 1_024  # boards whose last policy change is tracked

_Stamp: TypeAlias = tuple[object, ...]


class PageKey(NamedTuple):
    """What distinguishes cached pages.

    window: its ID.
    is_stale: whether the ranks were stale when the request began. Such a page must not be served
        once they are current, because the response would no longer be marked.
    """

    board: str
    window: str
    limit: int
    has_profiles: bool
    is_public: bool
    compare: str | None
    is_stale: bool


class EncodedPage(NamedTuple):
    """A page in JSON, with its ETag. `head` ends before the value of `max_lag_ms`."""

    head: bytes
    lag_ms: int | None
    tag: str

    def body(self) -> bytes:
        """The complete JSON document."""
        lag = b"null" if self.lag_ms is None else b"%d" % self.lag_ms
        return b"%b%b}" % (self.head, lag)


@dataclass(frozen=True, slots=True)
class _Kept:
    """A cached page.

    made_ms: when it was read. policy: the board's definition, bans and erasures at that time.
    head: the encoded page before the value of `max_lag_ms`. as_of: times in ms, by region.
    """

    made_ms: int
    policy: _Stamp
    head: bytes
    tag: str
    as_of: Mapping[str, int | None]
    is_brief: bool


class TopPages:
    """Recently read top-N pages. Not thread-safe."""

    def __init__(self, overload: Overload) -> None:
        self._overload = overload
        self._pages: dict[PageKey, _Kept] = {}  # the oldest first
        self._since: LRUCache[str, tuple[_Stamp, int]] = LRUCache(BOARDS_MAX)
        self._changed: LRUCache[str, tuple[_Stamp, int]] = LRUCache(BOARDS_MAX)
        self._refills: dict[PageKey, asyncio.Event] = {}

    @contextmanager
    def refilling(self, key: PageKey) -> Iterator[None]:
        """Mark a page as being read. Call `answer` before the next turn of the event loop."""
        ended = self._refills[key] = asyncio.Event()
        try:
            yield
        finally:
            ended.set()
            if self._refills.get(key) is ended:
                del self._refills[key]

    async def wait_for_refill(self, key: PageKey) -> bool:
        """Wait if another request is reading a page, so that an expired one is built only once.

        Returns whether it waited. The page may still be missing, for example after an error.
        """
        ended = self._refills.get(key)
        return ended is not None and await ended.wait()

    def since(self, state: Policy, board: str) -> int:
        """The lsn from which a page reflects the board's current definition and bans."""
        before = self._since.get(board)
        if before is not None and before[0] == _policy_of(state, board):
            return before[1]
        self._since[board] = _policy_of(state, board), state.lsn
        return state.lsn

    def is_new(self, state: Policy, board: str, now_ms: int) -> bool:
        """Whether the board's definition or bans were first seen less than PROJECTED_MS ago."""
        before = self._changed.get(board)
        if before is None or before[0] != _policy_of(state, board):
            before = self._changed[board] = _policy_of(state, board), now_ms
        return now_ms - before[1] < PROJECTED_MS

    def find(
        self, key: PageKey, state: Policy, now_ms: int, lag_ms_max: int | None
    ) -> EncodedPage | None:
        """The cached page; None if it has to be read."""
        kept = self._pages.get(key)
        kept_ms = KEPT_UNDER_LOAD_MS if self._overload.gives_way(Reads.TOPS) else KEPT_MS
        if kept is not None and kept.is_brief:
            kept_ms = KEPT_BRIEFLY_MS
        if kept is None or not 0 <= now_ms - kept.made_ms < kept_ms:
            return None
        if kept.policy != _policy_of(state, key.board):
            return None
        if lag_ms_max is not None:
            freshness_of(kept.as_of, now_ms).require(lag_ms_max)
        return EncodedPage(kept.head, lag_ms_of(kept.as_of, now_ms), kept.tag)

    def answer(
        self,
        key: PageKey,
        state: Policy,
        now_ms: int,
        page: PageAnswer,
        as_of: Mapping[str, int | None],
        *,
        keep: bool,
        is_brief: bool = False,
    ) -> EncodedPage:
        """Encode a page that was just read, and cache it if `keep`."""
        tag = tag_of(page)
        whole = encode(page, JSON)
        head = whole[: whole.rindex(b":") + 1]
        if keep:
            if self._pages.pop(key, None) is None and len(self._pages) >= PAGES_MAX:
                del self._pages[next(iter(self._pages))]
            policy = _policy_of(state, key.board)
            self._pages[key] = _Kept(now_ms, policy, head, tag, as_of, is_brief)
        return EncodedPage(head, page.max_lag_ms, tag)


def tag_of(page: PageAnswer) -> str:
    """A page's ETag. It is weak because `as_of` advances even if the rows are unchanged."""
    content = encode([page.window, page.total, page.offset, page.entries], JSON)
    if page.compared:
        content += encode(page.compared, JSON)
    return f'W/"{hashlib.blake2b(content, digest_size=12).hexdigest()}"'


def _policy_of(state: Policy, board: str) -> _Stamp:
    return state.catalog.defining(board), state.catalog.subboard(board), state.bans, state.erased
