"""The client for asyncio: writes that count once, and reads, in whichever region answers."""

from __future__ import annotations

import asyncio
import os
import ssl
from collections.abc import AsyncGenerator, Iterable, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from datetime import datetime
from math import inf
from pathlib import Path
from time import monotonic
from types import MappingProxyType, TracebackType
from typing import Any, Self, Unpack
from urllib.parse import quote

from tallyring.answers import Among, Board, Definition, Page, Rank, Written, answer
from tallyring.delivery import Delivery, OnRefused
from tallyring.entry import COUNTERS, Entry
from tallyring.errors import (
    Malformed,
    NoKeys,
    Refused,
    TallyringError,
    TooLarge,
    Unavailable,
    Unreachable,
    refusal,
)
from tallyring.tally import Tally
from tallyring.transport import Query, Transport

OUTBOX_AFTER_S = 1.0  # with an outbox a write waits no longer than this for a region to come back
KEYLESS_S = 60.0  # for which it is remembered that a board takes no keys
BOARDS_MAX = 10_000  # of which it is remembered
PAGE = 1_000


class AsyncClient:
    """A client of a ring. Use it with `async with`, or `close` it at the end.

    Args:
        urls: the agents to call, one or more for each region, the nearest first. The others are
            called where it fails, until it answers again.
        token: as the agents' tokens file has it.
        outbox: a file, of this process alone. Writes that no region takes now wait in it and are
            sent later, also by the next process. Without it such writes raise an error, and
            `send_later` keeps entries in memory.
        on_refused: is called with each entry from the outbox that is refused for good, and why; by
            default it is logged. A function that is not `async` is called in a thread.
        timeout_s: how long a call may take, all tries together.
        after_s: how long a read `after` a write waits for it. Then it answers without, and says so.
        tls: for a private certificate authority, or a client certificate.
    """

    def __init__(
        self,
        urls: str | Iterable[str],
        *,
        token: str | None = None,
        outbox: str | os.PathLike[str] | None = None,
        on_refused: OnRefused | None = None,
        timeout_s: float = 10.0,
        after_s: float = 2.0,
        tls: ssl.SSLContext | None = None,
    ) -> None:
        self._transport = Transport(
            [urls] if isinstance(urls, str) else list(urls), token, timeout_s, tls
        )
        self._outbox = None if outbox is None else Path(outbox)
        self._on_refused = on_refused
        self._timeout_s, self._after_s = timeout_s, after_s
        self._tally = Tally()
        self._delivery: Delivery | None = None
        self._running: asyncio.Task[None] | None = None
        self._is_closed = False
        self._keyless: dict[str, float] = {}  # boards that take no keys, and until when

    # --- writes ---------------------------------------------------------------------------

    async def add(
        self,
        board: str,
        member: str,
        amount: int = 1,
        *,
        at: datetime | int | None = None,
        key: str | None = None,
    ) -> Written:
        """Add to a member's score on a `sum`, `mean` or `trend` board."""
        return await self.write(Entry(board, member, add=amount, **_given(at=at, key=key)))

    async def score(
        self,
        board: str,
        member: str,
        score: int,
        *,
        data: Any = None,
        at: datetime | int | None = None,
        key: str | None = None,
    ) -> Written:
        """Report a member's result on a `best` or `latest` board."""
        return await self.write(
            Entry(board, member, score=score, data=data, **_given(at=at, key=key))
        )

    async def like(self, board: str, member: str, actor: str) -> Written:
        """Have an actor like a member of a `distinct` board, or visit one of a `unique` board."""
        return await self.write(Entry(board, member, actor=actor))

    async def unlike(self, board: str, member: str, actor: str) -> Written:
        """Take a like back."""
        return await self.write(Entry(board, member, actor=actor, present=False))

    async def count(self, counter: str, amount: int = 1) -> Written:
        """Add to a counter."""
        return await self.write(Entry(COUNTERS, counter, add=amount))

    async def write(self, entry: Entry) -> Written:
        """Write an entry that was made before, or whose write failed: `write(*error.entries)`.

        While others wait in the outbox's file, one with an actor goes there, too: it might else
        overtake what the same actor did before.

        Raises:
            Refused: for good.
            Unreachable, Unavailable: no region took it in time, and there is no outbox.
        """
        _require_entries(entry)
        is_definite = True
        try:
            if self._outbox is None:
                return await self._write(entry, inf)
            if self._started().is_empty or entry.actor is None:
                try:
                    return await self._write(entry, OUTBOX_AFTER_S)
                except (Unreachable, Unavailable) as error:
                    is_definite = error.definite
            await self.send_later(entry)
            return Written(member=entry.member, queued=True)
        except TallyringError as error:
            error.entries, error.definite = (entry,), is_definite and error.definite
            raise

    async def send_later(self, *entries: Entry) -> None:
        """Put entries into the outbox, from which they are sent at once, many in a request.

        Raises:
            OutboxFull, TallyringError: none of them was taken.
        """
        _require_entries(*entries)
        await self._started().put(entries)

    @property
    def tally(self) -> Tally:
        """Sums what is counted very often in memory; the sums are sent once a second."""
        self._started()
        return self._tally

    # --- reads ----------------------------------------------------------------------------
    # `window` is a name (`day`: the open one) or an id; by default the board's first one.
    # `after` is the answer to a write, or its position: the read includes it, unless it does not
    # arrive within `after_s`, as its region died. Then the answer's `includes_after` is false. What
    # can't say so asks every region until `timeout_s` is up, and raises TooStale.

    async def rank(
        self,
        board: str,
        member: str,
        *,
        window: str | None = None,
        around: int = 0,
        after: Written | str | None = None,
    ) -> Rank:
        """A member's rank, with `around` neighbors on each side.

        Raises:
            NotRanked: it is not on the board.
        """
        query = {"window": window, "neighbors": around}
        path = _path("boards", board, "entries", member)
        return answer(Rank, await self._read(after, "GET", path, query))

    async def top(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 10,
        offset: int = 0,
        after: Written | str | None = None,
    ) -> Page:
        """The best `limit` members behind the first `offset`."""
        query = {"window": window, "limit": limit, "offset": offset}
        return answer(
            Page, await self._read(after, "GET", _path("boards", board, "entries"), query)
        )

    async def pages(
        self, board: str, *, window: str | None = None, limit: int = PAGE
    ) -> AsyncGenerator[Page]:
        """All pages of a board, best first. Who stays in place meanwhile is met exactly once."""
        page = await self.top(board, window=window, limit=limit)
        yield page
        while page.next is not None:
            query: Query = {"window": page.window, "limit": limit, "cursor": page.next}
            path = _path("boards", board, "entries")
            page = answer(Page, await self._read(None, "GET", path, query))
            yield page

    async def live(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 10,
        after: Written | str | None = None,
    ) -> AsyncGenerator[Page]:
        """The top, now and whenever it changes. It goes on in another region where one fails."""
        self._started()
        query, path = {"window": window, "limit": limit}, _path("boards", board, "live")
        stream = self._transport.stream(path, query, after, self._after_s)
        async with aclosing(stream) as documents:
            async for document, includes in documents:
                yield answer(Page, {**document, "includes_after": includes})

    async def among(
        self,
        board: str,
        members: Iterable[str],
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> Among:
        """Up to 5,000 members, ranked among themselves: friends, a clan."""
        path, body = _path("boards", board, "among"), {"members": list(members)}
        return answer(Among, await self._read(after, "POST", path, {"window": window}, body))

    async def counter(self, name: str, *, after: Written | str | None = None) -> int:
        """A counter's value; 0 if it was never written."""
        answered = await self._read(after, "GET", _path("counters", name), {}, ranks=False)
        return int(answered["value"])

    async def likes(
        self, board: str, member: str, *, window: str | None = None
    ) -> AsyncGenerator[str]:
        """Who likes a member of a `distinct` board, by name. How many: `rank(...).score`."""
        query: dict[str, str | int | None] = {"window": window, "limit": PAGE}
        while True:
            page = await self._get(query, "boards", board, "actors", member)
            for actor in page["actors"]:
                yield actor
            if page["next"] is None:
                return
            query |= {"window": page["window"], "cursor": page["next"]}

    async def is_liked(
        self,
        board: str,
        member: str,
        actor: str,
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> bool:
        """Whether an actor likes a member."""
        path = _path("boards", board, "actors", member, actor)
        answered = await self._read(after, "GET", path, {"window": window}, ranks=False)
        return bool(answered["present"])

    # --- boards, and everything else ------------------------------------------------------

    async def define(self, board: str, **definition: Unpack[Definition]) -> Board:
        """Define a board, or change it. The same definition again changes nothing."""
        windows = [
            {"name": window} if isinstance(window, str) else window
            for window in definition.get("windows", ["all"])
        ]
        body = {**definition, "windows": windows}
        return answer(Board, await self.request("PUT", _path("boards", board), body))

    async def board(self, board: str) -> Board:
        """A board's definition."""
        return answer(Board, await self._get({}, "boards", board))

    async def request(
        self,
        method: str,
        path: str,
        body: object = None,
        query: Query = MappingProxyType({}),
        *,
        repeatable: bool = True,
        wait_max_s: float = inf,
    ) -> Any:
        """Send any other request of docs/api.md, in the same way; returns the answer's JSON.

        Args:
            repeatable: whether the request may be sent again when its outcome is unknown.
            wait_max_s: give up where no region can be tried sooner.
        """
        self._started()
        return await self._transport.request(
            method, path, body, query, repeatable=repeatable, wait_max_s=wait_max_s
        )

    # --- start and end --------------------------------------------------------------------

    async def flush(self, timeout_s: float | None = None) -> None:
        """Wait until everything is sent that was tallied or put into the outbox.

        Raises:
            TimeoutError: it was not, in this time; by default there is no limit.
        """
        async with asyncio.timeout(timeout_s):
            await self._started().flush(self._tally)

    async def close(self) -> None:
        """Flush for at most `timeout_s`, and end.

        What was not sent stays in the outbox's file; without one it is handed back.
        """
        try:
            if self._delivery is not None:
                with suppress(TimeoutError, TallyringError):
                    await self.flush(self._timeout_s)
        finally:
            self._is_closed = True  # also to `on_refused`, which may still be called
            if self._delivery is not None and self._running is not None:
                self._running.cancel()
                await asyncio.wait([self._running])
                await self._delivery.close(self._tally)
                self._delivery = self._running = None
        await self._transport.close()

    async def __aenter__(self) -> Self:
        self._started()
        return self

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        await self.close()

    def _started(self) -> Delivery:
        """The delivery, which begins with the first use: an earlier process may have left work."""
        if self._is_closed:
            raise TallyringError("this client is closed")
        if self._delivery is None or self._running is None:
            self._delivery = Delivery(self._outbox, self._write_all, self._on_refused)
            self._running = asyncio.create_task(self._delivery.run(self._tally))
        elif self._running.done():
            self._running.result()  # raises why it ended
        return self._delivery

    async def _get(self, query: Query, *path: str) -> Any:
        return await self.request("GET", _path(*path), query=query)

    async def _read(
        self,
        after: Written | str | None,
        method: str,
        path: str,
        query: Query,
        body: object = None,
        *,
        ranks: bool = True,
    ) -> dict[str, Any]:
        """Read after a write, if one is given; `includes_after` says whether that is included."""
        self._started()
        found, includes = await self._transport.read(
            after, method, path, body, query, self._after_s, ranks=ranks
        )
        return {**found, "includes_after": includes}

    async def _write(self, entry: Entry, wait_max_s: float) -> Written:
        ends = monotonic() + self._timeout_s
        while True:
            document = self._document(entry)
            path, left_s = _path("boards", document.pop("board"), "entries"), ends - monotonic()
            call = self._transport.call(left_s, wait_max_s=wait_max_s)
            try:
                answered = await self._transport.answer(call, "POST", path, document)
            except NoKeys as error:
                if not self._goes_without_key(entry, error):
                    raise
            else:
                return replace(_written(answered, 0), region=call.region.url)

    async def _write_all(self, entries: Sequence[Entry]) -> list[Written | Refused]:
        """Write entries of any boards; each is answered or refused by itself."""
        body, query = {"entries": [*map(self._document, entries)]}, {"partial": "true"}
        try:
            answered = await self.request("POST", "/v1/entries", body, query)
        except (Malformed, TooLarge) as error:  # of one entry, which spoils the request's form
            if len(entries) == 1:
                return [error]
            half = len(entries) // 2
            return [*await self._write_all(entries[:half]), *await self._write_all(entries[half:])]
        refused = {problem["index"]: refusal(problem) for problem in answered.get("refused", ())}
        for index, problem in refused.items():
            if self._goes_without_key(entries[index], problem):  # the next time
                refused[index] = refusal({"code": "not_counted"})
        return [refused.get(index) or _written(answered, index) for index in range(len(entries))]

    def _document(self, entry: Entry) -> dict[str, Any]:
        """An entry as its board takes it: without a key on `trend` boards, which remember none."""
        document = entry.document()
        if entry.add is not None and monotonic() < self._keyless.get(entry.board, -inf):
            del document["key"]
        return document

    def _goes_without_key(self, entry: Entry, error: Refused) -> bool:
        """Whether it helps to send an entry without its key: its board takes none, as is noted."""
        if entry.add is None or not isinstance(error, NoKeys):
            return False
        if len(self._keyless) >= BOARDS_MAX:
            self._keyless.clear()
        self._keyless[entry.board] = monotonic() + KEYLESS_S
        return True


def _path(*parts: str) -> str:
    return "/v1/" + "/".join(quote(part, safe="", errors="surrogatepass") for part in parts)


def _require_entries(*entries: object) -> None:
    for entry in entries:
        if not isinstance(entry, Entry):
            kind = type(entry).__name__
            raise TypeError(f"an Entry is needed, not a {kind}; for several: send_later(*entries)")


def _given(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _written(answered: Any, index: int) -> Written:
    return answer(Written, answered["entries"][index] | {"position": answered["position"]})
