"""Skips a periodic read while the cells and its arguments are unchanged."""

from __future__ import annotations

import time
from collections.abc import Callable
from typing import Concatenate, Generic, ParamSpec, TypeVar

from agent.store.async_store import AsyncStore
from agent.store.snapshot import SqliteSnapshot

Arguments = ParamSpec("Arguments")
Result = TypeVar("Result")

REUSE_S = 5.0  # so that an idle agent still notices a file that became unreadable


class RepeatedRead(Generic[Result]):
    """Runs a pure function of a snapshot's cells and of its arguments, or reuses its last result.

    Callers must not change the arguments or the result afterwards.
    """

    def __init__(self, async_store: AsyncStore) -> None:
        self._async_store = async_store
        self._last: tuple[object, float, Result] | None = None  # inputs, expiry and result

    async def run(
        self,
        function: Callable[Concatenate[SqliteSnapshot, Arguments], Result],
        /,
        *arguments: Arguments.args,
        **options: Arguments.kwargs,
    ) -> Result:
        """Return the function's result for the present cells. Raises as `AsyncStore.read`."""
        view, now_s = self._async_store.store.current_view(), time.monotonic()
        # A write or repair raises the lsn, and a deletion lowers the count.
        inputs = view.state.lsn, view.cells, function, arguments, options
        if self._last is None or now_s >= self._last[1] or inputs != self._last[0]:
            result = await self._async_store.read(
                lambda snapshot: function(snapshot, *arguments, **options)
            )
            self._last = inputs, now_s + REUSE_S, result
        return self._last[2]
