"""Compares one window in SQLite with its keys in Redis, for the audit and the Redis scrubber.

The members of windows that are computed on a timer are not compared: those windows lag by design.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from random import Random
from typing import NamedTuple

from agent.boards.catalog import BoardWindow
from agent.boards.definition import COUNTERS
from agent.boards.score_encoding import ScoreEncoding
from agent.projection.expected import (
    TOTAL_MEMBERS_MAX,
    as_indexed,
    count_ranked,
    read_members,
    read_projected,
)
from agent.projection.policy import policy_of
from agent.projection.window import EXPIRY_SLACK_MS, MaterialisedWindow
from agent.projection.windows import MaterialisedWindows
from agent.ranks.client import RankClient
from agent.ranks.family_index import row_in, scan, stored_scores
from agent.ranks.keys import (
    AS_OF,
    MOVING_FIELDS,
    TENURE,
    fits,
    is_wide,
    meta_of,
    texts,
    watermark_in,
)
from agent.repair.comparer import LOOKS_MAX, POLL_S, Comparer, Comparison, Expected, Reason
from agent.repair.group_compare import STRAYS_PAGE, count_strays, expected_groups, indexed_groups
from agent.store.async_store import AsyncStore
from agent.store.snapshot import SqliteSnapshot

TOP, SAMPLE = 100, 1_000  # the best and the random members of a sample
PAGE = 200  # members compared in one step
UNFLUSHED_MAX = 5_000  # members that are counted one by one, competing with writes for the GIL
NO_KEY, NO_EXPIRY = -2, -1  # results of PTTL


class RankEntry(NamedTuple):
    """A member's composite score, counter and groups on one side. Each is None if missing."""

    composite: int | None
    text: str | None
    groups: str | None = None

    def words(self, encoding: ScoreEncoding) -> str:
        """Describe the entry for an operator."""
        parts = []
        if self.composite is not None:
            score = encoding.score_of(self.composite)
            stored = "" if score == self.composite else f" (stored as {self.composite})"
            parts.append(f"score {score}{stored}")
        if self.text is not None:
            parts.append(f"counter {self.text[:40]}")
        if self.groups is not None:
            parts.append(self.groups)
        return ", ".join(parts) or "nothing"


MISSING = RankEntry(None, None)


