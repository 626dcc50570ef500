"""Records why erasures wait, for the `erasure_waits` alarm."""

from __future__ import annotations

import time
from collections.abc import Hashable
from typing import NamedTuple

GRACE_S = 10.0  # a shorter wait is part of normal operation


class Wait(NamedTuple):
    """Why erasures cannot finish: a clause that follows "because", and an imperative."""

    cause: str
    remedy: str


class Waits:
    """The current obstacles, each under a key of the caller's choice.

    Call `note` after every attempt that fails, and `clear` once the obstacle is gone. An obstacle
    is reported when it is still noted GRACE_S after the first time.
    """

    def __init__(self) -> None:
        self._since_s: dict[Hashable, float] = {}
        self._lasting: dict[Hashable, Wait] = {}

    def note(self, key: Hashable, cause: str, remedy: str) -> None:
        """Record that an attempt was blocked."""
        now_s = time.monotonic()
        if now_s - self._since_s.setdefault(key, now_s) >= GRACE_S:
            self._lasting[key] = Wait(cause, remedy)

    def clear(self, key: Hashable) -> None:
        """Forget an obstacle, if it was noted."""
        self._since_s.pop(key, None)
        self._lasting.pop(key, None)

    def lasting(self) -> list[Wait]:
        """The obstacles to report."""
        return list(self._lasting.values())
