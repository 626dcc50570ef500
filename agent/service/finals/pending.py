"""The action that lists the closed windows of all boards that are waiting for certification."""

from __future__ import annotations

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.finals.protocol import Final
from agent.finals.deadline import deadline_ms
from agent.finals.progress import CertificationProgress
from agent.finals.shard_calls import PartQuery, other_parts
from agent.finals.steps import gets_final, is_closed, waits
from agent.service.answers import time_text
from agent.service.dispatch import Context, Request, action
from agent.service.finals.names import name_of
from agent.store.lists.marks import final_in
from agent.store.snapshot import SqliteSnapshot


class PendingWindowAnswer(msgspec.Struct):
    """A closed window whose newest version is not certified.

    waits_for: the agents that certification is waiting for.
    deadline: when a majority may certify it; null without `certify_after`, or after an override.
    progress: present while this agent's own work on the window takes a while.
    """

    board: str
    window: str
    waits_for: list[str]
    deadline: str | None
    progress: CertificationProgress | UnsetType = UNSET


class PendingWindowsAnswer(msgspec.Struct):
    """All pending windows, sorted by board and window. Includes those older than `keep`."""

    windows: list[PendingWindowAnswer]


@action("admin", placement="policy")
async def list_pending_finals(context: Context, _: Request) -> PendingWindowsAnswer:
    """List the closed windows of all boards that are waiting for certification."""
    services, certifier = context.services, context.services.certifier
    await certifier.survey_shards()
    state = services.queue.state
    elsewhere = {
        space for each in state.catalog for space in certifier.windows_elsewhere(each.name)
    }
    now_ms = services.board_now_ms()

    def is_due(space: bytes) -> bool:
        """By time too, because an agent sets no close marks until it has caught up."""
        board_window = state.catalog.window_of(space)
        if board_window is None or not gets_final(space, state):
            return False
        return is_closed(space, state.agent, state) or board_window.closes_ms <= now_ms

    def read(snapshot: SqliteSnapshot) -> dict[bytes, tuple[str, Final]]:
        spaces = filter(is_due, elsewhere.union(snapshot.spaces()))
        return {
            space: (name_of(snapshot, space), final)
            for space in spaces
            if not (final := final_in(snapshot, space)).certified_by(())
        }

    finals, windows = await services.async_store.read(read), []
    parts = await other_parts(services.shards, [*map(PartQuery, finals)])
    for (space, (name, final)), others in zip(finals.items(), parts, strict=True):
        if (board_window := state.catalog.window_of(space)) is not None:
            deadline = None if final.version else time_text(deadline_ms(space, state))
            waits_for = [*waits(space, final, state, others).agents]
            board, progress = board_window.board.name, certifier.progress(space) or UNSET
            windows.append(PendingWindowAnswer(board, name, waits_for, deadline, progress))
    return PendingWindowsAnswer(sorted(windows, key=lambda each: (each.board, each.window)))
