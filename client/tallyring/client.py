"""The asyncio client: idempotent writes and reads, with failover between regions."""

from __future__ import annotations

import asyncio
import os
import secrets
import ssl
import time
from collections.abc import AsyncGenerator, Iterable, Mapping, Sequence
from contextlib import aclosing, suppress
from dataclasses import replace
from datetime import datetime
from functools import partial
from math import inf
from pathlib import Path
from time import monotonic
from types import MappingProxyType, TracebackType
from typing import Any, Literal, Self, TypeAlias, Unpack
from urllib.parse import quote

from tallyring.answers import (
    Among,
    Board,
    BoardOptions,
    Corrected,
    Definition,
    GroupSize,
    Imported,
    Page,
    Profile,
    ProfileWritten,
    Rank,
    ScoreRank,
    Window,
    Written,
    answer,
)
from tallyring.batch_reads import READS_PATH, ReadRequest, ReadResult, result_of
from tallyring.delivery import Delivery, OnRefused
from tallyring.entry import COUNTERS, Clock, Entry, Score, apply_clock, json_score, unix_ms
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
from tallyring.finals import Final, FinalPage, FinalRank, Finals, final_page, finals_page, placed
from tallyring.importing import Result, import_rows
from tallyring.profiles import Profiles, profile_time, send_profiles
from tallyring.tally import Tally
from tallyring.tls import trusting
from tallyring.transport import Query, Transport

OUTBOX_AFTER_S = 1.0  # with an outbox a write waits no longer than this for a region to come back
KEYLESS_S = 60.0  # for which it is remembered that a board takes no keys
BOARDS_MAX = 10_000  # of which it is remembered
PAGE = 1_000

Ack: TypeAlias = Literal["local", "replicated"]


