"""Parses an agent's server-sent events, including the comments that report its state."""

from __future__ import annotations

from collections import deque

from tallyring._host.timer import Timer
from tallyring._http.exchange import Exchange


class Events:
    """The events of one response."""

    def __init__(self, exchange: Exchange) -> None:
        self._exchange = exchange
        self._lines, self._rest = deque[bytes](), b""

    async def next(self, timer: Timer) -> dict[str, str] | None:
        """The next event's fields, or None at the end. A comment has the empty name."""
        fields = dict[str, str]()
        while True:
            while not self._lines:
                if not (chunk := await self._exchange.read(timer)):
                    return None
                *lines, self._rest = (self._rest + chunk).split(b"\n")
                self._lines.extend(lines)
            text = self._lines.popleft().removesuffix(b"\r").decode(errors="replace")
            if not text:
                return fields
            name, _, value = text.partition(":")
            fields[name] = value.removeprefix(" ")
