"""Comparison of one window in SQLite with its keys in Redis, while both keep changing.

The audit and the Redis scrubber use it. All members of SQLite are compared, then those members of
Redis that SQLite does not know.

One difference proves nothing: the change may still be on its way to Redis. So a member that differs
is read again once the watermark has passed the state it was compared with. It is reported when two
looks in a row find the same difference, and SQLite did not change during them.

Only the agent that projects can compare, because the watermark speaks of its log. The members of
windows that are computed on a timer are not compared: those windows lag by design.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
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
from agent.ranks.keys import (
    AS_OF,
    MOVING_FIELDS,
    TENURE,
    Watermark,
    fits,
    is_wide,
    meta_of,
    texts,
    watermark_in,
)
from agent.repair.group_compare import STRAYS_PAGE, count_strays, expected_groups, indexed_groups
from agent.store.pace import Pace
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

TOP, SAMPLE = 100, 1_000  # the best and the random members of a sample
PAGE = 200  # members compared in one step
DIFFERENCES_MAX = 100  # listed; all are counted
LOOKS_MAX = 5  # at a member that differs
SETTLE_S = 10.0  # for the watermark to pass the state that was compared
POLL_S = 0.02
UNFLUSHED_MAX = 5_000  # members that are counted one by one, competing with writes for the GIL
NO_KEY, NO_EXPIRY = -2, -1  # answers of PTTL


class Reason(StrEnum):
    """Why something was not compared."""

    NONE = ""
    COMPUTED = "computed"  # on a timer: it lags by design
    ELSEWHERE = "elsewhere"  # another agent fills Redis, and compares it
    CHANGING = "changing"  # some members changed at every look; each change rewrites them
    FILLING = "filling"  # the window is being filled
    BEHIND = "behind"  # Redis did not catch up in time
    UNREACHABLE = "unreachable"  # a peer, or Redis


class RankEntry(NamedTuple):
    """A member on one side: its composite score, counter and groups; None: missing."""

    composite: int | None
    text: str | None
    groups: str | None = None

    def words(self, encoding: ScoreEncoding) -> str:
        """What this side has, for an operator."""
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


@dataclass(frozen=True, slots=True)
class Difference:
    """A member whose entry in Redis differs from SQLite's; both in words."""

    member: bytes
    in_sqlite: str
    in_redis: str

    def __str__(self) -> str:
        """One line for an operator."""
        name = self.member.decode(errors="backslashreplace")
        return f"{name}: SQLite has {self.in_sqlite}, Redis has {self.in_redis}"


@dataclass(slots=True)
class Comparison:
    """The result of comparing one window.

    members: how many were compared.
    differences: the first DIFFERENCES_MAX of `count`.
    unsettled: members that changed at every look, or whose change never reached Redis (`behind`).
    reason, skipped: why nothing was compared, as a code and in words; empty if it was.
    sizes: members in SQLite and in Redis, where these numbers differ.
    needs_refill: the group index differs, which rewriting single members does not repair.
    """

    members: int = 0
    count: int = 0
    differences: list[Difference] = field(default_factory=list)
    unsettled: int = 0
    behind: bool = False
    skipped: str = ""
    reason: Reason = Reason.NONE
    sizes: tuple[int, int] | None = None
    needs_refill: bool = False


