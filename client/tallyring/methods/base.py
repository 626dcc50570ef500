"""What all methods share: options, connections, the outbox and the client's lifetime."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import AsyncGenerator, Iterable
from contextlib import closing, suppress
from copy import copy
from functools import partial
from math import inf
from pathlib import Path
from threading import TIMEOUT_MAX
from types import MappingProxyType, TracebackType
from typing import Any, Self

from tallyring import exiting
from tallyring.answers import Written
from tallyring.delivery import Delivery, OnRefused
from tallyring.entry import Clock
from tallyring.errors import TallyringError
from tallyring.ids import Id, with_ids
from tallyring.sender import Sender
from tallyring.tally import Tally
from tallyring.tls import trusting
from tallyring.transport import Query, Transport, path_of

PAGE = 1_000
EXIT_GRACE_S = (
    30.0  # beyond `timeout_s`, for `on_refused`; a blocked loop must not prevent the exit
)


class BaseClient:
    """The part of AsyncClient that knows no route. AsyncClient documents the arguments."""

    def __init__(  # noqa: PLR0913 -- keyword-only options
        self,
        urls: str | Iterable[str],
        *,
        token: str | None = None,
        outbox: str | os.PathLike[str] | None = None,
        on_refused: OnRefused | None = None,
        timeout_s: float = 10.0,
        after_s: float = 2.0,
        tls: ssl.SSLContext | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        clock: Clock | None = None,
    ) -> None:
        if ca_file is not None:
            if tls is not None:
                raise ValueError("ca_file: cannot be combined with tls")
            tls = trusting(ca_file)
        self._clock = clock
        urls = [urls] if isinstance(urls, str) else list(urls)
        self._new_transport = partial(Transport, urls, token, timeout_s, tls)
        self._transport = self._new_transport()
        self._sender = Sender(self._transport, timeout_s)
        self._outbox = None if outbox is None else Path(outbox)
        self._on_refused = on_refused
        self._timeout_s, self._after_s = timeout_s, after_s
        self._tally = Tally()
        self._delivery: Delivery | None = None
        self._running: asyncio.Task[None] | None = None
        self._is_closed = False
        self._closing = asyncio.Lock()
        self._owner: Self | None = None  # of a view

    def for_player(self, player: Id) -> Self:
        """A view of this client whose reads count toward a player's limit.

        A read over the limit raises RateLimited at once. The view shares this client's connections
        and outbox, and closing it has no effect. `player` must not be empty.
        """
        view = copy(self)
        view._owner, view._transport = self._owner or self, self._transport.for_player(player)
        return view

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
        return await self._transport.request(
            method, path, body, query, repeatable=repeatable, wait_max_s=wait_max_s
        )

    async def flush(self, timeout_s: float | None = None) -> None:
        """Wait until all tallied and queued entries have been sent.

        Raises:
            TimeoutError: `timeout_s` elapsed. By default there is no limit.
        """
        async with asyncio.timeout(timeout_s):
            await self._started().flush(self._tally)

    async def close(self) -> None:
        """Flush for at most `timeout_s`, then close.

        Unsent entries stay in the outbox file. Without one, they are passed to `on_refused`.
        A client also closes itself when `asyncio.run` ends or the interpreter exits.
        """
        if self._owner is None:
            async with self._closing:
                await self._close()

    async def _close(self) -> None:
        try:
            if self._delivery is not None:
                with suppress(TimeoutError, TallyringError):
                    await self.flush(self._timeout_s)
        finally:
            self._is_closed = True  # also to `on_refused`, which may still be called
            if self._delivery is not None and self._running is not None:
                self._running.cancel()
                await asyncio.wait([self._running])
                await self._delivery.close(self._tally)
                self._delivery = self._running = None
                exiting.unregister(self._close_at_exit)
        await self._transport.close()

    async def __aenter__(self) -> Self:
        self._started()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    def _started(self) -> Delivery:
        """The delivery, which begins with the first use: an earlier process may have left work."""
        if self._owner is not None:
            return self._owner._started()
        if self._is_closed:
            raise TallyringError("this client is closed")
        if self._delivery is None or self._running is None:
            self._delivery = Delivery(
                self._outbox, self._sender.send_queued, self._on_refused, self._clock
            )
            self._running = asyncio.create_task(self._deliver(self._delivery))
            exiting.register(self._close_at_exit)
        elif self._running.done():
            self._running.result()  # raises why it ended
        return self._delivery

    async def _deliver(self, delivery: Delivery) -> None:
        try:
            await delivery.run(self._tally)
        except asyncio.CancelledError:
            if not self._is_closed:  # `asyncio.run` is ending, and waits for this task
                self._running = asyncio.create_task(delivery.run(self._tally))
                await self.close()
            raise

    def _close_at_exit(self) -> None:
        if self._running is None or self._delivery is None:
            return
        if (loop := self._running.get_loop()).is_running():  # on a daemon thread
            loop.set_default_executor(exiting.ExitSafeExecutor())
            closed = asyncio.run_coroutine_threadsafe(self.close(), loop)
            closed.result(min(self._timeout_s + EXIT_GRACE_S, TIMEOUT_MAX))
            return
        # Restarting a stopped loop would also resume the application's tasks, so use a new one.
        entries, successor = self._delivery.release(), copy(self)
        successor._transport, successor._closing = self._new_transport(), asyncio.Lock()
        successor._sender = Sender(successor._transport, self._timeout_s)
        successor._delivery, successor._is_closed = None, False
        self._delivery, self._is_closed = None, True

        async def finish() -> None:
            async with successor:
                await successor._started().put(entries)

        with closing(asyncio.new_event_loop()) as loop:
            loop.set_default_executor(exiting.ExitSafeExecutor())
            loop.run_until_complete(finish())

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
        """Read after a write, if one is given; `includes_after` says whether that is included."""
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
        call = self._transport.call(self._timeout_s)
        response = await self._transport.answer(call, method, path, body, query)
        return {**response, "region": call.region.url}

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
    """A query parameter that is omitted if false, because older agents reject it."""
    return "true" if is_set else None


def given(**fields: Any) -> dict[str, Any]:
    """The fields that are not None."""
    return {name: value for name, value in fields.items() if value is not None}
