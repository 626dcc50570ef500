"""Checks in the background whether a failed region responds again, so that no call waits for it."""

from __future__ import annotations

import json
from collections.abc import Callable, Coroutine
from time import monotonic
from typing import Any

from tallyring._host.timer import Timer
from tallyring._http.exchange import Connections, OutOfTime, Request, Response
from tallyring._http.regions import Call, Region
from tallyring.errors import Unreachable

TIMEOUT_S = 2.0

Submit = Callable[[Coroutine[Any, Any, None]], object]
"""Starts a coroutine on an event loop that outlives the application's."""


def start_probes(call: Call, connections: Connections, submit: Submit) -> None:
    """Probe the failed regions that a call passed over."""
    for region in call.take_probes(monotonic()):
        probe = _probe(connections, region)
        try:
            submit(probe)
        except (OSError, RuntimeError):  # no thread can start, so a call must try it
            probe.close()
            region.reopen()


async def _probe(connections: Connections, region: Region) -> None:
    began = monotonic()
    if await _would_delay_calls(connections, region):
        region.failed(monotonic(), began, timed_out=True)
    else:
        region.reopen()


async def _would_delay_calls(connections: Connections, region: Region) -> bool:
    """Any other prompt outcome is left to a call: a proxy may serve only the API's paths."""
    # An agent that is starting, or whose disk stalls, is alive but keeps requests waiting.
    query = {} if region.takes_writes else {"for": "reads"}
    request = Request("GET", "/readyz", TIMEOUT_S, query)
    try:
        response = await connections.send(region.url, request, Timer(share_s=TIMEOUT_S))
    except Unreachable as error:
        return error.timed_out
    except OutOfTime:
        return True
    return _is_not_ready(response)


def _is_not_ready(response: Response) -> bool:
    try:
        document = json.loads(response.content)
    except ValueError:
        return False
    return isinstance(document, dict) and document.get("ready") is False