class WindowComparer:
    """Compares one window of a board in use; changes nothing.

    All methods raise redis.exceptions.RedisError or OSError where Redis does not answer, and
    StoreError where the file can't be read.

    Args:
        log: this agent's.
        page: how many cells, or members of Redis, are read at a time.
        rest_s: the shortest rest after each page.
    """

    def __init__(
        self,
        readers: Readers,
        client: RankClient,
        placed: BoardWindow,
        log: int,
        *,
        page: int = PAGE,
        rest_s: float = 0.0,
    ) -> None:
        self._readers = readers
        self._client = client
        self._placed = placed
        self._page = page
        self._rest_s = rest_s
        self._pace = Pace()
        self._log = log
        self._board = placed.board.name
        self._key = client.keys.board(self._board, placed.window.id)

    async def compare_all(self) -> Comparison:
        """Compare every member."""
        result = await self._begin()
        if result.reason:
            return result
        after: bytes | None = b""
        while after is not None:
            members, after = await self._members_after(after, self._page)
            await self._compare(members, result)
            result.members += len(members)
            await self._pace.rest(self._rest_s)
        cursor = -1
        while cursor != 0:
            cursor, members = await self._scan_redis(max(cursor, 0))
            await self._compare(members, result, unknown_only=True)
            await self._pace.rest(self._rest_s)
        start = 0
        while await self._check_strays(start, result) > start + STRAYS_PAGE:
            start += STRAYS_PAGE
            await self._pace.rest(self._rest_s)
        return await self._end(result)

    async def compare_sample(self, random: Random) -> Comparison:
        """Compare the best members, some random ones, and the sizes of both sides.

        Where the sizes differ, every member is compared.
        """
        result = await self._begin()
        if result.reason:
            return result
        order = () if self._placed.encoding.low else ("REV",)
        best = await self._client.command("ZRANGE", self._key, 0, TOP - 1, *order)
        in_redis = await self._client.command("ZRANDMEMBER", self._key, SAMPLE // 2)
        # Members that Redis lacks are found only among those of SQLite.
        in_sqlite, _ = await self._members_after(random.choice([b"", *in_redis]), SAMPLE // 2)
        members = [*dict.fromkeys([*best, *in_redis, *in_sqlite[: SAMPLE // 2]])]
        for first in range(0, len(members), self._page):
            await self._pace.rest()
            await self._compare(members[first : first + self._page], result)
        await self._check_strays(random.getrandbits(32), result)
        result.members = len(members)
        result = await self._end(result)
        sizes = None if result.reason else await self._sizes()
        if sizes is None or sizes[0] == sizes[1] or sizes[0] >= TOTAL_MEMBERS_MAX:
            return result
        result = await self.compare_all()
        result.sizes = sizes
        return result

    async def _check_strays(self, start: int, result: Comparison) -> int:
        """Report the stray elements of one page of the group index; returns the index's size."""
        if not self._placed.definition.groups:
            return 0
        strays, size = await count_strays(self._client, self._key, start)
        if strays:
            stray = RankEntry(None, None, f"{strays} stray elements")
            self._report(b"(group index)", (MISSING, stray), result)
        return size

    async def differ(self, members: Sequence[bytes]) -> bool:
        """Whether any of these members differs."""
        result = Comparison()
        await self._compare(members, result)
        return result.count > 0

    async def _begin(self) -> Comparison:
        reason, skipped = await self._why_not()
        return Comparison(reason=reason, skipped=skipped)

    async def _end(self, result: Comparison) -> Comparison:
        """The result; without differences where the window began to be filled meanwhile."""
        end = await self._begin()
        return end if end.reason else result

    async def _why_not(self) -> tuple[Reason, str]:
        """Why this window can't be compared now, as a code and in words; empty if it can."""
        if self._placed.computed:
            return Reason.COMPUTED, "periodically computed windows are not compared"
        keys = [
            self._client.keys.watermark,
            self._client.keys.meta(self._board, self._placed.window.id),
        ]
        fields, meta_fields = await self._client.hashes(keys)
        watermark = watermark_in(fields)
        if watermark is None:
            return Reason.FILLING, "Redis is being rebuilt"
        if watermark.claim.log != self._log:
            return Reason.ELSEWHERE, f"agent {watermark.claim.agent!r} projects from another log"
        meta = texts(meta_fields)
        if not meta:
            return Reason.FILLING, "the window is being rebuilt, or is empty and not open"
        if meta.get(TENURE, "") != watermark.tenure or not fits(meta, self._placed):
            return Reason.FILLING, "the window is being rebuilt"
        return Reason.NONE, ""

    async def _compare(
        self, members: Collection[bytes], result: Comparison, *, unknown_only: bool = False
    ) -> None:
        """Compare members, and add those that differ to the result.

        Args:
            unknown_only: compare only members that SQLite does not know.
        """
        # Each member that may differ, with the (expected, found) of the last look if it was stable.
        left: dict[bytes, tuple[RankEntry, RankEntry] | None] = dict.fromkeys(members)
        for look in range(LOOKS_MAX):
            in_sqlite, lsn = await self._read_sqlite(left)
            if look and not await self._projected(lsn):
                result.behind = True
                break
            in_redis = await self._read_redis(left)
            differing = [
                name
                for name in left
                if in_redis[name] != in_sqlite[name]
                and not (unknown_only and in_sqlite[name] != MISSING)
            ]
            if not differing:
                return
            after, _ = await self._read_sqlite(differing)
            again: dict[bytes, tuple[RankEntry, RankEntry] | None] = {}
            for name in differing:
                pair = (in_sqlite[name], in_redis[name])
                stable = look > 0 and in_sqlite[name] == after[name]
                if in_redis[name] == after[name]:
                    continue
                if stable and pair == left[name]:
                    self._report(name, pair, result)
                else:
                    again[name] = pair if stable else None
            left = again
        result.unsettled += len(left)

    def _report(self, member: bytes, pair: tuple[RankEntry, RankEntry], result: Comparison) -> None:
        result.count += 1
        result.needs_refill |= pair[0].groups != pair[1].groups
        if len(result.differences) < DIFFERENCES_MAX:
            words = [entry.words(self._placed.encoding) for entry in pair]
            result.differences.append(Difference(member, *words))

    # --- SQLite ----------------------------------------------------------------------------

    async def _members_after(self, after: bytes, page: int) -> tuple[list[bytes], bytes | None]:
        """The next members, and the one to go on after; None at the end."""
        placed = self._placed
        scanned = await self._readers.read(
            lambda snapshot: read_members(snapshot, placed, after, page)
        )
        names = (*scanned.scores_and_members[1::2], *scanned.counters[::2])
        names += tuple(each.member for each in scanned.indexed)
        return [*dict.fromkeys(names)], scanned.last

    async def _read_sqlite(self, members: Collection[bytes]) -> tuple[dict[bytes, RankEntry], int]:
        """The expected entries of members, and the lsn of that state."""
        placed, names = self._placed, list(members)
        return await self._readers.read(
            lambda snapshot: (_expected(snapshot, placed, names), snapshot.newest_lsn)
        )

    async def _count_sqlite(self, lsn: int) -> int | None:
        """How many members the set should have at an lsn; None if the window is too busy."""

        def count(snapshot: SqliteSnapshot) -> int | None:
            unflushed = snapshot.unflushed_members(self._placed.space)
            if snapshot.newest_lsn != lsn or unflushed > UNFLUSHED_MAX:
                return None
            return count_ranked(snapshot, self._placed)

        return await self._readers.read(count)

    # --- Redis -----------------------------------------------------------------------------

    async def _scan_redis(self, cursor: int) -> tuple[int, list[bytes]]:
        """The next cursor (0 at the end), and the members of one step."""
        answer = await self._client.command("ZSCAN", self._key, cursor, "COUNT", self._page)
        return int(answer[0]), [member for member, _ in answer[1]]

    async def _read_redis(self, members: Collection[bytes]) -> dict[bytes, RankEntry]:
        """The entries of members in Redis."""
        if not members:
            return {}
        scores = await self._client.command("ZMSCORE", self._key, *members)
        declared = stored = self._placed.encoding
        if declared.headroom:
            meta_key = self._client.keys.meta(self._board, self._placed.window.id)
            (meta,) = await self._client.hashes([meta_key])
            stored = declared.in_redis(wide=is_wide(texts(meta), self._placed))
        strings: Sequence[bytes | None] = [None] * len(members)
        if self._board == COUNTERS:
            strings = await self._client.command("MGET", *map(self._client.keys.counter, members))
        indexed: Sequence[str | None] = [None] * len(members)
        if self._placed.definition.groups:
            indexed = await indexed_groups(self._client, self._key, members)
        return {
            name: RankEntry(
                None if score is None else declared.recode(int(float(score)), stored),
                None if text is None else text.decode(errors="replace"),
                groups,
            )
            for name, score, text, groups in zip(members, scores, strings, indexed, strict=True)
        }

    async def _watermark(self) -> Watermark | None:
        """The watermark, if it is of this agent's log."""
        (fields,) = await self._client.hashes([self._client.keys.watermark])
        watermark = watermark_in(fields)
        return watermark if watermark is not None and watermark.claim.log == self._log else None

    async def _projected(self, lsn: int) -> bool:
        """Wait until Redis includes this agent's log up to `lsn`; returns whether it does."""
        ends = asyncio.get_running_loop().time() + SETTLE_S
        while asyncio.get_running_loop().time() < ends:
            watermark = await self._watermark()
            if watermark is not None and watermark.lsn >= lsn:
                return True
            await asyncio.sleep(POLL_S)
        return False

    async def _sizes(self) -> tuple[int, int] | None:
        """The members in SQLite and in Redis, at one lsn; None where it keeps moving."""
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
    snapshot: SqliteSnapshot, placed: BoardWindow, members: Sequence[bytes]
) -> dict[bytes, RankEntry]:
    """The entries that Redis should have of members."""
    board, scope, policy = placed.board.name, placed.scope, policy_of(snapshot.state)
    entries = dict.fromkeys(members, MISSING)
    for row in read_projected(snapshot, [(placed, members)]):
        if row.composite is not None:
            composite = None if policy.hides(row.member, scope) else int(row.composite)
            entries[row.member] = RankEntry(
                composite, str(row.score) if board == COUNTERS else None
            )
        if groups := expected_groups(placed, as_indexed(policy, scope, row)):
            entries[row.member] = entries[row.member]._replace(groups=groups)
    return entries


async def compare_keys(
    client: RankClient, window: MaterialisedWindow, windows: MaterialisedWindows
) -> list[str]:
    """What is wrong with a window's meta and its keys' expiry, in words.

    A missing key is not reported here: the projector looks for these (projection/missing_keys.py).

    Raises:
        redis.exceptions.RedisError, OSError: Redis does not answer.
    """
    expected = meta_of(window.placed, wide=window.wide)
    if not window.placed.computed:
        expected[TENURE] = windows.rebuild_queue.tenure
    else:  # these fields move when the window is computed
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
    if not window.placed.computed and AS_OF in meta:
        wrong.append(f"unexpected meta field {AS_OF}")
    for key in (*window.keys_of(window.key), window.meta):
        left_ms = int(await client.command("PTTL", key))
        ttl_ms = window.ttl_ms(windows.clock)
        if left_ms == NO_KEY:
            continue
        if ttl_ms is None and left_ms != NO_EXPIRY:
            wrong.append(f"{key} has an unexpected TTL")
        elif ttl_ms is not None and left_ms == NO_EXPIRY:
            wrong.append(f"{key} has no TTL")
        elif ttl_ms is not None and abs(left_ms - ttl_ms) > EXPIRY_SLACK_MS:
            wrong.append(f"{key} has a TTL that does not match the window's retention")
    return wrong
