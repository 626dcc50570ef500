"""How far this agent is with a window whose certification takes long."""

from __future__ import annotations

from collections.abc import Callable, Coroutine, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from itertools import count
from typing import Literal, TypeAlias

from agent.store.lists.list_file import Paced

REPORT_ROWS = 16_384  # between two reports

Stage: TypeAlias = Literal["queued", "sorting", "writing"]


@dataclass(slots=True)
class CertificationProgress:
    """This agent's current work on a window.

    stage: `sorting` the members, and then `writing` the list. A window is `queued` while another of
        a similar size has its turn.
    percent: of that stage; an estimate.
    """

    stage: Stage = "queued"
    percent: int = 0

    def __str__(self) -> str:
        return "queued" if self.stage == "queued" else f"{self.stage}, {self.percent}%"

    def begin(self, stage: Stage, rows: int) -> Callable[[int], Coroutine[None, None, None]]:
        """Start a stage; returns the function to which `counter` reports."""
        self.stage, self.percent = stage, 0

        async def report(done: int) -> None:
            self.percent = min(99, 100 * done // max(1, rows))

        return report


class Progresses(dict[bytes, CertificationProgress]):
    """The progress of each window that has a running step."""

    @contextmanager
    def of(self, space: bytes) -> Iterator[CertificationProgress]:
        """List a window within this context."""
        progress = self[space] = CertificationProgress()
        try:
            yield progress
        finally:
            self.pop(space, None)


def counter(rest: Paced, report: Callable[[int], None], rows_per_step: int) -> Paced:
    """Return a function to call after each step, which rests and sometimes reports the progress."""
    done = count(rows_per_step, rows_per_step)

    def step() -> None:
        rest()
        if (rows := next(done)) % REPORT_ROWS < rows_per_step:
            report(rows)

    return step
