"""Reports which boards wait for a rebuild, and estimates the remaining time."""

from __future__ import annotations

import math
import time
from collections.abc import Sequence
from typing import NamedTuple

from agent.projection.window import Filling

WINDOW_MEMBERS = 50  # the fixed cost of a window, as a number of members
SAMPLE_MIN_S = 2.0  # a shorter sample is mostly set-up


class Throughput:
    """The windows and members that were completed since the rebuild queue was last empty."""

    def __init__(self) -> None:
        self.began_s = time.monotonic()
        self.windows = self.members = 0

    def completed(self, filling: Filling) -> None:
        """Count a window. As in all progress figures, computed windows add no members."""
        self.windows += 1
        self.members += 0 if filling.board_window.computed else filling.members


class Outlook(NamedTuple):
    """The fields of `RanksAnswer` that say which boards are served, and when the others will be."""

    boards: int
    unserved: list[str]
    unserved_past: list[str]
    open_left_s: int | None
    left_s: int | None


def outlook_of(boards: int, fillings: Sequence[Filling], throughput: Throughput) -> Outlook:
    """Describe backfills, which are given in the order of the queue."""
    queued = [each for each in fillings if not each.served and not each.is_routine]
    elapsed_s = time.monotonic() - throughput.began_s
    done = throughput.members + WINDOW_MEMBERS * throughput.windows
    done += sum(each.members for each in queued)

    def seconds(ahead: Sequence[Filling]) -> int | None:
        if not ahead:
            return 0
        if not done or elapsed_s < SAMPLE_MIN_S or any(each.total is None for each in ahead):
            return None
        left = sum(WINDOW_MEMBERS + max(0, (each.total or 0) - each.members) for each in ahead)
        return math.ceil(left * elapsed_s / done)

    unserved = {each.id[0] for each in queued if not each.is_past}
    open_count = max((at for at, each in enumerate(queued, 1) if not each.is_past), default=0)
    return Outlook(
        boards,
        sorted(unserved),
        sorted({each.id[0] for each in queued} - unserved),
        seconds(queued[:open_count]),
        seconds(queued),
    )
