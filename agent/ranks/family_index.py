"""The layout of a family's window in Redis: one sorted set, however many subboards there are.

All scores are 0, so the elements are in byte order. Each ranked pair has two:

    m member NUL label NUL sort key     finds the score of a pair, and all pairs of a member
    r label NUL sort key member         ranks a subboard, which is a contiguous range

The sort key is as in group_index.py, of the score that an ordinary set would have for the pair.
family_index.lua emulates the commands of such a set, so the scripts that write and read ranks
treat a subboard like any window. A set per subboard would need no emulation, but rebuilds, expiry
and lost keys would then have to handle millions of keys.
"""

from __future__ import annotations

from collections.abc import Collection, Sequence

from agent.boards.families import Subboard
from agent.pairs import WILDCARD, pair_of
from agent.ranks.client import RankClient
from agent.ranks.group_index import SORT_KEY_BYTES, composite_in

PAGE_ELEMENTS = 500
RANGES_MAX = 200  # per round trip

LexRange = tuple[bytes, bytes]
"""The bounds of ZRANGE with BYLEX."""


def is_family_key(key: str) -> bool:
    """Whether a sorted set belongs to a family. Only a family's name has a wildcard."""
    return WILDCARD in key


def row_in(element: bytes) -> tuple[bytes, int]:
    """The pair and the score in an element of either form."""
    if element.startswith(b"m"):
        return element[1 : -SORT_KEY_BYTES - 1], composite_in(element[-SORT_KEY_BYTES:])
    label, _, rest = element[1:].partition(b"\0")
    return pair_of(rest[SORT_KEY_BYTES:], label), composite_in(rest[:SORT_KEY_BYTES])


def range_of(name: bytes) -> LexRange:
    """The element of a pair, or those of all pairs of a member."""
    return b"[m%b\0" % name, b"(m%b\1" % name


def superseded_range(subboard: Subboard) -> LexRange:
    """The elements of all earlier versions of a subboard."""
    return b"[r%b\0" % subboard.suffix.encode(), b"(r" + subboard.label


async def pairs_in(client: RankClient, key: str, ranges: Sequence[LexRange]) -> list[bytes]:
    """The pairs of all elements in some ranges, read in pages."""
    pairs, unread = list[bytes](), [*ranges]
    while unread:
        batch, unread = unread[:RANGES_MAX], unread[RANGES_MAX:]
        pages = await _first_elements(client, key, batch, PAGE_ELEMENTS)
        for (_, stop), page in zip(batch, pages, strict=True):
            pairs += (row_in(element)[0] for element in page)
            if len(page) == PAGE_ELEMENTS:
                unread.append((b"(" + page[-1], stop))
    return pairs


async def stored_scores(
    client: RankClient, key: str, names: Collection[bytes]
) -> list[float | None]:
    """The reply of ZMSCORE for any window's sorted set."""
    if not is_family_key(key):
        scores = await client.command("ZMSCORE", key, *names)
        return [None if score is None else float(score) for score in scores]
    pages = await _first_elements(client, key, [*map(range_of, names)], 1)
    return [row_in(page[0])[1] if page else None for page in pages]


async def scan(
    client: RankClient, key: str, cursor: int, count: int
) -> tuple[int, list[tuple[bytes, float]]]:
    """The reply of ZSCAN for any window's sorted set. It may repeat a name."""
    cursor, rows = await client.command("ZSCAN", key, cursor, "COUNT", count)
    return cursor, [row_in(element) for element, _ in rows] if is_family_key(key) else rows


async def _first_elements(
    client: RankClient, key: str, ranges: Sequence[LexRange], count: int
) -> list[list[bytes]]:
    commands = [("ZRANGE", key, *bounds, "BYLEX", "LIMIT", 0, count) for bounds in ranges]
    return await client.pipeline(commands)
