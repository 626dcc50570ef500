"""Detects windows that stay unreadable although Redis responds, whatever the cause.

Work starts from a failed read, which is repeated in the background until it succeeds or its window
is gone. Unlike `ReadHealth`, this does not affect readiness: the other windows are still served,
and every agent that shares the Redis would fail alike.
"""

from __future__ import annotations

import asyncio
import time
from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import NoReturn

import structlog

from agent.boards.catalog import BoardWindow
from agent.errors import Refused, Unavailable

RETRY_S = 2.0
ALARM_S = 60.0
WINDOWS_MAX = 16  # followed at once; another one takes a free place at its next failed read

logger = structlog.get_logger()


@dataclass(slots=True)
class _Failure:
    """A failed read. `detail` is the latest error, and `since_s` the time of the first."""

    board_window: BoardWindow
    read: Callable[[], Awaitable[object]]
    detail: str
    since_s: float
    is_lasting: bool = False


class UnreadableWindows:
    """The windows whose reads fail in this process."""

    def __init__(self) -> None:
        self._failures: dict[tuple[str, str], _Failure] = {}
        self._has_failures = asyncio.Event()

    def failed(
        self, board_window: BoardWindow, error: Unavailable, read: Callable[[], Awaitable[object]]
    ) -> None:
        """Note a read that has failed, which `run` may repeat."""
        # Clients get no error for a missing copy of yesterday, and a range is dropped when unread.
        if board_window.day is not None or board_window.is_range:
            return
        key = board_window.board.name, board_window.window.id
        if key not in self._failures and len(self._failures) < WINDOWS_MAX:
            self._failures[key] = _Failure(board_window, read, error.detail, time.monotonic())
            self._has_failures.set()

    def problem(self) -> str | None:
        """Which window has been unreadable for ALARM_S, and what to do; None if there is none."""
        lasting = [(key, each) for key, each in self._failures.items() if each.is_lasting]
        if not lasting:
            return None
        (board, window), failure = lasting[0]
        more = f" and at least {len(lasting) - 1} more" if lasting[1:] else ""
        return (
            f"cannot read window {window!r} of board {board!r}{more} for over {ALARM_S:.0f} s:"
            f" {failure.detail}. Unless a rebuild is in progress, check that every shard is"
            " running, then run 'tallyring rebuild' against this region; if that does not help,"
            " restart the agent"
        )

    async def run(self, is_current: Callable[[BoardWindow], bool]) -> NoReturn:
        """Repeat the failed reads until cancelled.

        Args:
            is_current: whether clients can still request a window with this definition.
        """
        while True:
            await self._has_failures.wait()
            await asyncio.sleep(RETRY_S)
            for key, failure in [*self._failures.items()]:
                detail = await _error_of(failure.read) if is_current(failure.board_window) else None
                if detail is None:
                    del self._failures[key]
                    continue
                failure.detail = detail
                if not failure.is_lasting and time.monotonic() - failure.since_s >= ALARM_S:
                    failure.is_lasting = True
                    logger.warning("window_unreadable", board=key[0], window=key[1], error=detail)
            if not self._failures:
                self._has_failures.clear()


async def _error_of(read: Callable[[], Awaitable[object]]) -> str | None:
    try:
        await read()
    except Unavailable as error:
        return error.detail
    except Refused:
        pass  # another shard no longer has the window
    except Exception:  # a client's read would fail with 500; it must not stop the agent
        logger.exception("rank_read_retry_failed")
        return "an internal error; see the log"
    return None
