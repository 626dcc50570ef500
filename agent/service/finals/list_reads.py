"""Reads the list of a certificate, and has it fetched if it is missing or corrupt."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

from agent.boards.finals.protocol import Certificate
from agent.errors import NotFound, Unavailable
from agent.service.finals.lookup import RequestedFinal, check_kept
from agent.service.services import Services
from agent.store.lists.list_file import ListReader, StoredList

Result = TypeVar("Result")
FETCH_WAIT_S = 5.0  # below the timeout of calls between shards


async def read_list(
    services: Services,
    requested: RequestedFinal,
    certificate: Certificate,
    read: Callable[[ListReader], Result],
    fetch_wait_s: float = FETCH_WAIT_S,
) -> Result:
    """Run a function over a list, on a thread. Erased names are hidden from it.

    Raises:
        Unavailable: (`busy`) the list is still being fetched.
        NotFound: no reachable agent has it, and it is not the current one.
        Gone: it has been deleted since the lookup.
    """
    held, supply = requested.held(certificate), services.supply
    check_kept(services, requested)
    for is_retry in (False, True):
        try:
            return await asyncio.to_thread(_read, services, held, read)
        except ValueError:
            check_kept(services, requested)
            if is_retry or supply.has_failed(held):
                break
            await supply.wait_for(held, fetch_wait_s)
    if certificate != requested.final.in_force and supply.has_failed(held):
        raise NotFound(
            "not_certified",
            f"version: this agent has no rows of version {certificate.version} of"
            f" {requested.window}",
            hint="query an agent that was in the ring when this version was certified",
        )
    raise Unavailable(
        "busy",
        f"{requested.window} is certified, but its rows are still being fetched from peers",
        hint="retry in a second, or use another agent",
    )


def _read(services: Services, held: StoredList, read: Callable[[ListReader], Result]) -> Result:
    with services.async_store.store.lists.open(
        held, services.queue.state.erased.in_space(held.space).closed
    ) as reader:
        return read(reader)
