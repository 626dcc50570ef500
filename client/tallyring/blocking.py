"""The synchronous client: the methods of AsyncClient, run on the caller's thread."""

from __future__ import annotations

from abc import ABC, abstractmethod
from collections.abc import AsyncGenerator, Callable, Coroutine, Iterator
from copy import copy
from functools import partial, wraps
from typing import Any, Concatenate, Generic, ParamSpec, Protocol, Self, TypeVar

from tallyring._host import process
from tallyring._host.background import Background
from tallyring._host.scheduling import run_blocking
from tallyring.client import AsyncClient
from tallyring.consumer import Store, StoreCall
from tallyring.finals import FinalResult
from tallyring.ids import Id
from tallyring.tally import Tally

P = ParamSpec("P")
T = TypeVar("T")


class _AsyncResource(Protocol):
    async def __aenter__(self) -> object: ...
    async def close(self) -> None: ...


Wrapped = TypeVar("Wrapped", bound=_AsyncResource)
Wrapped_co = TypeVar("Wrapped_co", bound=_AsyncResource, covariant=True)


def waits(
    method: Callable[Concatenate[Wrapped, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Blocking[Wrapped], P], T]:
    """Wrap an async method in one that blocks until it returns."""

    @wraps(method)
    def call(self: Blocking[Wrapped], /, *args: P.args, **kwargs: P.kwargs) -> T:
        process.notice_fork()
        return self._wait(partial(method, self._client, *args, **kwargs))

    return call


def iterates(
    method: Callable[Concatenate[Wrapped, P], AsyncGenerator[T]],
) -> Callable[Concatenate[Blocking[Wrapped], P], Iterator[T]]:
    """Wrap an async generator method in one that returns an ordinary iterator."""

    @wraps(method)
    def call(self: Blocking[Wrapped], /, *args: P.args, **kwargs: P.kwargs) -> Iterator[T]:
        process.notice_fork()
        return self._iterate(method(self._client, *args, **kwargs))

    return call


async def take(items: AsyncGenerator[T]) -> list[T]:
    """The next item in a list, which is empty at the end."""
    async for item in items:
        return [item]
    return []


def _made_like(
    kind: Callable[P, AsyncClient],
) -> Callable[[Callable[..., None]], Callable[Concatenate[Client, P], None]]:
    """Give a constructor the signature of another one."""
    return wraps(kind.__init__)


class Blocking(ABC, Generic[Wrapped_co]):
    """Gives an asyncio client methods that block."""

    def __init__(self, client: Wrapped_co, background: Background) -> None:
        self._client, self._background = client, background

    @abstractmethod
    def close(self) -> None:
        """Close the connections."""

    def __enter__(self) -> Self:
        self._wait(self._client.__aenter__)
        return self

    def __exit__(self, *_: object) -> None:
        self.close()

    @abstractmethod
    def _wait(self, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        """Call an async function, and block until it returns."""

    @abstractmethod
    def _iterate(self, items: AsyncGenerator[T]) -> Iterator[T]:
        """Yield the items, and close their generator."""


class Client(Blocking[AsyncClient]):
    """Synchronous client with the same arguments and methods as AsyncClient.

    One client works in any number of threads, greenlets and forked processes.
    """

    @_made_like(AsyncClient)
    def __init__(self, *args: Any, **kwargs: Any) -> None:
        client = AsyncClient(*args, **kwargs)
        super().__init__(client, client._background)

    def for_player(self, player: Id) -> Self:
        """A view of this client whose reads count toward a player's limit; see AsyncClient."""
        view = copy(self)
        view._client = self._client.for_player(player)
        return view

    def close(self) -> None:
        """Flush for at most `timeout_s`, then close the connections."""
        process.notice_fork()
        if self._client._owner is None:
            self._wait(self._client.close)
            self._background.join()

    def _wait(self, function: Callable[[], Coroutine[Any, Any, T]]) -> T:
        self._background.require_other_thread()
        result = run_blocking(function())
        process.finish_if_exiting()
        return result

    def _iterate(self, items: AsyncGenerator[T]) -> Iterator[T]:
        try:
            while item := self._wait(partial(take, items)):
                yield from item
        finally:
            run_blocking(items.aclose())

    def start(self) -> None:
        """Open the outbox now, instead of on first use, and send what earlier processes left."""
        self._client.start()

    add = waits(AsyncClient.add)
    score = waits(AsyncClient.score)
    like = waits(AsyncClient.like)
    unlike = waits(AsyncClient.unlike)
    count = waits(AsyncClient.count)
    write = waits(AsyncClient.write)
    send_later = waits(AsyncClient.send_later)

    merge_member = waits(AsyncClient.merge_member)
    remove_score = waits(AsyncClient.remove_score)
    set_score = waits(AsyncClient.set_score)
    retract_result = waits(AsyncClient.retract_result)
    import_scores = waits(AsyncClient.import_scores)
    import_results = waits(AsyncClient.import_results)

    set_profile = waits(AsyncClient.set_profile)
    set_profiles = waits(AsyncClient.set_profiles)
    delete_profile = waits(AsyncClient.delete_profile)
    profile = waits(AsyncClient.profile)
    profiles = iterates(AsyncClient.profiles)

    set_groups = waits(AsyncClient.set_groups)
    tier = waits(AsyncClient.tier)
    set_tier = waits(AsyncClient.set_tier)
    import_tiers = waits(AsyncClient.import_tiers)

    rank = waits(AsyncClient.rank)
    member_ranks = waits(AsyncClient.member_ranks)
    rank_of_score = waits(AsyncClient.rank_of_score)
    top = waits(AsyncClient.top)
    pages = iterates(AsyncClient.pages)
    live = iterates(AsyncClient.live)
    live_url = waits(AsyncClient.live_url)
    groups = iterates(AsyncClient.groups)
    among = waits(AsyncClient.among)
    read = waits(AsyncClient.read)
    final_rank = waits(AsyncClient.final_rank)
    final_top = waits(AsyncClient.final_top)
    finals = waits(AsyncClient.finals)
    final_pages = iterates(AsyncClient.final_pages)
    revise = waits(AsyncClient.revise)
    reviews = waits(AsyncClient.reviews)
    approve = waits(AsyncClient.approve)
    late_changes = waits(AsyncClient.late_changes)
    counter = waits(AsyncClient.counter)
    likes = iterates(AsyncClient.likes)
    is_liked = waits(AsyncClient.is_liked)
    results = iterates(AsyncClient.results)

    lookup = waits(AsyncClient.lookup)
    history = waits(AsyncClient.history)
    list_scores = iterates(AsyncClient.list_scores)
    counters = waits(AsyncClient.counters)
    list_counters = iterates(AsyncClient.list_counters)
    set_counter = waits(AsyncClient.set_counter)
    delete_counter = waits(AsyncClient.delete_counter)

    explain = waits(AsyncClient.explain)
    outliers = waits(AsyncClient.outliers)
    jumps = waits(AsyncClient.jumps)
    ban = waits(AsyncClient.ban)
    unban = waits(AsyncClient.unban)
    ban_status = waits(AsyncClient.ban_status)
    disqualifications = iterates(AsyncClient.disqualifications)
    disqualify = waits(AsyncClient.disqualify)
    reinstate = waits(AsyncClient.reinstate)
    erase = waits(AsyncClient.erase)
    erasure = waits(AsyncClient.erasure)

    create = waits(AsyncClient.create)
    define = waits(AsyncClient.define)
    update = waits(AsyncClient.update)
    board = waits(AsyncClient.board)
    boards = iterates(AsyncClient.boards)
    family_boards = iterates(AsyncClient.family_boards)
    windows = iterates(AsyncClient.windows)
    request = waits(AsyncClient.request)
    flush = waits(AsyncClient.flush)
    rejected = waits(AsyncClient.rejected)
    discard_rejected = waits(AsyncClient.discard_rejected)

    _result_steps = iterates(AsyncClient._result_steps)

    def final_results(
        self, store: Store, *, board: str | None = None, name: str = "tallyring"
    ) -> Iterator[FinalResult]:
        """As in AsyncClient. The store is used on the calling thread, as SQLite requires."""
        for step in self._result_steps(board, name):
            if isinstance(step, StoreCall):
                step.result = step.run(store)
            else:
                yield step

    @property
    def tally(self) -> Tally:
        """Aggregates frequent increments in memory and sends them once per second."""
        return self._client.tally