class WindowComparer(Comparer[RankEntry]):
    """Compares a window of a board in use, reading `page` cells or members at a time."""

    missing = MISSING

    def __init__(
        self,
        async_store: AsyncStore,
        client: RankClient,
        board_window: BoardWindow,
        log: int,
        *,
        page: int = PAGE,
        rest_s: float = 0.0,
    ) -> None:
        super().__init__(async_store, client, log, rest_s=rest_s)
        self._board_window, self._page, self._board = board_window, page, board_window.board.name
        self._key = client.keys.board(self._board, board_window.window.id)

    async def _compare_all(self, result: Comparison) -> None:
        await super()._compare_all(result)
        start = 0
        while await self._check_strays(start, result) > start + STRAYS_PAGE:
            start += STRAYS_PAGE
            await self._pace.rest(self._rest_s)

    async def compare_sample(self, random: Random) -> Comparison:
        """Compare the best and some random members; all of them if the sizes differ."""
        result = await super().compare_sample(random)
        # The expected size of a family is known only after reading all of its pairs.
        is_skipped = result.reason or self._board_window.board.is_family
        sizes = None if is_skipped else await self._sizes()
        if sizes is None or sizes[0] == sizes[1] or sizes[0] >= TOTAL_MEMBERS_MAX:
            return result
        result = await self.compare_all()
        result.sizes = sizes
        return result

    async def _compare_sample(self, random: Random, result: Comparison) -> None:
        order = () if self._board_window.encoding.low else ("REV",)
        best = await self._client.command("ZRANGE", self._key, 0, TOP - 1, *order)
        in_redis = await self._client.command("ZRANDMEMBER", self._key, SAMPLE // 2)
        if self._board_window.board.is_family:
            best, in_redis = [], [row_in(element)[0] for element in in_redis]
        # Members that Redis lacks are found only among those of SQLite.
        in_sqlite, _ = await self._members_after(random.choice([b"", *in_redis]), SAMPLE // 2)
        members = [*dict.fromkeys([*best, *in_redis, *in_sqlite[: SAMPLE // 2]])]
        for first in range(0, len(members), self._page):
            await self._pace.rest()
            await self._compare(members[first : first + self._page], result)
        await self._check_strays(random.getrandbits(32), result)
        result.members = len(members)

    async def _check_strays(self, start: int, result: Comparison) -> int:
        """Report the stray elements of one page of the group index; returns the index's size."""
        if not (self._board_window.definition.groups or self._board_window.board.is_family):
            return 0
        strays, size = await count_strays(self._client, self._key, start)
        if strays:
            stray = RankEntry(None, None, f"{strays} stray elements")
            self._report(b"(group index)", MISSING, stray, result)
        return size

    async def _skip_reason(self) -> tuple[Reason, str] | None:
        if self._board_window.computed:
            return Reason.COMPUTED, "periodically computed windows are not compared"
        meta_key = self._client.keys.meta(self._board, self._board_window.window.id)
        fields, meta_fields = await self._client.hashes([self._client.keys.watermark, meta_key])
        watermark = watermark_in(fields)
        if watermark is None:
            return Reason.FILLING, "Redis is being rebuilt"
        if watermark.claim.log != self._log:
            return Reason.ELSEWHERE, f"agent {watermark.claim.agent!r} projects from another log"
        meta = texts(meta_fields)
        if not meta:
            return Reason.FILLING, "the window is being rebuilt, or is empty and not open"
        if meta.get(TENURE, "") != watermark.tenure or not fits(meta, self._board_window):
            return Reason.FILLING, "the window is being rebuilt"
        return None

    def _report(
        self, name: bytes, stored: RankEntry, actual: RankEntry, result: Comparison
    ) -> None:
        result.add(
            name,
            stored.words(self._board_window.encoding),
            actual.words(self._board_window.encoding),
        )
        result.needs_refill |= stored.groups != actual.groups

    # --- SQLite ----------------------------------------------------------------------------

    async def _members_after(self, after: bytes, page: int = 0) -> tuple[list[bytes], bytes | None]:
        board_window, page = self._board_window, page or self._page
        scanned = await self._async_store.read(
            lambda snapshot: read_members(snapshot, board_window, after, page)
        )
        names = (*scanned.scores_and_members[1::2], *scanned.counters[::2])
        names += tuple(each.member for each in scanned.indexed)
        return [*dict.fromkeys(names)], scanned.last

    async def _read_sqlite(self, members: Collection[bytes]) -> Expected[RankEntry]:
        board_window, names = self._board_window, list(members)
        entries, lsn = await self._async_store.read(
            lambda snapshot: (_expected(snapshot, board_window, names), snapshot.newest_lsn)
        )
        return entries, entries, lsn

    async def _count_sqlite(self, lsn: int) -> int | None:
        """How many members the set should have at an lsn; None if the window is too busy."""

        def count(snapshot: SqliteSnapshot) -> int | None:
            unflushed = snapshot.unflushed_members(self._board_window.space)
            if snapshot.newest_lsn != lsn or unflushed > UNFLUSHED_MAX:
                return None
            return count_ranked(snapshot, self._board_window)

        return await self._async_store.read(count)

    # --- Redis -----------------------------------------------------------------------------

    async def _scan_redis(self, cursor: int) -> tuple[int, list[bytes]]:
        cursor, rows = await scan(self._client, self._key, cursor, self._page)
        return cursor, [member for member, _ in rows]

    async def _read_redis(self, members: Collection[bytes]) -> dict[bytes, RankEntry]:
        if not members:
            return {}
        scores = await stored_scores(self._client, self._key, members)
        declared = stored = self._board_window.encoding
        if declared.headroom:
            meta_key = self._client.keys.meta(self._board, self._board_window.window.id)
            (meta,) = await self._client.hashes([meta_key])
            stored = declared.in_redis(wide=is_wide(texts(meta), self._board_window))
        strings: Sequence[bytes | None] = [None] * len(members)
        if self._board == COUNTERS:
            strings = await self._client.command("MGET", *map(self._client.keys.counter, members))
        indexed: Sequence[str | None] = [None] * len(members)
        if self._board_window.definition.groups:
            indexed = await indexed_groups(self._client, self._key, members)
        return {
            name: RankEntry(
                None if score is None else declared.recode(int(score), stored),
                None if text is None else text.decode(errors="replace"),
                groups,
            )
            for name, score, text, groups in zip(members, scores, strings, indexed, strict=True)
        }

    async def _sizes(self) -> tuple[int, int] | None:
        """The member counts in SQLite and in Redis at one lsn; None if the lsn keeps changing."""
        for _ in range(LOOKS_MAX):
            before = await self._watermark()
            in_redis = int(await self._client.command("ZCARD", self._key))
            after = await self._watermark()
            if before is None or after is None:
                return None
            in_sqlite = await self._count_sqlite(after.lsn) if before.lsn == after.lsn else None
            if in_sqlite is not None:
                return in_sqlite, in_redis
            await asyncio.sleep(POLL_S)
        return None


def _expected(
    snapshot: SqliteSnapshot, board_window: BoardWindow, members: Sequence[bytes]
) -> dict[bytes, RankEntry]:
    """The entries that Redis should have for some members."""
    board, scope, policy = board_window.board.name, board_window.scope, policy_of(snapshot.state)
    entries = dict.fromkeys(members, MISSING)
    for row in read_projected(snapshot, [(board_window, members)]):
        if row.composite is not None:
            composite = None if policy.hides(row.member, scope) else int(row.composite)
            entries[row.member] = RankEntry(
                composite, str(row.score) if board == COUNTERS else None
            )
        if groups := expected_groups(board_window, as_indexed(policy, scope, row)):
            entries[row.member] = entries[row.member]._replace(groups=groups)
    return entries


async def compare_keys(
    client: RankClient, window: MaterialisedWindow, windows: MaterialisedWindows
) -> list[str]:
    """Describe the errors in a window's metadata and in the expiry of its keys.

    A missing key is not reported here, because the projector detects those
    (projection/missing_keys.py).

    Raises:
        redis.exceptions.RedisError, OSError: Redis is unreachable.
    """
    expected = meta_of(window.board_window, wide=window.wide)
    if not window.board_window.computed:
        expected[TENURE] = windows.rebuild_queue.tenure
    else:  # these fields change when the window is computed
        expected = {name: text for name, text in expected.items() if name not in MOVING_FIELDS}
    (fields,) = await client.hashes([window.meta])
    meta = texts(fields)
    if not meta:
        return []
    wrong = [
        f"meta field {name} is {meta.get(name)!r}; expected {text!r}"
        for name, text in expected.items()
        if meta.get(name) != text
    ]
    if not window.board_window.computed and AS_OF in meta:
        wrong.append(f"unexpected meta field {AS_OF}")
    for key in (*window.keys_of(window.key), window.meta):
        remaining_ms = int(await client.command("PTTL", key))
        ttl_ms = window.ttl_ms(windows.clock)
        if remaining_ms == NO_KEY:
            continue
        if ttl_ms is None and remaining_ms != NO_EXPIRY:
            wrong.append(f"{key} has an unexpected TTL")
        elif ttl_ms is not None and remaining_ms == NO_EXPIRY:
            wrong.append(f"{key} has no TTL")
        elif ttl_ms is not None and abs(remaining_ms - ttl_ms) > EXPIRY_SLACK_MS:
            wrong.append(f"{key} has a TTL that does not match the window's retention")
    return wrong
