"""Past ranges: ended windows that accept imported results, and never get final standings.

A range is a permanent marker among the board's definition cells, like that of a finished rewind.
Each shard writes it before the first imported cell, so no agent sees such a cell without it.

A longer `grace` could not do this: closed windows never reopen, and a sharded ring closes them as
soon as their board is defined. They would also be certified, and paid, afterwards.

Close marks still promise what certification and expiry need. A window joins a range only if it has
no final standings and awaits none (agent/region/past_windows.py). Cells that reach an expired
window are discarded everywhere, like the rest of it.
"""

from __future__ import annotations

import re
from collections.abc import Iterable
from typing import NamedTuple

from agent.boards.windows.series import Window
from agent.crdt.adjustment import PAST_MARKER

_MARKER = re.compile(re.escape(PAST_MARKER) + rb":(\d+):(-?\d+):(-?\d+):([ -~]+)")


class PastRange(NamedTuple):
    """The windows of the series `name` from `start_ms` up to, but not including, `end_ms`."""

    generation: int
    name: str
    start_ms: int
    end_ms: int

    @property
    def marker(self) -> bytes:
        """The slot that records it. The format is frozen."""
        text = f":{self.generation}:{self.start_ms}:{self.end_ms}:{self.name}"
        return PAST_MARKER + text.encode()

    def covers(self, window: Window) -> bool:
        """Whether a window of its series is part of it."""
        return self.start_ms <= window.start_ms and window.end_ms <= self.end_ms


def past_ranges(board_slots: Iterable[bytes], generation: int, name: str) -> tuple[PastRange, ...]:
    """The ranges of one series that a board's definition cells record."""
    ranges = (
        PastRange(int(match[1]), match[4].decode(), int(match[2]), int(match[3]))
        for match in map(_MARKER.fullmatch, board_slots)
        if match
    )
    return tuple(
        sorted(each for each in ranges if (each.generation, each.name) == (generation, name))
    )
