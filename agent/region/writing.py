"""The write path: divides a request among its members' shards, and combines their outcomes."""

from __future__ import annotations

import asyncio
from collections.abc import Iterable, Mapping, Sequence
from itertools import chain

from agent.boards.rules.counting import BoardEntries, size_of
from agent.entry import Entry
from agent.errors import EntryError, Indefinite, NotReplicated, Refused
from agent.region.consistency import least_fresh
from agent.region.counting import Counted, EntryAnswer, WriteOptions, count_in
from agent.region.merging import Outcome, WriteMerger
from agent.region.rank_region import RankRegion
from agent.region.shard_client import Shards

MERGED_ENTRIES_MAX = 16  # of a request, per shard that it reaches; larger ones gain little


async def write(
    region: RankRegion,
    merger: WriteMerger,
    by_board: Sequence[BoardEntries],
    options: WriteOptions,
    refused: Sequence[EntryError],
) -> Counted:
    """Count entries in their members' shards. `refused` lists entries rejected while decoding.

    Raises:
        Refused: nothing was stored or charged to a rate limit.
        Indefinite: the entries may have been stored.
    """
    region.counts.refused += len(refused)
    parts, size = _divided(region.shards, by_board), size_of(by_board)
    # A wait for another region concerns only one request, and so does an unknown board.
    is_small = 0 < size <= MERGED_ENTRIES_MAX * len(parts)
    if is_small and not options.replicated and _knows_boards(region, by_board):
        outcomes = await merger.write(parts, options)
    else:
        calls = [count_in(region, shard, part, options) for shard, part in parts.items()]
        outcomes = await asyncio.gather(*calls, return_exceptions=True)
    if len(parts) == 1 and not refused:
        if not isinstance(outcomes[0], Counted):
            raise outcomes.pop()  # type: ignore[misc]  # no variable may keep it in a cycle
        if len(by_board) == 1 and not outcomes[0].refused:
            return outcomes[0]
    return _combined(dict(zip(parts, outcomes, strict=True)), parts, size, refused)


def _knows_boards(region: RankRegion, by_board: Sequence[BoardEntries]) -> bool:
    catalog = region.state.catalog
    for own in by_board:
        if (board := catalog.defining(own.board)) is None or board.definition is None:
            return False
    return True


def _divided(
    shards: Shards, by_board: Sequence[BoardEntries]
) -> Mapping[int, Sequence[BoardEntries]]:
    """The entries by shard. Without entries, one shard still supplies a position."""
    if shards.count == 1 or not by_board:
        return {max(shards.own, 0): by_board}
    parts: dict[int, list[BoardEntries]] = {}
    for own in by_board:
        by_shard: dict[int, tuple[list[Entry], list[int]]] = {}
        for index, entry in zip(own.indexes, own.entries, strict=True):
            shard = shards.of(entry.member)
            if (part := by_shard.get(shard)) is None:
                part = by_shard[shard] = [], []
                parts.setdefault(shard, []).append(BoardEntries(own.board, *part))
            part[0].append(entry)
            part[1].append(index)
    return parts


def _indexes(by_board: Sequence[BoardEntries]) -> Sequence[int]:
    if len(by_board) == 1:
        return by_board[0].indexes
    return [index for own in by_board for index in own.indexes]


def _combined(
    outcomes: Mapping[int, Outcome],
    parts: Mapping[int, Sequence[BoardEntries]],
    size: int,
    refused: Sequence[EntryError],
) -> Counted:
    """Put the outcomes of the shards in request order; raises if all of them failed."""
    counted = [each for _, each in sorted(outcomes.items()) if isinstance(each, Counted)]
    for outcome in outcomes.values() if len(counted) < len(outcomes) else ():
        if not counted or not isinstance(outcome, Counted | Refused | Indefinite):
            raise _failure(outcomes, parts, refused)
    answers: list[EntryAnswer | None] = [None] * (size + len(refused))
    errors = [*refused]
    for shard, outcome in outcomes.items():
        if isinstance(outcome, Counted):
            for index, answer in zip(_indexes(parts[shard]), outcome.answers, strict=True):
                answers[index] = answer
            errors += outcome.refused
        else:
            errors += refused_with(outcome, _indexes(parts[shard]))
    errors.sort(key=lambda error: error.index)
    position = ",".join([each.position for each in counted])
    return Counted(answers, errors, position, least_fresh([each.fresh for each in counted]))


def _failure(
    outcomes: Mapping[int, Outcome],
    parts: Mapping[int, Sequence[BoardEntries]],
    refused: Sequence[EntryError],
) -> BaseException:
    """The error of a whole request, which is definite only if that of every shard is."""
    errors = [each for each in outcomes.values() if isinstance(each, BaseException)]
    first = next((each for each in errors if not isinstance(each, Refused)), errors[0])
    if isinstance(first, Refused | NotReplicated):
        known = [
            each.errors
            if isinstance(each, Refused | NotReplicated) and each.definite == first.definite
            else refused_with(each, _indexes(parts[shard]))
            for shard, each in outcomes.items()
            if isinstance(each, Refused | Indefinite)
        ]
        if isinstance(first, NotReplicated):  # any entry that it does not list was stored
            known.append([*refused])
        first.errors = tuple(sorted(chain(*known), key=lambda each: each.index))
    return first


def refused_with(error: BaseException, places: Iterable[int]) -> list[EntryError]:
    """Build per-entry errors for a shard that rejected its batch or did not respond."""
    assert isinstance(error, Refused | Indefinite)
    by_index = {each.index: each for each in getattr(error, "errors", ())}
    if isinstance(error, Indefinite):
        hint = "retry with the same `key` and `at`; without a key, a retry may count twice"
        text = f"the entry may have been counted: {error.detail}"
        return [
            by_index.get(at) or EntryError(at, error.code, text, hint, definite=False)
            for at in places
        ]
    code, text, hint = error.code, error.detail, error.hint
    if by_index:
        code, hint = "not_counted", "resend this entry without the rejected one"
        text = f"not counted because another entry for the same shard was rejected: {text}"
    return [by_index.get(at) or EntryError(at, code, text, hint) for at in places]
