"""The instructions that ranks.lua takes, and its decoded reply."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from itertools import repeat, starmap
from typing import Any, Literal, NamedTuple, TypeAlias

import msgspec

from agent.boards.score_encoding import ScoreEncoding
from agent.ranks.group_index import ID_BYTES, SORT_KEY_BYTES, composite_in
from agent.ranks.shard_set import ShardSet
from agent.shards import NO_SHARD

_MEMBER_AT = ID_BYTES + SORT_KEY_BYTES  # in an element of a group index

Row: TypeAlias = tuple[int, bytes, int]
"""A composite in the window's declared encoding, its member, and the member's shard."""


class Selection(NamedTuple):
    """A grouping's position in the index, from 1, and the name of one of its groups.

    Without a name, it selects the group of the requested member.
    """

    layout: str
    position: int
    name: bytes


class Step(msgspec.Struct, frozen=True, gc=False):
    """One instruction, for a window, its `group`, or the subboard with `label`. It returns:

    range: a slice of each set, which skips `above` rows and has up to `below`, for the page at the
        offset `subject`.
    around, local_around: a slice of each set or only of `home`, with `above` rows before the anchor
        and `below` after it.
    rank, local_rank: how many rows outrank the anchor, in all shards or only in `home`.
    better: how many rows have a better composite than the anchor.
    scores: the composites of the members `subject` in shard `home`.
    lookup: only the details and profiles of those members.
    sample: the composites at the positions `subject` in shard `home`.
    counts: how many rows of shard `home` are better than each (score, tie) in `subject`.
    groups: the name, size and vacant seats of up to `below` groups that follow the value `subject`.
    labels: in a family, up to `below` labels of a member; `subject` has it and the least label.
    subboards: up to `below` labels in shard `home` from `subject` on, each with its size.

    The anchor is the row of the member `subject`, or else the one given by `score` and `tie`.
    With `tie_rows_max`, a member's `rank` or `around` may also return whole ties up to that size.

    The first six kinds return one `StepResult` per script call, or none for an unranked member.
    """

    kind: str
    home: int = NO_SHARD
    subject: Any = b""
    above: int = 0
    below: int = 0
    score: int | None = None
    tie: int | None = None
    group: Selection | None = None
    tie_rows_max: int = 0
    label: bytes | None = None

    def at(self, composite: int, encoding: ScoreEncoding) -> Step:
        """Anchor the step at a composite, which is split because Lua has only 53 bits."""
        score, tie = divmod(composite, 1 << self._tie_bits(encoding))
        return msgspec.structs.replace(self, score=score, tie=tie)

    def composite(self, encoding: ScoreEncoding) -> int:
        """The composite that was passed to `at`."""
        assert self.score is not None
        return (self.score << self._tie_bits(encoding)) + (self.tie or 0)

    def _tie_bits(self, encoding: ScoreEncoding) -> int:
        return encoding.b if self.group is None else 32


class NoIndex(Exception):
    """A shard's group index is missing or has another layout."""


class Slice(msgspec.Struct, gc=False):
    """Consecutive rows of one shard; see `Reading.rows`.

    position, better: how many rows precede the first one, and how many of those have a better
        composite. If the script has merged the shards, its first slice has the sums for all.
    """

    shard: int
    position: int
    better: int
    rows: Sequence[bytes]


class StepResult(msgspec.Struct, gc=False):
    """One script call's result for a step. `group` and its counts are set within a group.

    own_key: the sort key of the member, if this call looked it up.
    ahead: how many rows outrank the anchor.
    tied: in a coarse encoding, how many rows have the member's sort key. For `around` it is only
        a lower bound.
    has_whole_ties: its only slice was extended to all ties that affect the step's rows.
    needs_no_sorting: the members of each of those ties have one exact time, so it was not extended.
    """

    own_key: bytes | Literal[False]
    ahead: int
    slices: Sequence[Slice]
    tied: int = 0
    group: bytes = b""
    group_size: int = 0
    vacant_seats: int = 0
    has_whole_ties: bool = False
    needs_no_sorting: bool = False


class Reading(msgspec.Struct):
    """What each step returned, and the sets it came from.

    lsn: of this process's shard; 0 if that was not read.
    subboard_sizes: the number of members by label and shard, for the labels of the steps.
    details, profiles: by member, as Redis stores them. A member that is missing is unknown.
    is_split: each shard was read separately, so a member was located only in its own shard, and
        the rows of slices were not looked up.
    """

    results: list[list[Any]]
    details: dict[bytes, bytes]
    profiles: dict[bytes, bytes]
    subboard_sizes: dict[tuple[bytes, int], int]
    is_split: bool
    is_grouped: bool
    declared: ScoreEncoding
    sets: Mapping[int, ShardSet]
    total: int
    lsn: int
    as_of: Mapping[str, int | None]

    def total_for(self, step: Step) -> int:
        """The number of members in the window, or in the step's subboard."""
        if step.label is None:
            return self.total
        return sum(self.subboard_sizes.get((step.label, shard), 0) for shard in self.sets)

    def parts(self, index: int) -> list[StepResult]:
        """Decode the result of the step at an index. Raises NoIndex."""
        if not all(self.results[index]):
            raise NoIndex
        return [
            StepResult(own_key, ahead, [*starmap(Slice, slices)], *rest)
            for own_key, ahead, slices, *rest in self.results[index]
        ]

    def composite(self, shard: int, key: bytes) -> int:
        """Convert a group's sort key, or a Redis score, which may have an exponent."""
        if self.is_grouped:
            return composite_in(key)
        return self.declared.recode(float(key), self.sets[shard].encoding)

    def rows(self, shard: int, elements: Sequence[bytes]) -> Iterator[Row]:
        """Decode the rows of a slice."""
        if self.is_grouped:
            return (
                (composite_in(each[ID_BYTES:_MEMBER_AT]), each[_MEMBER_AT:], shard)
                for each in elements
            )
        numbers, stored = map(float, elements[1::2]), self.sets[shard].encoding
        if stored.b == self.declared.b:
            return zip(map(int, numbers), elements[::2], repeat(shard))
        composites = map(self.declared.recode, numbers, repeat(stored))
        return zip(composites, elements[::2], repeat(shard))

    def decode(self, row: Row) -> tuple[int, int | None, bool]:
        """A row's score, the start of the tick in which it was reached, and whether it is clamped.

        Ties `shared` and `member` keep no time. A clamped score is at the limit of what Redis can
        store, and the true one may lie beyond it.
        """
        composite, declared = row[0], self.declared
        stored = declared if self.is_grouped else self.sets[row[2]].encoding
        score = composite >> declared.b
        in_set = composite if stored.b == declared.b else stored.recode(composite, declared)
        return score, stored.reached_ms_of(in_set), abs(score) >= stored.score_limit
