"""Rank reads: pages and members of a window, with the `as_of` of the same moment.

Each read is one script call, and concurrent reads of one window share one (coalesce.py). Scores are
decoded with the window's meta in Redis, from the numbers that made the order, so a page never
contradicts itself. Where Redis does not have the window as it is defined now, the read is refused.
It is never answered from anywhere else.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import Any, NamedTuple, Protocol, TypeAlias

from redis.exceptions import RedisError

from agent.boards.catalog import BoardWindow
from agent.boards.score_encoding import ScoreEncoding
from agent.boards.windows.series import Window
from agent.config import Config
from agent.errors import Unavailable
from agent.ranks.client import RankClient
from agent.ranks.coalesce import Coalescer
from agent.ranks.keys import (
    AS_OF,
    META_FIELDS,
    Watermark,
    as_of_in,
    encoding_in,
    fits,
)
from agent.ranks.scripts import AMONG, RANKS, Argument, Script
from agent.store.readers import Readers

QUERIES_MAX = 256  # in one call, during which Redis serves no other client
TRIES_MAX = 2  # of one read; the second one uses a new connection
REPLICA_LAG_MS = 5_000  # behind what is known of the primary: then the primary is asked
AMONG_MAX = 5_000  # members of one call; Lua's `unpack` takes 8,000


class Ranked(NamedTuple):
    """One member on a board.

    rank: from 1; with ties `shared`, equal scores share the best of their ranks (1, 2, 2, 4).
    reached_ms: the start of the tick in which the score was reached; None with ties `shared` and
        `member`, which keep no time.
    clamped: the score stands at the end of what Redis carries; the true one may lie beyond.
    composite: its sort key in the window's own encoding, whether or not the set is wide.
    """

    rank: int
    member: str
    score: int
    reached_ms: int | None
    clamped: bool
    composite: int


class View(NamedTuple):
    """A part of a window at one moment.

    total: the members of the window. first: how many of them are before the first entry.
    lsn, as_of: what the ranks include; `as_of` by region, in ms since 1970, None where nothing is
        known of a region. A computed window may lag: then its `as_of` says so, and not its `lsn`.
    member: the one that was asked for, among its neighbours; None where it is not on the board.
    exact: whether the ranks are; else they are estimates.
    """

    entries: tuple[Ranked, ...]
    total: int
    lsn: int
    as_of: Mapping[str, int | None]
    first: int = 0
    member: Ranked | None = None
    exact: bool = True


@dataclass(frozen=True, slots=True)
class Look:
    """The answer of a script about a window; `lsn` and `as_of` as in `View`.

    encoding: decodes the scores of the set. declared: the window's own encoding.
    rest: the answer after watermark and meta; empty for an empty window.
    """

    lsn: int
    as_of: Mapping[str, int | None]
    encoding: ScoreEncoding
    declared: ScoreEncoding
    rest: Sequence[Any]


class Cursor(NamedTuple):
    """A row of a window, wherever it is by then, and the direction to read in from there."""

    composite: int
    member: bytes
    backward: bool


class Query(NamedTuple):
    """One question about a window: four arguments of ranks.lua."""

    what: str
    one: bytes | int
    other: bytes
    many: int

    @property
    def has_composite(self) -> bool:
        """Whether `one` is a composite."""
        return self.what in ("before", "after")

    def recoded(self, look: Look) -> Query:
        """The same query in the encoding of the set that was read."""
        if not self.has_composite:
            return self
        return self._replace(one=look.encoding.recode(int(self.one), look.declared))


class Projection(Protocol):
    """What rank reads need from the projector. A window is (board, window id)."""

    @property
    def watermark(self) -> Watermark | None:
        """The newest watermark known in Redis; None where none is known."""

    def look(self) -> None:
        """Check at once whether Redis still has the expected watermark."""

    def lacks_room(self, window: tuple[str, str]) -> bool:
        """Whether a window is missing because Redis has no memory for it."""

    async def is_evicted(self, window: tuple[str, str], lsn: int) -> bool:
        """Whether Redis evicted the members of a window up to `lsn`, and kept its meta."""


_Request: TypeAlias = tuple[BoardWindow, Query]
_Subject: TypeAlias = tuple[int, Window]


def _subject(placed: BoardWindow) -> _Subject:
    """Equal for reads of one window under one definition, which the requests keep alive."""
    return id(placed.board), placed.window


class Ranks:
    """Reads ranks from Redis.

    All methods raise `Unavailable`: `rank_store_down` where Redis does not answer, `rebuilding`
    where it does not have the window as its board is defined now. A window that is not in Redis
    because it never had an entry is empty.

    Args:
        readers: of the agent's file, which says whether a window ever had an entry.
        projector: knows the newest watermark; older answers of the primary are not served.
        replica: reads go there first; then an answer is as old as its `as_of` says.
    """

    def __init__(
        self,
        config: Config,
        client: RankClient,
        readers: Readers,
        projector: Projection,
        replica: RankClient | None = None,
    ) -> None:
        self._config = config
        self._client = client
        self._replica = replica
        self._least: Watermark | None = None
        self._known: Watermark | None = None  # also while the primary is down
        self._readers = readers
        self._projector = projector
        self._coalescer: Coalescer[_Subject, _Request, View] = Coalescer(self._answer, QUERIES_MAX)

    async def page(self, placed: BoardWindow, offset: int, limit: int) -> View:
        """At most `limit` members after the best `offset`, best first."""
        return await self._ask(placed, Query("page", offset, b"", limit))

    async def page_from(self, placed: BoardWindow, cursor: Cursor, limit: int) -> View:
        """At most `limit` members after a row, or before it; best first in both cases."""
        what = "before" if cursor.backward else "after"
        return await self._ask(placed, Query(what, cursor.composite, cursor.member, limit))

    async def member(self, placed: BoardWindow, member: str, neighbors: int) -> View:
        """A member, with up to `neighbors` others on each side. `member` is not empty."""
        view = await self._ask(placed, Query("member", member.encode(), b"", neighbors))
        return view._replace(member=next((e for e in view.entries if e.member == member), None))

    async def about(self, placed: BoardWindow, member: str) -> View:
        """A member without neighbours; over several shards its rank may be an estimate."""
        return await self.member(placed, member, 0)

    async def members(self, placed: BoardWindow, members: Sequence[str]) -> list[View]:
        """Several members without neighbours, at most QUERIES_MAX, at one moment."""
        assert len(members) <= QUERIES_MAX
        queries = [(placed, Query("member", member.encode(), b"", 0)) for member in members]
        views = await self._answer(_subject(placed), queries)
        return [view._replace(member=next(iter(view.entries), None)) for view in views]

    async def among(self, placed: BoardWindow, members: Sequence[bytes]) -> View:
        """Some members, at most AMONG_MAX and each once, ranked among themselves."""
        assert 0 < len(members) <= AMONG_MAX
        look = await self.look(AMONG, placed, members)
        if not look.rest:
            return View((), 0, look.lsn, look.as_of)
        _, scores = look.rest
        there = [
            (int(float(score)), name)
            for name, score in zip(members, scores, strict=True)
            if score is not None
        ]
        there.sort(reverse=not look.encoding.low)
        flat = [part for score, name in there for part in (name, score)]
        return View(ranked(look, 0, 0, flat), len(there), look.lsn, look.as_of)

    async def _ask(self, placed: BoardWindow, query: Query) -> View:
        return await self._coalescer.ask(_subject(placed), (placed, query))

    async def _answer(self, _: _Subject, requests: Sequence[_Request]) -> list[View]:
        return await self.views(requests[0][0], [query for _, query in requests])

    async def views(self, placed: BoardWindow, queries: Sequence[Query]) -> list[View]:
        """The answers to questions about one window, all of one moment up to QUERIES_MAX."""
        if len(queries) > QUERIES_MAX:
            first = await self.views(placed, queries[:QUERIES_MAX])
            return first + await self.views(placed, queries[QUERIES_MAX:])
        arguments = [argument for query in queries for argument in query]
        look = await self.look(RANKS, placed, arguments)
        stored = look.encoding
        if stored.b != placed.encoding.b and any(query.has_composite for query in queries):
            arguments = [part for query in queries for part in query.recoded(look)]
            look = await self.look(RANKS, placed, arguments)
            if look.encoding.b != stored.b:
                raise _rebuilding(f"window {placed.window.id!r} was rebuilt during the read")
        if not look.rest:
            return [View((), 0, look.lsn, look.as_of)] * len(queries)
        total, pages = look.rest
        return [
            View(ranked(look, first, better, flat), total, look.lsn, look.as_of, first)
            for first, better, flat in pages
        ]

    async def look(
        self, script: Script, placed: BoardWindow, arguments: Sequence[Argument]
    ) -> Look:
        """Run a script on a window, and check that its answer may be served.

        The script returns the fields of watermark and meta first, as ranks.lua does.
        """
        name, window = placed.board.name, placed.window.id
        names = self._client.keys
        keys = (names.watermark, names.board(name, window), names.meta(name, window))
        try:
            watermark, meta_values, *rest = await self._newest(script, keys, arguments)
        except (RedisError, OSError) as error:
            raise Unavailable(
                "rank_store_down",
                "Redis is unavailable",  # operators see why, and its address, in the log
                hint="writes are still accepted; ranks resume when Redis recovers",
            ) from error
        lsn, as_of = self._included(watermark)
        meta = {
            field: value.decode()
            for field, value in zip((*META_FIELDS, AS_OF), meta_values, strict=True)
            if value is not None
        }
        if not meta and await self._is_empty(placed):
            return Look(lsn, as_of, placed.encoding, placed.encoding, ())
        if not meta and self._projector.lacks_room((name, window)):
            raise _rebuilding(f"Redis has no memory for window {window!r} of board {name!r}")
        if not fits(meta, placed):
            raise _rebuilding(f"window {window!r} of board {name!r} is being rebuilt")
        if rest[:1] == [0] and await self._projector.is_evicted((name, window), lsn):
            raise _rebuilding(f"Redis has evicted window {window!r} of board {name!r}")
        if AS_OF in meta:
            as_of = as_of_in(meta[AS_OF])
        return Look(lsn, as_of, encoding_in(meta), placed.encoding, rest)

    async def _newest(
        self, script: Script, keys: Sequence[Argument], arguments: Sequence[Argument]
    ) -> Any:
        """Run a script; again on a new connection if its answer is older than what is known."""
        if self._replica is not None:
            with suppress(RedisError, OSError):
                answer = await script.call(self._replica, keys, arguments)
                if self._is_recent(answer[0]):
                    return answer
        for _ in range(TRIES_MAX):
            known = self._projector.watermark
            answer = await script.call(self._client, keys, arguments)
            if known is None or not _is_older(answer[0], known):
                return answer
            self._client.renewal.demand()
        self._projector.look()
        raise _rebuilding("Redis has lost recent updates")

    def _is_recent(self, fields: Sequence[bytes | None]) -> bool:
        """Whether a replica with this watermark follows its primary, as far as is known.

        Each change renews the lease, and an idle agent does, so its end tells their distance.
        """
        known = self._known = self._projector.watermark or self._known
        until = fields[6]
        if until is None or (self._least and _is_older(fields, self._least)):
            return False
        if known is None:
            return True
        return _is_of_log(fields, known) and known.lease_until_ms - int(until) <= REPLICA_LAG_MS

    def require_newest(self) -> None:
        """Serve nothing older from now on than what the projector has written by now."""
        self._least = self._projector.watermark

    async def _is_empty(self, placed: BoardWindow) -> bool:
        """Whether a window never had an entry, as far as the agent's file knows."""
        counted, window = placed.counted, placed.window
        single = window.name == counted.series.name
        start = placed.space if single else counted.prefix
        stored = await self._readers.read(lambda snapshot: snapshot.spaces_of(start))
        return start not in stored if single else not stored

    def _included(self, fields: Sequence[bytes | None]) -> tuple[int, Mapping[str, int | None]]:
        """The lsn and as_of of a watermark, if ranks under it may be served."""
        if any(field is None for field in fields):
            raise _rebuilding("ranks are being rebuilt")
        ring, region, _, _, lsn, as_of, _ = (field.decode() for field in fields if field)
        config = self._config
        if (ring, region) != (config.ring.name, config.agent.region):
            raise _rebuilding(f"Redis belongs to ring {ring!r}, region {region!r}")
        try:
            return int(lsn), {str(name): ms for name, ms in json.loads(as_of).items()}
        except (ValueError, AttributeError):
            raise _rebuilding("the watermark in Redis is corrupt") from None


