"""Feeds, histories and lists of counts, and changes of counters other than increments."""

from __future__ import annotations

from collections.abc import AsyncGenerator, Iterable
from datetime import date, datetime

from tallyring._http.transport import path_of
from tallyring.answers import Written, answer
from tallyring.arguments import to_id, with_ids
from tallyring.counters import CounterChange, ListedScore, Lookup, PeriodScore
from tallyring.entry import COUNTERS, unix_ms
from tallyring.errors import invalid
from tallyring.ids import Id
from tallyring.methods.corrections import CorrectionMethods


class CounterMethods(CorrectionMethods):
    """Scores without ranks."""

    async def lookup(
        self,
        board: str,
        members: Iterable[Id],
        *,
        actor: Id | None = None,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> Lookup:
        """The scores of up to 100 members, such as posts, and whether `actor` likes each."""
        body = with_ids({"members": _listed("members", members), "actor": actor})
        path = path_of("boards", board, "lookup")
        return answer(Lookup, await self._read(after, "POST", path, {"window": window}, body))

    async def history(
        self,
        board: str,
        member: Id,
        *,
        window: str | None = None,
        start: date | datetime | int | str | None = None,
        end: date | datetime | int | str | None = None,
        limit: int | None = None,
        after: Written | str | None = None,
    ) -> list[PeriodScore]:
        """A member's score in each period of a window such as "day", oldest first.

        `start` and `end` are inclusive: times, dates in the window's zone, or window IDs. `limit`
        keeps only the last periods; by default 30 if there is no `start`. The maximum is 1,000.
        """
        path = path_of("boards", board, "history", to_id("member", member))
        query = {"window": window, "start": _bound(start), "end": _bound(end), "limit": limit}
        response = await self._read(after, "GET", path, query, ranks=False)
        return [answer(PeriodScore, period) for period in response["periods"]]

    async def list_scores(
        self,
        board: str,
        *,
        prefix: str = "",
        window: str | None = None,
        after: Written | str | None = None,
        generation: int | None = None,
    ) -> AsyncGenerator[ListedScore]:
        """Yield scores in name order. Unlike `pages`, this skips no member while scores change.

        With `generation`, this also reads a board that was retired or reset, until it is deleted.
        """
        path = path_of("boards", board, "scores")
        async for row in self._items_by_cursor(
            path, "scores", window, after, prefix=prefix, generation=generation
        ):
            yield answer(ListedScore, row)

    async def counters(
        self, names: Iterable[Id], *, after: Written | str | None = None
    ) -> dict[str, int]:
        """The values of up to 100 counters, by name; 0 for one that was never written."""
        path, body = path_of("boards", COUNTERS, "lookup"), {"members": _listed("names", names)}
        response = await self._read(after, "POST", path, {}, body, ranks=False)
        return {row["member"]: row["score"] for row in response["scores"]}

    async def list_counters(
        self, prefix: str = "", *, after: Written | str | None = None
    ) -> AsyncGenerator[tuple[str, int]]:
        """Yield the name and value of each counter that begins with `prefix`, in name order."""
        path = path_of("counters")
        async for row in self._items_by_cursor(path, "counters", None, after, prefix=prefix):
            yield row["name"], row["value"]

    async def set_counter(
        self, name: Id, value: int, *, at: datetime | int | None = None, key: Id | None = None
    ) -> CounterChange:
        """Set a counter; concurrent increments are added. It is never queued in the outbox."""
        path = path_of("counters", to_id("name", name))
        body = {"value": value, **self._correction_id(COUNTERS, name, at, key)}
        response = await self._request_with_region("PUT", path, body, {})
        return answer(CounterChange, {**response, "member": response["name"]})

    async def delete_counter(
        self, name: Id, *, at: datetime | int | None = None, key: Id | None = None
    ) -> CounterChange:
        """Set a counter to 0, and omit it from `list_counters` until it is incremented again."""
        path = path_of("counters", to_id("name", name))
        query = self._correction_id(COUNTERS, name, at, key)
        response = await self._request_with_region("DELETE", path, None, query)
        return answer(CounterChange, {**response, "member": response["name"]})


def _listed(field: str, ids: Iterable[Id]) -> list[str]:
    if isinstance(ids, str | bytes) or not isinstance(ids, Iterable):
        raise invalid(field, "a list of IDs", ids)
    return [to_id(field, each) for each in ids]


def _bound(given: date | int | str | None) -> int | str | None:
    if isinstance(given, datetime):
        return unix_ms(given)
    return given.isoformat() if isinstance(given, date) else given
