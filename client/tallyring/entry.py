"""An entry: one write, which carries its time and its key from the moment it is made."""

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
    """One write to one board. Sent again as it is, to any region, it counts once.

    Args:
        board, member: whose score it changes.
        add: on `sum`, `mean` and `trend` boards.
        score: on `best` and `latest` boards.
        actor: on `distinct` boards (who likes it; `present=False`: no longer) and `unique` ones.
        data: on `best` and `latest` boards, up to 1 KiB of JSON that is shown with the score.
        at: when it happened, by default now: a datetime, or ms since 1970.
        key: names the entry, by default at random. Give your own, such as a match's id, where the
            same event may reach you twice; then give its `at` as well.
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
        """The entry as JSON has it: of requests, and of the outbox."""
        values = {its.name: getattr(self, its.name) for its in fields(self)}
        return {name: value for name, value in values.items() if value is not None}
