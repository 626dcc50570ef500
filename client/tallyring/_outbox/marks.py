"""Tracks which queued entries no region has received, so that they count even after a long outage.

Agents reject a key that is older than `key_retention`. An entry that is marked UNSENT cannot be a
duplicate, so it is then sent again without its key, and with its original time.

The invariant: an entry is marked UNSENT only while no request can have stored it. So the mark is
replaced on disk before each request, and restored only if the request certainly stored nothing. A
crash in between leaves the entry with the cautious mark.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Mapping, Sequence
from contextlib import suppress
from contextvars import Context
from typing import Any, Protocol, TypeAlias, TypeVar

from tallyring._host.background import Background
from tallyring._http.transport import Guard
from tallyring._outbox.outbox import Mark, Outbox
from tallyring.answers import Written
from tallyring.entry import Entry
from tallyring.errors import KeyExpired, Refused, TallyringError, refusal

T = TypeVar("T")
Result: TypeAlias = Written | Refused
_UNKNOWN_OUTCOME = {
    "code": "key_expired",
    "detail": "the entry was sent without its expired key, and may have been counted",
    "definite": False,
}


class Send(Protocol):
    """`Sender.send_queued`."""

    def __call__(
        self, entries: Sequence[Entry], guard: Guard, /, *, without_keys: bool
    ) -> Coroutine[Any, Any, Sequence[Result]]: ...


class MarkingSender:
    """Sends an outbox's entries and maintains their marks, while this process has the claim."""

    def __init__(self, outbox: Outbox, background: Background, send: Send) -> None:
        self._outbox, self._background, self._send = outbox, background, send
        self._has_failed = False

    async def send(
        self, entries: Mapping[int, Entry], *, without_keys: bool
    ) -> tuple[dict[int, Result], list[int]]:
        """Send entries, by sequence number, in one request.

        Returns:
            The results, and instead of a result the numbers of the entries to send without keys.
        """
        marks = await self._on_disk(self._outbox.marks, [*entries])
        unsent = [number for number in entries if marks.get(number) is Mark.UNSENT]
        sendable = [number for number in entries if marks.get(number) is not Mark.KEYLESS]
        if unsent:
            # An empty request waits for the outage to end. Entries would lose their marks to every
            # timeout and every error from a proxy, and to a crash during the retries.
            if not without_keys and (self._outbox.is_file or self._has_failed):
                await self._request([], without_keys=False)
            await self._mark(unsent, Mark.KEYLESS if without_keys else Mark.SENT)
        if without_keys:
            sendable = unsent
        received: dict[int, Result] = {}
        try:
            if sendable:
                batch = [entries[number] for number in sendable]
                outcomes = await self._request(batch, without_keys=without_keys)
                received = dict(zip(sendable, outcomes, strict=True))
        except TallyringError as error:
            if error.definite:
                await self._restore(unsent)
            raise
        still_unsent = [number for number in unsent if _stored_nothing(received[number])]
        await self._restore(still_unsent)
        results = {each: received.get(each) or refusal(_UNKNOWN_OUTCOME, 410) for each in entries}
        if without_keys:
            return results, []
        expired = [number for number in still_unsent if isinstance(results[number], KeyExpired)]
        for number in expired:
            del results[number]
        return results, expired

    async def _request(self, entries: Sequence[Entry], *, without_keys: bool) -> Sequence[Result]:
        sending = self._send(entries, self._require_claim, without_keys=without_keys)
        self._has_failed = True
        # Use an empty context: this task has the tracing context of whichever caller started it.
        results = await asyncio.create_task(sending, context=Context())
        self._has_failed = False
        return results

    async def _mark(self, numbers: Sequence[int], mark: Mark) -> None:
        await self._require_claim()
        await self._on_disk(self._outbox.mark, numbers, mark)

    async def _restore(self, numbers: Sequence[int]) -> None:
        """A failure leaves the cautious mark, and must not hide the other entries' results."""
        if numbers:
            with suppress(TallyringError):
                await self._mark(numbers, Mark.UNSENT)

    async def _require_claim(self) -> None:
        """Raise if another process has the claim: a resent like could undo its later unlike."""
        if not await self._on_disk(self._outbox.renew):
            raise TallyringError("this process stalled, and another took over the outbox")

    async def _on_disk(self, function: Callable[..., T], *args: object) -> T:
        return await asyncio.wrap_future(self._background.disk.submit(function, *args))


def _stored_nothing(result: Result) -> bool:
    return isinstance(result, Refused) and result.definite
