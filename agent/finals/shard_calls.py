"""The calls by which shard 0 certifies the standings of all shards, and their messages."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence
from typing import NamedTuple

import msgspec

from agent.boards.finals.rows import Ranked
from agent.finals.parts import WindowShare
from agent.finals.standings import Late
from agent.region.shard_client import ShardCall, Shards
from agent.scheduling.agenda import Revision
from agent.store.lists.list_file import StoredList

PAGE_ROWS = 1_000


class LateCount(NamedTuple):
    """How many members of a shard differ from a list, and which agents wrote their entries."""

    hash: bytes
    members: int
    writers: list[str]


class BoardReport(msgspec.Struct, array_like=True):
    """A board in one shard. Shard 0 reports only `collected`, `pending` and `lists`.

    collected: by series, the newest window that has expired. Shard 0 also lists a
        series that was removed from its board while it may have a held window.
    windows: those with cells.
    acknowledged: by series, the newest window for which it has the entries of all agents.
    late: by window, if any member differs.
    pending: the windows that are being certified.
    lists: the current ones, of windows that have not expired.
    applied: by series, the result of `applied_by_all`.
    """

    collected: dict[bytes, str] = {}
    windows: list[bytes] = []
    acknowledged: dict[bytes, str] = {}
    late: dict[bytes, LateCount] = {}
    pending: list[bytes] = []
    lists: list[StoredList] = []
    applied: dict[bytes, str] = {}


class Report(NamedTuple):
    """A shard's response to a survey: the next changed boards, and where to continue."""

    revision: Revision
    has_more: bool
    boards: dict[str, BoardReport]


class PartQuery(NamedTuple):
    """A version of a window. `cutoff_s` is that of agent/retention/cutoff.py, if it has one."""

    space: bytes
    version: int = 0
    needs_total: bool = False
    cutoff_s: int | None = None


class Sorting(NamedTuple):
    """One sort of a window's members in each shard. It replaces one with the same `agent`.

    agent: the agent's name, and what the sort is for.
    """

    agent: str
    id: int
    space: bytes
    version: int


class Sorted(NamedTuple):
    """A finished sort: the sum, number and `basis` of its members, and their snapshot's lsn."""

    total: bytes
    members: int
    basis: bytes
    lsn: int


class Release(NamedTuple):
    """The end of a sort: the list made of it, if any, and its `hidden_sum` in hexadecimal."""

    sorting: Sorting
    made: StoredList | None
    hidden_sum: str


class Progress(NamedTuple):
    """How far a shard has replicated, and when some closed windows last changed in it.

    heard: by agent, the time up to which the shard has its writes, in ms.
    changed: by window, an lsn.
    epoch: differs after a restart or an erasure.
    """

    heard: dict[str, int]
    changed: dict[bytes, int]
    epoch: tuple[int, int]


class Moderated(NamedTuple):
    """A page of a window's members; see moderated.py.

    totals: the scores of those with a correction, retraction or discount; None for no score.
    last: the member to continue after; None at the end.
    """

    totals: dict[bytes, int | None]
    reinstated: list[bytes]
    corrected: list[bytes]
    last: bytes | None


SHARD_MODERATED = ShardCall("final_moderated", tuple[bytes, bytes], Moderated)
SHARD_PROGRESS = ShardCall("final_progress", list[bytes], Progress)
SHARD_SURVEY = ShardCall("final_boards", Revision | None, Report)
SHARD_PARTS = ShardCall("final_parts", list[PartQuery], list[WindowShare])
SHARD_SORT = ShardCall("final_sort", Sorting, Sorted | None)
SHARD_PAGE = ShardCall("final_page", tuple[Sorting, int], list[Ranked])
SHARD_RELEASE = ShardCall("final_release", Release, None)
SHARD_SEATED = ShardCall("final_seated", bytes, bool)
SHARD_CHUNK = ShardCall("final_chunk", tuple[StoredList, int], bytes)
SHARD_LATE = ShardCall("final_late", StoredList, tuple[int, list[Late]])


async def other_parts(shards: Shards, queries: list[PartQuery]) -> list[Sequence[WindowShare]]:
    """For each query, the part of every other shard. Raises `busy` if one does not respond."""
    others = shards.others if queries else []
    by_shard = await asyncio.gather(
        *(SHARD_PARTS.ask(shards, shard, queries, waits=True) for shard in others)
    )
    return [[parts[at] for parts in by_shard] for at in range(len(queries))]
