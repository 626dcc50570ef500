"""Sends the idempotent batches of a long transfer, a few at a time."""

from __future__ import annotations

from collections import deque
from collections.abc import Callable, Iterable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import suppress
from functools import partial
from typing import Any, TypeVar

from agent.pairs import is_family
from cluster.commands.common.api import Api, segment
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import CommandError

Batch = TypeVar("Batch")


def pipelined(
    batches: Iterable[Batch], send: Callable[[Batch], dict[str, Any]], in_flight: int
) -> Iterator[tuple[Batch, dict[str, Any]]]:
    """Send batches with retries, and yield each with its response, in order."""
    pending = deque[tuple[Batch, Future[dict[str, Any]]]]()
    with ThreadPoolExecutor(in_flight) as pool:
        for batch in batches:
            pending.append((batch, pool.submit(with_retries, partial(send, batch))))
            if len(pending) == in_flight:
                oldest, response = pending.popleft()
                yield oldest, response.result()
        for batch, response in pending:
            yield batch, response.result()


def wait_for_ranks(api: Api, board: str, window: str | None, positions: Iterable[str]) -> None:
    """Let the next command see these writes. They are durable even if Redis is down."""
    route = "boards" if is_family(board) else "entries"
    read = partial(api.get, f"/v1/boards/{segment(board)}/{route}", window=window, limit=1)
    with suppress(CommandError):
        for position in positions:
            with_retries(partial(read, after=position))
