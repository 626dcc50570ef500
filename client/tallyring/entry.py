"""Entries: writes that keep their timestamp and idempotency key across retries."""

from __future__ import annotations

import secrets
import time
from dataclasses import dataclass, field, fields
from datetime import datetime
from typing import Any

COUNTERS = "counters"
"""The built-in board whose members are the counters."""


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _new_key() -> str:
    return secrets.token_urlsafe(16)


@dataclass(frozen=True, slots=True, kw_only=True)
class Entry:
    """One write to one board.

    Resending the same Entry to any region counts it once, except on `trend` boards, which do not
    store idempotency keys.

    Args:
        board, member: the score to change.
        add: the amount, on `sum`, `mean` and `trend` boards.
        score: the result, on `best` and `latest` boards.
        actor: who likes or visits the member, on `distinct` and `unique` boards.
        present: False removes the actor's like.
        data: up to 1 KiB of JSON returned with the score, on `best` and `latest` boards.
        at: the event time, as a datetime or Unix milliseconds. Defaults to now.
        key: the idempotency key, random by default. If your service can receive an event twice,
            pass its ID here and its time as `at`: deduplication needs both.
    """

    board: str = field(kw_only=False)
    member: str = field(kw_only=False)
    add: int | None = None
    score: int | None = None
    actor: str | None = None
    present: bool | None = None
    data: Any = None
    at: datetime | int = field(default_factory=_now_ms)
    key: str = field(default_factory=_new_key)

    def __post_init__(self) -> None:
        """Keep the time in ms, as it is sent. Files of outboxes may also have it as text."""
        at: Any = self.at
        if isinstance(at, str):
            at = datetime.fromisoformat(at)
        if isinstance(at, datetime):
            at = at.timestamp() * 1000
        object.__setattr__(self, "at", int(at))

    def document(self) -> dict[str, Any]:
        """Return the JSON object used in requests and in the outbox."""
        values = {its.name: getattr(self, its.name) for its in fields(self)}
        return {name: value for name, value in values.items() if value is not None}
