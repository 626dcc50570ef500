"""What all methods share: options, connections, the outbox and the client's lifetime."""

from __future__ import annotations

import os
import ssl
from collections.abc import AsyncGenerator, Iterable
from copy import copy
from math import inf
from pathlib import Path
from types import MappingProxyType
from typing import Any, Self
from urllib.parse import quote

from tallyring._batching.batched_ranks import BatchedRanks
from tallyring._batching.sender import Sender
from tallyring._batching.shared_pages import Pages
from tallyring._host import process
from tallyring._host.background import Background
from tallyring._host.scheduling import current
from tallyring._http.request_kinds import is_write
from tallyring._http.tls import Trust
from tallyring._http.transport import Query, Transport, path_of
from tallyring._outbox.delivery import Delivery, OnLate, OnRefused
from tallyring.answers import Written
from tallyring.arguments import with_ids
from tallyring.entry import Clock
from tallyring.errors import EntriesRejected, Rejection, TallyringError
from tallyring.ids import Id

PAGE = 1_000
KEPT_IN_PATHS = "/%?=&:@!$'()*+,;"  # unescaped, in the path that an application passes


class BaseClient:
    """The part of AsyncClient that all methods use. AsyncClient documents the arguments."""

    def __init__(  # noqa: PLR0913 -- keyword-only options
        self,
        urls: str | Iterable[str],
        *,
        token: str | None = None,
        outbox: str | os.PathLike[str] | None = None,
        on_refused: OnRefused | None = None,
        on_late: OnLate | None = None,
        timeout_s: float = 10.0,
        after_s: float = 2.0,
        tls: ssl.SSLContext | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        clock: Clock | None = None,
        retry_rate_limited: bool = True,
        merge: bool = True,
    ) -> None:
        self._clock = clock
        self._options: dict[str, Any] = {  # those that redirect.py keeps
            "token": token,
            "on_refused": on_refused,
            "on_late": on_late,
            "timeout_s": timeout_s,
            "after_s": after_s,
            "retry_rate_limited": retry_rate_limited,
            "merge": merge,
        }
        urls = [urls] if isinstance(urls, str) else list(urls)
        trust = Trust(tls, ca_file, is_needed=any(url.startswith("https") for url in urls))
        self._background = Background(TallyringError)
        self._transport = Transport(urls, token, timeout_s, trust, self._background)
        self._sender = Sender(self._transport, timeout_s, retry_rate_limited, merge=merge)
        self._ranks, self._pages = BatchedRanks(self._transport, timeout_s), Pages(timeout_s)
        self._merges_reads = merge
        self._outbox = None if outbox is None else Path(outbox)
        self._timeout_s, self._after_s = timeout_s, after_s
        self._retry_rate_limited = retry_rate_limited
        self._delivery = Delivery(
            self._background,
            self._sender.send_queued,
            path=self._outbox,
            on_refused=on_refused,
            on_late=on_late,
            clock=clock,
            timeout_s=timeout_s,
        )
        self._owner: Self | None = None  # of a view

    def for_player(self, player: Id) -> Self:
        """A view of this client whose reads count toward a player's limit.

        A read over the limit raises RateLimited at once. The view shares this client's connections
        and outbox, and closing it has no effect. `player` must not be empty.
        """
        view = copy(self)
        view._owner, view._transport = self._owner or self, self._transport.for_player(player)
        view._merges_reads = False  # a request names only one player
        return view

    def start(self) -> None:
        """Open the outbox now, instead of on first use, and send what earlier processes left."""
        process.run_in_worker(lambda: self._started().open())

    async def request(
        self,
        method: str,
        path: str,
        body: object = None,
        query: Query = MappingProxyType({}),
        *,
        repeatable: bool = True,
        wait_max_s: float = inf,
    ) -> Any:
        """Send any API request with retries and failover, and return the response JSON.

        Args:
            repeatable: whether it is safe to retry when the outcome is unknown.
            wait_max_s: fail instead of waiting longer than this between attempts.
        """
        self._started()
        writes = is_write(method, path)
        call = self._transport.call(
            self._timeout_s, writes=writes, repeatable=repeatable, wait_max_s=wait_max_s
        )
        path = quote(path, KEPT_IN_PATHS, errors="surrogatepass")
        return await self._transport.answer(call, method, path, body, query)

    async def flush(self, timeout_s: float | None = None) -> None:
        """Wait until all tallied and queued entries have been sent.

        Raises:
            TimeoutError: `timeout_s` elapsed. By default there is no limit.
            EntriesRejected: some entries cannot count, and `on_refused` did not receive them. An
                outbox file keeps them, so every flush raises until `discard_rejected` is called.
                Without a file, only one flush reports them.
        """
        delivery = self._started()
        await delivery.flush(timeout_s)
        are_kept = self._outbox is not None
        if rejected := await delivery.rejected(discard=not are_kept):
            raise EntriesRejected(rejected, are_kept=are_kept)

    async def rejected(self) -> list[Rejection]:
        """List the queued entries that cannot count, each with its error, oldest first."""
        return await self._started().rejected(discard=False)

    async def discard_rejected(self) -> list[Rejection]:
        """Remove the entries that `rejected` lists from the outbox, and return them."""
        return await self._started().rejected(discard=True)

    async def close(self) -> None:
        """Flush for at most `timeout_s`, then close.

        Unsent entries stay in the outbox file. Without one, they are passed to `on_refused`.
        Without `close`, the same happens when the interpreter exits.
        """
        if self._owner is not None:
            return
        process.notice_fork()
        await self._delivery.close()
        self._transport.close()
        if not self._background.is_current and (stopped := self._background.stop()):
            await current().result_of(stopped)

    async def __aenter__(self) -> Self:
        self._started()
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    def _started(self) -> Delivery:
        """Check that the client is open, and start sending what its outbox file may hold."""
        process.notice_fork()
        if self._delivery.is_closed:
            raise TallyringError("this client is closed")
        if self._outbox is not None:
            self._delivery.start()
        return self._delivery

    async def _get(self, query: Query, *path: str) -> Any:
        return await self.request("GET", path_of(*path), query=query)

    async def _read(
        self,
        after: Written | str | None,
        method: str,
        path: str,
        query: Query,
        body: object = None,
        *,
        ranks: bool = True,
    ) -> dict[str, Any]:
        """Send a read, and add `includes_after`: whether it includes the write of `after`."""
        self._started()
        found, includes = await self._transport.read(
            after, method, path, body, query, self._after_s, ranks=ranks
        )
        return {**found, "includes_after": includes}

    async def _request_with_region(
        self, method: str, path: str, body: object, query: Query
    ) -> dict[str, Any]:
        """Send a repeatable request, and add the `region` that responded to its JSON."""
        self._started()
        call = self._transport.call(self._timeout_s, writes=is_write(method, path))
        response = await self._transport.answer(call, method, path, body, query)
        return {**response, "region": call.region.name}

    async def _items_by_cursor(
        self,
        path: str,
        field: str,
        window: str | None = None,
        after: Written | str | None = None,
        *,
        ranks: bool = False,
        **filters: Id | None,
    ) -> AsyncGenerator[Any]:
        """Yield the items in `field` of every page, all from the first page's window."""
        query: Query = {"window": window, "limit": PAGE}
        while True:
            page = await self._read(after, "GET", path, with_ids({**filters, **query}), ranks=ranks)
            for item in page[field]:
                yield item
            if page["next"] is None:
                return
            query = {"window": page.get("window"), "limit": PAGE, "cursor": page["next"]}

    async def _items_by_offset(self, path: str, field: str, query: Query) -> AsyncGenerator[Any]:
        """Yield the items in `field` of every page of a list that reports its `total`."""
        offset, total = 0, 1
        while offset < total:
            page = await self.request("GET", path, query={**query, "limit": PAGE, "offset": offset})
            for item in page[field]:
                yield item
            offset, total = offset + PAGE, page["total"]


def flag(is_set: bool) -> str | None:
    """A query parameter that is omitted if false, which is its default."""
    return "true" if is_set else None


def given(**fields: Any) -> dict[str, Any]:
    """The fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}
