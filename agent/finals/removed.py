"""Decides whether moderation has outdated a list of final standings. Pure.

A prize is a band or a promotion, and a winner is a member with one.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Container, Iterable, Iterator
from enum import Enum, auto

import msgspec

from agent.boards.bans import space_scope
from agent.boards.finals.rows import FinalRow, Ranked
from agent.crdt.total import NEVER_MS
from agent.entry import ERASED_ACTOR
from agent.finals.comparison import Result, paired
from agent.finals.drafting import Draft, drafted
from agent.store.lists.list_file import ListReader, Paced


class Effect(Enum):
    """The most that a revision would change. SCORES includes members that enter or leave."""

    NOTHING = auto()
    SCORES = auto()
    PRIZES = auto()


def scope_of(space: bytes) -> str:
    """The scope of a known window's disqualifications."""
    scope = space_scope(space)
    assert scope is not None
    return scope


def alias_of(row: FinalRow) -> bytes:
    """The name under which a row stays disqualified after its member is erased."""
    return ERASED_ACTOR + row.member_digest.hex().encode()


def has_prize(reader: ListReader, row: FinalRow) -> bool:
    """Whether a row has a band or a promotion."""
    if (rewards := reader.summary.header.rewards) is None:
        return False
    band = rewards.band(row, reader.summary.members) or None
    return bool(Result(row.rank, row.score, band, reader.places(row, rewards)).prizes())


def offers_prizes(reader: ListReader) -> bool:
    """Whether a list was certified with any band or league."""
    rewards = reader.summary.header.rewards
    return bool(rewards and (rewards.bands or rewards.leagues or any(rewards.groups.values())))


def has_removed_winner(
    reader: ListReader, is_removed: Callable[[bytes], bool], pace: Paced
) -> bool:
    """Whether a winner is removed, under its name or its alias. This reads the whole list."""
    for row in reader.rows():
        if (is_removed(row.member or b"") or is_removed(alias_of(row))) and has_prize(reader, row):
            return True
        pace()
    return False


def revision_effect(
    draft: Draft,
    expired: Collection[bytes],
    shards: Iterable[Iterable[Ranked]],
    pace: Paced,
    only: Container[bytes] | None = None,
) -> Effect:
    """What a revision would change. Erasures, and bans of members without a prize, do not count.

    Args:
        expired: the members whom an expired ban keeps out.
        only: the members whose live scores count, if not all. The others keep their listed ones.
    """
    base, composite = draft.base, draft.board_window.encoding.exact().composite
    assert base is not None
    if has_removed_winner(base, lambda member: draft.hides(member) or member in expired, pace):
        return Effect.PRIZES

    def certified() -> Iterator[Ranked]:
        for row in base.rows():
            if row.member:
                at_ms = NEVER_MS if row.reached_ms is None else row.reached_ms
                groups = msgspec.msgpack.encode(row.groups) if row.groups else None
                yield row.score, composite(0, at_ms), row.member, at_ms, groups

    def hides(member: bytes) -> bool:
        return draft.hides(member) or draft.is_erased(member) or member in expired

    if only is not None:
        listed = (each for each in certified() if each[2] not in only)
        shards = [listed, *((each for each in shard if each[2] in only) for shard in shards)]
    revision = draft._replace(hides=hides)
    before, after = drafted(revision, [certified()], pace), drafted(revision, shards, pace)
    effect = Effect.NOTHING
    with paired(before, after, pace) as (members, _):
        for _, was, now in members:
            if (was.prizes() if was else {}) != (now.prizes() if now else {}):
                return Effect.PRIZES
            if was is None or now is None or was.score != now.score:
                effect = Effect.SCORES
    return effect
