"""The status of an agent, as recorded in its ring membership cell."""

from __future__ import annotations

from enum import IntEnum


class Status(IntEnum):
    """An agent's membership status. Within an epoch, it only advances."""

    ACTIVE = 0
    LEAVING = 1
    REMOVED = 2
