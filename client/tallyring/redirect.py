"""Points an existing client at a test's agents. The pytest fixture's `attach` calls it."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory

from tallyring.blocking import Client
from tallyring.client import AsyncClient
from tallyring.entry import Clock


@contextmanager
def redirected(client: Client | AsyncClient, urls: Sequence[str], clock: Clock) -> Iterator[None]:
    """Give `client` the state of a new one with the same options, and restore it afterwards.

    Nothing that is queued or tallied passes between the two states.
    """
    original: object = client._client if isinstance(client, Client) else client
    if not isinstance(original, AsyncClient) or original._owner is not None:
        raise TypeError("client: expected a Client or AsyncClient that is not a player's view")
    saved = vars(client).copy()
    with TemporaryDirectory(prefix="tallyring-") as folder:
        outbox = original._outbox and Path(folder, "outbox")
        with Client(urls, outbox=outbox, clock=clock, **original._options) as substitute:
            state = vars(substitute._client if client is original else substitute)
            vars(client).update(state)
            try:
                yield
            finally:
                substitute._client._delivery.release_current_loop()
                substitute.close()  # its callbacks may still write through `client`
                vars(client).update({name: saved[name] for name in state})
