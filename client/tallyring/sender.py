"""Sends entries to the write routes, and tracks which of them were accepted."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import replace
from math import inf
from time import monotonic
from typing import Any, Literal, TypeAlias

from tallyring.answers import Written, answer
from tallyring.entry import Entry
from tallyring.errors import (
    Malformed,
    NoKeys,
    NotCounted,
    RateLimited,
    Refused,
    TallyringError,
    TooLarge,
    Unavailable,
    refusal,
)
from tallyring.lanes import Kind
from tallyring.regions import Call
from tallyring.transport import Guard, Transport, path_of

KEYLESS_S = 60.0  # how long to remember that a board rejects keys
BOARDS_MAX = 10_000  # such boards that are remembered
ENTRIES_PATH = "/v1/entries"

Ack: TypeAlias = Literal["local", "replicated"]


class PendingWrite:
    """The progress of one write. With shards, an agent can accept only some of its entries.

    is_definite: no attempt has stored anything.
    """

    def __init__(self, entries: Sequence[Entry]) -> None:
        self._entries = entries
        self._accepted: dict[int, Written] = {}
        self._positions: list[str] = []
        self._region = ""
        self.is_definite = True

    @property
    def pending(self) -> tuple[Entry, ...]:
        """The entries that no region has acknowledged."""
        return tuple(self._entries[index] for index in self._pending_indexes())

    def accept(self, response: Mapping[str, Any], region: str) -> None:
        """Record the response to a request with the pending entries."""
        receipt = {"position": response["position"], "region": region}
        for index, outcome in zip(self._pending_indexes(), response["entries"], strict=True):
            if outcome is not None:
                self._accepted[index] = answer(Written, outcome | receipt)
        self._positions.append(response["position"])
        self._region, self.is_definite = region, False

    def result(self) -> Written:
        """The outcome, in which pending entries are reported as queued."""
        outcomes = [
            self._accepted.get(index) or Written(member=entry.member, queued=True)
            for index, entry in enumerate(self._entries)
        ]
        if len(outcomes) == 1:
            return outcomes[0]
        if self.pending:
            return Written(member=outcomes[0].member, queued=True, entries=outcomes)
        position = ",".join(self._positions)  # each response covers different shards
        return replace(outcomes[0], position=position, region=self._region, entries=outcomes)

    def _pending_indexes(self) -> list[int]:
        return [index for index in range(len(self._entries)) if index not in self._accepted]


class Sender:
    """Sends entries, without their keys on `trend` boards, which reject them."""

    def __init__(self, transport: Transport, timeout_s: float, retry_rate_limited: bool) -> None:
        self._transport = transport
        self._retry_rate_limited = retry_rate_limited
        self._timeout_s = timeout_s
        self._keyless_until: dict[str, float] = {}  # by board

    async def send(self, write: PendingWrite, wait_max_s: float, ack: Ack) -> None:
        """Send the pending entries until none is left, or raise why that failed."""
        deadline, call = monotonic() + self._timeout_s, None
        while entries := write.pending:
            documents = [*map(self._document, entries)]
            # After `not_replicated`, a retry without a key would certainly count twice.
            repeatable = ack == "local" or all("key" in document for document in documents)
            call = call or self._transport.call(
                deadline - monotonic(),
                writes=True,
                wait_max_s=wait_max_s,
                retry_rate_limited=self._retry_rate_limited,
            )
            call.repeatable = repeatable
            try:
                await self._attempt(call, write, documents, ack)
            except TallyringError as error:
                write.is_definite = write.is_definite and error.definite
                if not isinstance(error, NoKeys) or not self._drops_keys(entries, error):
                    raise
                call = None  # it would raise this error again at its deadline

    async def _attempt(
        self, call: Call, write: PendingWrite, documents: list[dict[str, Any]], ack: Ack
    ) -> None:
        """Get one response. If some shards failed, raise or prepare `call` for the next attempt."""
        path, body = ENTRIES_PATH, {"entries": documents}
        if len(documents) == 1:
            path, body = path_of("boards", documents[0].pop("board"), "entries"), documents[0]
        query = {} if ack == "local" else {"ack": ack}
        response = await self._transport.answer(call, "POST", path, body, query)
        write.accept(response, call.region.url)
        if problems := response.get("refused"):
            error = min((refusal({**each, "errors": problems}) for each in problems), key=_priority)
            # Older agents omit `definite`, so it is inferred from the code.
            inferred = isinstance(error, RateLimited) or not isinstance(error, Unavailable)
            error.definite = all(each.get("definite", inferred) for each in problems)
            call.failed(call.region, error, monotonic())

    async def send_queued(self, entries: Sequence[Entry], guard: Guard) -> list[Written | Refused]:
        """Send entries from the outbox. Each is accepted or rejected independently."""
        body, query = {"entries": [*map(self._document, entries)]}, {"partial": "true"}
        call = self._transport.call(self._timeout_s, writes=True)
        try:
            response = await self._transport.answer(
                call, "POST", ENTRIES_PATH, body, query, guard=guard, kind=Kind.OUTBOX
            )
        except (Malformed, TooLarge) as error:  # one entry can invalidate the whole request
            if len(entries) == 1:
                return [error]
            half = len(entries) // 2
            first = await self.send_queued(entries[:half], guard)
            return first + await self.send_queued(entries[half:], guard)
        refused = {problem["index"]: refusal(problem) for problem in response.get("refused", ())}
        for index, problem in refused.items():
            if isinstance(problem, NoKeys) and self._drops_key(entries[index]):
                refused[index] = refusal({"code": "not_counted"})  # the next pass resends it
        return [
            refused.get(index) or answer(Written, outcome | {"position": response["position"]})
            for index, outcome in enumerate(response["entries"])
        ]

    def _document(self, entry: Entry) -> dict[str, Any]:
        document = entry.document()
        if entry.add is not None and monotonic() < self._keyless_until.get(entry.board, -inf):
            del document["key"]
        return document

    def _drops_keys(self, entries: Sequence[Entry], error: NoKeys) -> bool:
        """Apply `_drops_key` to the entries that an error names."""
        problems = error.document.get("errors") or [{"index": 0, "code": error.code}]
        rejected = [entries[each["index"]] for each in problems if each["code"] == error.code]
        return any([*map(self._drops_key, rejected)])

    def _drops_key(self, entry: Entry) -> bool:
        """Remember that an entry's board rejects keys. False if resending the entry cannot help."""
        if entry.add is None:
            return False
        if len(self._keyless_until) >= BOARDS_MAX:
            self._keyless_until.clear()
        self._keyless_until[entry.board] = monotonic() + KEYLESS_S
        return True


def _priority(error: Refused) -> tuple[bool, ...]:
    """Orders the errors of a partial write: permanent ones first, then unknown outcomes."""
    return (
        isinstance(error, NotCounted),
        isinstance(error, NoKeys),
        isinstance(error, Unavailable),
        isinstance(error, RateLimited),
    )