class AsyncClient:
    """Asyncio client. Use it with `async with`, or call `close` when finished.

    Reads accept `window`, a name (`day` means the current day), `previous:day` or an ID, and
    default to the board's first window. Pass a write's result as `after` to read your own write.
    With `profiles=True`, each row has its member's `profile`, or None. `group` restricts a page to
    a group such as "country:DE", and ranks a member within its own group of, say, "league".

    Args:
        urls: agent URLs, nearest first. The client fails over in this order and returns to the
            first when it recovers.
        token: a bearer token from the agents' tokens file.
        outbox: a file, one per process, that queues writes while no region accepts them and
            survives restarts. Without it such writes raise, and `send_later` queues in memory.
        on_refused: called with each queued entry that is permanently rejected, and the error.
            The default logs it. A synchronous function runs in a thread.
        timeout_s: the deadline for one call, including retries.
        after_s: how long a rank read waits for its `after` write before returning with
            `includes_after=False`. Other reads wait for `timeout_s`, then raise TooStale.
        tls: an SSL context, for a private certificate authority or a client certificate.
        ca_file: a PEM file with the ring's certificate authority; an alternative to `tls`.
        clock: replaces `time.time` as the source of each write's default `at`, for tests.
    """

    def __init__(  # noqa: PLR0913 -- keyword-only options
        self,
        urls: str | Iterable[str],
        *,
        token: str | None = None,
        outbox: str | os.PathLike[str] | None = None,
        on_refused: OnRefused | None = None,
        timeout_s: float = 10.0,
        after_s: float = 2.0,
        tls: ssl.SSLContext | None = None,
        ca_file: str | os.PathLike[str] | None = None,
        clock: Clock | None = None,
    ) -> None:
        if ca_file is not None:
            if tls is not None:
                raise ValueError("ca_file: cannot be combined with tls")
            tls = trusting(ca_file)
        self._clock = clock
        self._correction_us = 0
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
        amount: Score = 1,
        *,
        groups: Mapping[str, str | None] | None = None,
        at: datetime | int | None = None,
        key: str | None = None,
        ack: Ack = "local",
    ) -> Written:
        """Add to a member's score on a `sum`, `mean` or `trend` board."""
        return await self.write(
            Entry(board, member, add=amount, groups=groups, **_given(at=at, key=key)), ack=ack
        )

    async def score(
        self,
        board: str,
        member: str,
        score: Score,
        *,
        data: Any = None,
        groups: Mapping[str, str | None] | None = None,
        at: datetime | int | None = None,
        key: str | None = None,
        ack: Ack = "local",
    ) -> Written:
        """Report a member's result on a `best` or `latest` board."""
        return await self.write(
            Entry(board, member, score=score, data=data, groups=groups, **_given(at=at, key=key)),
            ack=ack,
        )

    async def like(self, board: str, member: str, actor: str, *, ack: Ack = "local") -> Written:
        """Record a like on a `distinct` board, or a visit on a `unique` board."""
        return await self.write(Entry(board, member, actor=actor), ack=ack)

    async def unlike(self, board: str, member: str, actor: str, *, ack: Ack = "local") -> Written:
        """Remove a like."""
        return await self.write(Entry(board, member, actor=actor, present=False), ack=ack)

    async def count(self, counter: str, amount: int = 1, *, ack: Ack = "local") -> Written:
        """Add to a counter."""
        return await self.write(Entry(COUNTERS, counter, add=amount), ack=ack)

    async def write(self, entry: Entry, *, ack: Ack = "local") -> Written:
        """Write one entry, or retry a failed write with `write(error.entries[0])`.

        While the outbox is not empty, entries with an actor are queued too, to keep their order.

        Args:
            ack: "replicated" returns only when two regions have the entry, and never queues it.

        Raises:
            Refused: the entry was permanently rejected.
            NotReplicated: a region stored it, but no second region confirmed it in time.
            Unreachable, Unavailable: no region accepted it in time, and there is no outbox.
        """
        _require_entries(entry)
        apply_clock(entry, self._clock)
        is_definite = True
        try:
            may_overtake = self._outbox is None or self._started().is_empty or entry.actor is None
            if self._outbox is None or ack != "local":
                if not may_overtake:
                    raise _behind_outbox()
                return await self._write(entry, inf, ack)
            if may_overtake:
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
        """Queue entries in the outbox. They are sent in batches in the background.

        Raises:
            OutboxFull, TallyringError: none of the entries was queued.
        """
        _require_entries(*entries)
        await self._started().put(entries)

    @property
    def tally(self) -> Tally:
        """Aggregates frequent increments in memory and sends them once per second."""
        self._started()
        return self._tally

    # --- corrections and imports ----------------------------------------------------------

    async def remove_score(
        self,
        board: str,
        member: str,
        *,
        window: str | None = None,
        reason: str | None = None,
        at: datetime | int | None = None,
        key: str | None = None,
    ) -> Corrected:
        """Remove a member's score from one window, or by default from all open windows.

        Corrections are ordered by `at`, then `key`. They are never queued in the outbox.
        """
        query = {"window": window, "reason": reason, **self._correction_id(at, key)}
        return await self._correct("DELETE", board, member, None, query)

    async def set_score(
        self,
        board: str,
        member: str,
        score: Score,
        *,
        reason: str,
        window: str | None = None,
        at: datetime | int | None = None,
        key: str | None = None,
    ) -> Corrected:
        """Set a score in one window, or in all that contain `at`. Requires the admin scope."""
        body = {"score": json_score(score), "reason": reason, **self._correction_id(at, key)}
        return await self._correct("PUT", board, member, body, {"window": window})

    async def import_scores(
        self,
        board: str,
        scores: Mapping[str, Score] | Iterable[tuple[str, Score]],
        *,
        window: str = "all",
        groups: Mapping[str, Mapping[str, str | None]] | None = None,
        dry_run: bool = False,
    ) -> Imported:
        """Import current scores, by member, into one window. Requires the admin scope.

        Rejected rows are returned in `refused`. After an exception, earlier rows may be stored;
        repeating an import counts each row once. `groups` holds the members' groups, by member.
        """
        pairs = scores.items() if isinstance(scores, Mapping) else scores
        rows = (
            {
                "member": member,
                "score": json_score(score),
                **_given(groups=(groups or {}).get(member)),
            }
            for member, score in pairs
        )
        post = partial(self.request, "POST", _path("boards", board, "import", "scores"))
        return await import_rows(post, rows, window, dry_run=dry_run)

    async def import_results(
        self, board: str, results: Iterable[Result], *, dry_run: bool = False
    ) -> Imported:
        """Like `import_scores`, for dated results on `best`, `latest` and result-keeping boards."""
        rows = (
            {**row, "score": json_score(row["score"]), "at": unix_ms(row["at"])} for row in results
        )
        post = partial(self.request, "POST", _path("boards", board, "import", "results"))
        return await import_rows(post, rows, None, dry_run=dry_run)

    # --- profiles -------------------------------------------------------------------------

    async def set_profile(
        self, member: str, name: str, data: Any = None, *, at: datetime | int | None = None
    ) -> ProfileWritten:
        """Replace a member's profile. The later write wins; it is never queued in the outbox."""
        body = {"name": name, "data": data, "at": profile_time(at)}
        return await self._write_profile("PUT", member, body, {})

    async def set_profiles(
        self, profiles: Profiles, *, at: datetime | int | None = None
    ) -> Imported:
        """Set any number of profiles, in batches. Rejected ones are returned in `refused`."""
        return await send_profiles(partial(self.request, "POST", "/v1/profiles"), profiles, at)

    async def delete_profile(
        self, member: str, *, at: datetime | int | None = None
    ) -> ProfileWritten:
        """Delete a member's profile and keep its scores."""
        return await self._write_profile("DELETE", member, None, {"at": profile_time(at)})

    async def profile(self, member: str, *, after: Written | str | None = None) -> Profile | None:
        """A member's profile; None if it has none."""
        try:
            document = await self._read(after, "GET", _path("profiles", member), {}, ranks=False)
        except Refused as error:
            if error.code != "unknown_profile":
                raise
            return None
        return answer(Profile, document)

    async def _write_profile(
        self, method: str, member: str, body: object, query: Query
    ) -> ProfileWritten:
        self._started()
        call = self._transport.call(self._timeout_s)
        response = await self._transport.answer(
            call, method, _path("profiles", member), body, query
        )
        return answer(ProfileWritten, {**response, "superseded": (), "region": call.region.url})

    # --- reads ----------------------------------------------------------------------------

    async def rank(
        self,
        board: str,
        member: str,
        *,
        window: str | None = None,
        around: int = 0,
        group: str | None = None,
        details: bool = True,
        profiles: bool = False,
        after: Written | str | None = None,
    ) -> Rank:
        """A member's rank, with `around` neighbors on each side.

        `details=False` is faster: it omits `data` and rounds `reached_at` to the tie resolution.

        Raises:
            NotRanked: it is not on the board.
        """
        query = {
            "window": window,
            "profiles": _flag(profiles),
            "neighbors": around,
            "group": group,
            "details": None if details else "false",
        }
        path = _path("boards", board, "entries", member)
        return answer(Rank, await self._read(after, "GET", path, query))

    async def rank_of_score(
        self,
        board: str,
        score: Score,
        *,
        window: str | None = None,
        after: Written | str | None = None,
    ) -> ScoreRank:
        """The rank that a score would have, without writing it."""
        text = json_score(score)
        if isinstance(text, dict):
            text = ",".join(f"{name}={value}" for name, value in text.items())
        path, query = _path("boards", board, "rank"), {"window": window, "score": str(text)}
        return answer(ScoreRank, await self._read(after, "GET", path, query))

    async def top(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 10,
        offset: int = 0,
        group: str | None = None,
        profiles: bool = False,
        after: Written | str | None = None,
    ) -> Page:
        """Return the best `limit` members, skipping the first `offset`."""
        query = {
            "window": window,
            "profiles": _flag(profiles),
            "limit": limit,
            "offset": offset,
            "group": group,
        }
        return answer(
            Page, await self._read(after, "GET", _path("boards", board, "entries"), query)
        )

    async def pages(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = PAGE,
        group: str | None = None,
        profiles: bool = False,
    ) -> AsyncGenerator[Page]:
        """Yield all pages, best first. A member whose score does not change appears once."""
        page = await self.top(board, window=window, limit=limit, group=group, profiles=profiles)
        yield page
        while page.next is not None:
            query: Query = {
                "window": page.window,
                "limit": limit,
                "cursor": page.next,
                "group": group,
                "profiles": _flag(profiles),
            }
            path = _path("boards", board, "entries")
            page = answer(Page, await self._read(None, "GET", path, query))
            yield page

    async def live(
        self,
        board: str,
        *,
        window: str | None = None,
        limit: int = 10,
        group: str | None = None,
        profiles: bool = False,
        after: Written | str | None = None,
    ) -> AsyncGenerator[Page]:
        """Yield the top page now and on every change, failing over between regions."""
        self._started()
        query, path = (
            {"window": window, "profiles": _flag(profiles), "limit": limit, "group": group},
            _path("boards", board, "live"),
        )
        stream = self._transport.stream(path, query, after, self._after_s)
        async with aclosing(stream) as documents:
            async for document, includes in documents:
                yield answer(Page, {**document, "includes_after": includes})

    async def groups(
        self, board: str, grouping: str, *, window: str | None = None
    ) -> AsyncGenerator[GroupSize]:
        """Yield the groups of a grouping with their sizes, in the order of their values."""
        path = _path("boards", board, "groups", grouping)
        query: dict[str, str | int | None] = {"window": window, "limit": PAGE}
        while True:
            page = await self._read(None, "GET", path, query)
            for group in page["groups"]:
                yield answer(GroupSize, group)
            if page["next"] is None:
                return
            query |= {"window": page["window"], "cursor": page["next"]}

    async def among(
        self,
        board: str,
        members: Iterable[str],
        *,
        window: str | None = None,
        profiles: bool = False,
        after: Written | str | None = None,
    ) -> Among:
        """Rank up to 5,000 members among themselves, such as friends or a clan."""
        path, body = _path("boards", board, "among"), {"members": list(members)}
        query = {"window": window, "profiles": _flag(profiles)}
        return answer(Among, await self._read(after, "POST", path, query, body))

    async def read(
        self, reads: Iterable[ReadRequest], *, after: Written | str | None = None
    ) -> list[ReadResult]:
        """Send up to 100 reads in one request. A read that fails is returned as its error."""
        batch = await self._read(after, "POST", READS_PATH, {}, {"reads": list(reads)})
        return [result_of(each, includes_after=batch["includes_after"]) for each in batch["reads"]]

    async def final_rank(
        self,
        board: str,
        window: str,
        member: str,
        *,
        group: str | None = None,
        version: int | None = None,
        generation: int | None = None,
        profiles: bool = False,
    ) -> FinalRank:
        """A member's certified rank, score and band; or NotCertified, or NotRanked."""
        query = {"group": group, "version": version, "generation": generation}
        query["profiles"] = "true" if profiles else None
        path = "boards", board, "windows", window, "final", member
        return placed(FinalRank, await self._get(query, *path))

    async def final_top(
        self,
        board: str,
        window: str,
        *,
        group: str | None = None,
        limit: int = 10,
        offset: int = 0,
        version: int | None = None,
        generation: int | None = None,
        profiles: bool = False,
    ) -> FinalPage:
        """A page of certified standings, overall or of a `group` such as `country:DE`."""
        query = {"group": group, "version": version, "generation": generation}
        query |= {"limit": limit, "offset": offset, "profiles": "true" if profiles else None}
        return final_page(await self._get(query, "boards", board, "windows", window, "final"))

    async def finals(
        self, cursor: str | None = None, *, board: str | None = None, limit: int = 100
    ) -> Finals:
        """The certified and revised standings after a cursor. Deduplicate them by `id`."""
        query = {"cursor": cursor, "board": board, "limit": limit}
        return finals_page(await self._get(query, "finals"))

    async def final_pages(self, final: Final, *, limit: int = PAGE) -> AsyncGenerator[FinalPage]:
        """Yield all pages of an item of the feed; FinalChanged if a region has other rows."""
        for offset in range(0, final.members, limit):
            page = await self.final_top(
                final.board,
                final.window,
                limit=limit,
                offset=offset,
                version=final.version,
                generation=final.generation,
            )
            yield final.checked(page)

    async def counter(self, name: str, *, after: Written | str | None = None) -> int:
        """A counter's value; 0 if it was never written."""
        answered = await self._read(after, "GET", _path("counters", name), {}, ranks=False)
        return int(answered["value"])

    async def likes(
        self, board: str, member: str, *, window: str | None = None
    ) -> AsyncGenerator[str]:
        """Yield the actors who like a member, in name order. `rank(...).score` counts them."""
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
        """Create a board or replace its definition. Repeating a definition has no effect."""
        body = {**definition, "windows": _windows(definition.get("windows", ["all"]))}
        return answer(Board, await self.request("PUT", _path("boards", board), body))

    async def update(self, board: str, **changes: Unpack[BoardOptions]) -> Board:
        """Change only the named fields. None restores a default; `windows` replaces the list."""
        body = dict(changes)
        if windows := changes.get("windows"):
            body["windows"] = _windows(windows)
        return answer(Board, await self.request("PATCH", _path("boards", board), body))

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
        """Send any API request with retries and failover, and return the response JSON.

        Args:
            repeatable: whether it is safe to retry when the outcome is unknown.
            wait_max_s: fail instead of waiting longer than this between attempts.
        """
        self._started()
        return await self._transport.request(
            method, path, body, query, repeatable=repeatable, wait_max_s=wait_max_s
        )

    # --- start and end --------------------------------------------------------------------

    async def flush(self, timeout_s: float | None = None) -> None:
        """Wait until all tallied and queued entries have been sent.

        Raises:
            TimeoutError: `timeout_s` elapsed. By default there is no limit.
        """
        async with asyncio.timeout(timeout_s):
            await self._started().flush(self._tally)

    async def close(self) -> None:
        """Flush for at most `timeout_s`, then close.

        Unsent entries stay in the outbox file. Without one, they are passed to `on_refused`.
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
            self._delivery = Delivery(self._outbox, self._write_all, self._on_refused, self._clock)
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

    def _correction_id(self, at: datetime | int | None, key: str | None) -> dict[str, str | int]:
        """Fix `at` and `key` for all retries. Keys increase, to order calls with an equal `at`."""
        self._correction_us = max(self._correction_us + 1, time.time_ns() // 1000)
        now_ms = round(self._clock() * 1000) if self._clock else time.time_ns() // 1_000_000
        return {
            "at": now_ms if at is None else unix_ms(at),
            "key": f"{self._correction_us}-{secrets.token_hex(8)}" if key is None else key,
        }

    async def _correct(
        self, method: str, board: str, member: str, body: object, query: Query
    ) -> Corrected:
        self._started()
        call, path = (
            self._transport.call(self._timeout_s),
            _path("boards", board, "entries", member),
        )
        response = await self._transport.answer(call, method, path, body, query)
        return answer(Corrected, {**response, "region": call.region.url})

    async def _write(self, entry: Entry, wait_max_s: float, ack: Ack = "local") -> Written:
        ends, query = monotonic() + self._timeout_s, {} if ack == "local" else {"ack": ack}
        while True:
            document = self._document(entry)
            path, left_s = _path("boards", document.pop("board"), "entries"), ends - monotonic()
            # After `not_replicated`, a retry without a key would certainly count twice.
            repeatable = ack == "local" or "key" in document
            call = self._transport.call(left_s, wait_max_s=wait_max_s, repeatable=repeatable)
            try:
                answered = await self._transport.answer(call, "POST", path, document, query)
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
    quoted = (quote(part, safe="", errors="surrogatepass") for part in parts)
    # Unescaped, a member named ".." would address its board.
    return "/v1/" + "/".join({".": "%2E", "..": "%2E%2E"}.get(part, part) for part in quoted)


def _flag(is_set: bool) -> str | None:
    """A query parameter that is omitted if false, because older agents reject it."""
    return "true" if is_set else None


def _windows(windows: Iterable[str | Window]) -> list[Window]:
    return [{"name": window} if isinstance(window, str) else window for window in windows]


def _require_entries(*entries: object) -> None:
    for entry in entries:
        if not isinstance(entry, Entry):
            kind = type(entry).__name__
            raise TypeError(f"an Entry is needed, not a {kind}; for several: send_later(*entries)")


def _behind_outbox() -> Unreachable:
    detail = "a replicated like or unlike cannot overtake queued entries; call flush() first"
    return Unreachable(detail, definite=True)


def _given(**fields: Any) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


def _written(answered: Any, index: int) -> Written:
    return answer(Written, answered["entries"][index] | {"position": answered["position"]})