def _is_older(fields: Sequence[bytes | None], known: Watermark) -> bool:
    """Whether the watermark of an answer is older than a known one of the same log."""
    lsn = fields[4]
    return lsn is not None and lsn.isdigit() and _is_of_log(fields, known) and int(lsn) < known.lsn


def _is_of_log(fields: Sequence[bytes | None], known: Watermark) -> bool:
    return fields[2:4] == [known.claim.agent.encode(), b"%d" % known.claim.log]


def _rebuilding(detail: str) -> Unavailable:
    return Unavailable(
        "rebuilding",
        detail,
        hint="writes are still accepted; retry shortly, or see GET /v1/ring for progress",
    )


def ranked(look: Look, first: int, better: int, flat: Sequence[Any]) -> tuple[Ranked, ...]:
    """The entries of a page that begins at position `first`, counted from 0."""
    encoding, declared = look.encoding, look.declared
    wide = encoding.b != declared.b
    shared = encoding.ties == "shared"
    limit = encoding.score_limit
    entries = []
    rank, before = better + 1, None
    for at in range(0, len(flat), 2):
        # Redis may write large scores with an exponent; as doubles they are exact.
        composite = int(float(flat[at + 1]))
        position = first + at // 2 + 1
        if not shared or (before is not None and composite != before):
            rank = position
        before = composite
        score = encoding.score_of(composite)
        entries.append(
            Ranked(
                rank=rank,
                member=flat[at].decode(errors="replace"),
                score=score,
                reached_ms=encoding.reached_ms_of(composite),
                clamped=abs(score) >= limit,
                composite=declared.recode(composite, encoding) if wide else composite,
            )
        )
    return tuple(entries)
