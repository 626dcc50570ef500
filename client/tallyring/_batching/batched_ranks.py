"""Reads single ranks, merged with concurrent ones into `POST /v1/ranks`."""

from __future__ import annotations

from functools import partial
from time import monotonic
from typing import Any

from tallyring._batching.batcher import Batcher, Part
from tallyring._http.lanes import Kind
from tallyring._http.regions import Call
from tallyring._http.transport import Guard, Query, Transport, path_of
from tallyring.arguments import is_range
from tallyring.batch_reads import READS_PATH
from tallyring.errors import Refused, refusal

HOLD_S = 0.01  # the longest that a rank waits for others to merge with
NEIGHBORS_MAX = 10  # a rank with more would delay the others


def is_mergeable(read: Part) -> bool:
    """Whether a read certainly means the same in JSON as in a query string, and is quick."""
    if is_range(read.get("window")):
        return False
    neighbors = read.get("neighbors")
    if type(neighbors) is not int or not 0 <= neighbors <= NEIGHBORS_MAX:
        return False
    names = [read.get("board"), read["member"], read.get("window", "-"), read.get("group", "-")]
    if not all(type(name) is str and name for name in names):
        return False
    return type(read.get("exact", True)) is bool


class BatchedRanks:
    """Reads ranks that wait for no write and count toward no player's limit."""

    def __init__(self, transport: Transport, timeout_s: float) -> None:
        self._transport, self._timeout_s = transport, timeout_s
        self._batcher = Batcher[dict[str, Any]](transport, Kind.RANKS, self._read_batch, HOLD_S)

    async def read(self, read: Part, query: Query) -> dict[str, Any]:
        """Return a rank's JSON. `read` is its item in a batch, and `query` its options alone."""
        began_at = monotonic()
        await self._transport.admit(Kind.RANKS, began_at)
        call = self._transport.call(self._timeout_s, began_at=began_at, ranks=True)
        return await self._batcher.run(call, read, partial(self._read_alone, call, read, query))

    async def _read_alone(self, call: Call, read: Part, query: Query) -> Any:
        path = path_of("boards", read["board"], "entries", read["member"])
        return await self._transport.answer(call, "GET", path, None, query)

    async def _read_batch(
        self, call: Call, reads: list[Part], guard: Guard
    ) -> list[dict[str, Any] | Refused | None]:
        body = {"reads": reads}
        response = await self._transport.answer(call, "POST", READS_PATH, body, guard=guard)
        return [_outcome(document) for _, document in zip(reads, response["reads"], strict=True)]


def _outcome(document: dict[str, Any]) -> dict[str, Any] | Refused | None:
    """An unranked member is common, and has the same error in a batch as alone."""
    if "code" not in document:
        return document
    return refusal(document, document["status"]) if document["code"] == "not_ranked" else None
