"""The action that lists the closed windows of all boards that are waiting for certification."""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from agent.boards.finals import certified_series
from agent.finals.deadline import deadline_ms
from agent.finals.steps import closed_windows, waits
from agent.region.shard_windows import windows_elsewhere
from agent.service.answers import time_text
from agent.service.dispatch import Context, Merged, Request, action
from agent.store.finals import final_in
from agent.store.snapshot import SqliteSnapshot


class PendingWindowAnswer(msgspec.Struct):
    """A closed window whose newest version is not certified.

    waits_for: the agents that certification is waiting for.
    deadline: when a majority may certify it; null without `certify_after`, or after an override.
    """

    board: str
    window: str
    waits_for: list[str]
    deadline: str | None


class PendingWindowsAnswer(msgspec.Struct):
    """All pending windows, sorted by board and window. Includes those older than `keep`."""

    windows: list[PendingWindowAnswer]


def _merge(
    _context: Context, _request: Request, answers: Sequence[PendingWindowsAnswer]
) -> PendingWindowsAnswer:
    merged: dict[tuple[str, str], PendingWindowAnswer] = {}
    for answer in answers:
        for part in answer.windows:
            window = merged.setdefault((part.board, part.window), part)
            window.waits_for = sorted({*window.waits_for, *part.waits_for})
    return PendingWindowsAnswer([merged[key] for key in sorted(merged)])


@action("admin", placement=Merged(_merge))
async def list_pending_finals(context: Context, _: Request) -> PendingWindowsAnswer:
    """List the closed windows of all boards that are waiting for certification."""
    services = context.services
    series = certified_series(services.queue.state.catalog)
    elsewhere = await windows_elsewhere(services.shards, services.queue, series)
    state = services.queue.state

    def read(snapshot: SqliteSnapshot) -> list[PendingWindowAnswer]:
        windows = []
        for space in closed_windows({*snapshot.spaces(), *elsewhere}, state):
            final, placed = final_in(snapshot, space), state.catalog.placed(space)
            if placed is None or final.certified_by(()):
                continue
            deadline = None if final.version else time_text(deadline_ms(space, state))
            waits_for = list(waits(space, final, state).agents)
            windows.append(
                PendingWindowAnswer(placed.board.name, placed.window.id, waits_for, deadline)
            )
        return sorted(windows, key=lambda each: (each.board, each.window))

    return PendingWindowsAnswer(await services.readers.read(read))
