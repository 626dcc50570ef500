"""What shard 0 tells every shard about a league's certified windows."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple, TypeAlias

from agent.boards.finals.protocol import kind_in
from agent.boards.finals.rewards import Group
from agent.boards.tiers import League
from agent.crdt.group import tier_of_division
from agent.crdt.slot import Kind
from agent.shards import shard_of
from agent.store.lists.list_file import ListReader, Paced, StoredList
from agent.store.lists.marks import final_in
from agent.store.reads import Snapshot

PACE_ROWS = 10
CACHED_DIVISIONS_MAX = 400_000  # about 270 bytes each; 10,000,000 rows in divisions of 25

DivisionLines: TypeAlias = dict[tuple[str, int], tuple[int, int]]
"""`League.lines` converted to overall ranks, by division and number of vacant seats."""


class Decision(NamedTuple):
    """The certified version of a window that is in force.

    replaced: the window's other lists that shard 0 has. lacks_lists: whether there are more.
    is_revising: whether another version is being made.
    """

    version: int
    current: StoredList
    replaced: list[StoredList]
    lacks_lists: bool
    is_revising: bool


class MovesQuery(NamedTuple):
    """The members of one shard among `limit` rows of a list."""

    held: StoredList
    grouping: str
    offset: int
    limit: int
    shard: int
    shards: int


class Moved(NamedTuple):
    """A row's number and member, the tier that it played in, and its next one."""

    number: int
    member: bytes
    played: str
    following: str


class Moves(NamedTuple):
    """The response to a `MovesQuery`. `end` is the offset to continue at.

    A list without the league is skipped: `end` is then its length, whatever the query's limit.
    """

    rows: list[Moved]
    end: int


def decisions_in(
    snapshot: Snapshot, prefix: bytes, after: bytes, lists_of: Callable[[bytes], Collection[bytes]]
) -> list[Decision]:
    """The certified windows of a series that follow `after` and are not deleted, oldest first."""
    decisions = []
    for space in snapshot.marked([kind_in(snapshot.state.shard, Kind.CERTIFICATE)], prefix, after):
        if space <= after or snapshot.state.deletes_lists(space):
            continue
        final = final_in(snapshot, space)
        if (current := final.in_force) is None:
            continue
        others = {each.hash: each.members for each in final.lists if each.hash != current.hash}
        replaced = [
            StoredList(space, *each) for each in others.items() if each[0] in lists_of(space)
        ]
        held = StoredList(space, current.hash, current.members)
        lacks_lists, is_revising = len(replaced) < len(others), not final.certified_by(())
        decisions.append(Decision(current.version, held, replaced, lacks_lists, is_revising))
    return decisions


def moves_in(reader: ListReader, query: MovesQuery, pace: Paced, cache: DivisionLines) -> Moves:
    """Read moves by the rules that were certified with the list. Raises ValueError if corrupt.

    Args:
        cache: pass the same one with all queries for a list and grouping, from any thread. Each
            division's index is then read once, although its rows are spread over the whole list.
    """
    rewards, rows = reader.summary.header.rewards, []
    league = None if rewards is None else rewards.league(query.grouping)
    if league is None:
        return Moves([], query.held.members)
    numbers = reader.numbers(None, query.offset, query.limit)
    for number in numbers:
        if number % PACE_ROWS == 0:
            pace()
        row = reader.row(number)
        division = (row.groups or {}).get(query.grouping)
        if division and row.member and shard_of(row.member, query.shards) == query.shard:
            vacant = (row.vacant_seats or {}).get(query.grouping, 0)
            if (lines := cache.get((division, vacant))) is None:
                lines = _overall_lines(reader, league, (query.grouping, division), vacant)
                if len(cache) < CACHED_DIVISIONS_MAX:
                    cache[division, vacant] = lines
            played = tier_of_division(division)
            move = league.move_by(lines, row.rank, league.shown(row.score))
            rows.append(Moved(number, row.member, played, league.after(played, move)))
    return Moves(rows, query.offset + len(numbers))


def _overall_lines(
    reader: ListReader, league: League, group: Group, vacant_seats: int
) -> tuple[int, int]:
    up, safe = league.lines(group[1], reader.index.size(group) + vacant_seats)
    return reader.last_rank_within(group, up), reader.last_rank_within(group, safe)
