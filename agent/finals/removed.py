"""Decides whether moderation has outdated a list of final standings. Pure."""

from __future__ import annotations

from collections.abc import Collection, Container, Iterable, Iterator

import msgspec

from agent.boards.bans import Bans, space_scope
from agent.boards.finals.rows import FinalRow, Ranked
from agent.crdt.total import NEVER_MS
from agent.entry import ERASED_ACTOR
from agent.finals.comparison import Result, paired
from agent.finals.drafting import Draft, drafted
from agent.store.lists.list_file import ListReader, Paced

TOP_ROWS = 100


def scope_of(space: bytes) -> str:
    """The scope of a known window's disqualifications."""
    scope = space_scope(space)
    assert scope is not None
    return scope


def alias_of(row: FinalRow) -> bytes:
    """The name under which a row stays disqualified after its member is erased."""
    return ERASED_ACTOR + row.member_digest.hex().encode()


def has_prize(reader: ListReader, row: FinalRow) -> bool:
    """Whether a row has a band or a move."""
    if (rewards := reader.summary.header.rewards) is None:
        return False
    band = rewards.band(row, reader.summary.members) or None
    return bool(Result(row.rank, row.score, band, reader.places(row, rewards)).prizes())


def lists_removed(reader: ListReader, space: bytes, bans: Bans, *, is_held: bool) -> bool:
    """What shows without a dry run: a disqualified row, or a held list's banned top winner."""
    scope, rewards = scope_of(space), reader.summary.header.rewards
    if any(reader.find_all(bans.disqualified(scope))):
        return True
    if rewards is None or not is_held or not bans:
        return False
    return any(
        has_prize(reader, row)
        for row in map(reader.row, reader.numbers(None, 0, TOP_ROWS))
        if row.member and bans.hides(row.member, scope)
    )


def changes_prizes(
    draft: Draft,
    expired: Collection[bytes],
    shards: Iterable[Iterable[Ranked]],
    pace: Paced,
    only: Container[bytes] | None = None,
) -> bool:
    """Whether a revision would give other bands or moves than one that only applies erasures.

    Args:
        expired: the members whom an expired ban keeps out.
        only: the members whose live scores count, if not all. The others keep their listed ones.
    """
    base, composite = draft.base, draft.board_window.encoding.composite
    assert base is not None

    def certified(*, with_aliases: bool) -> Iterator[Ranked]:
        for row in base.rows():
            is_kept = row.member and (not draft.is_erased(row.member) or draft.hides(row.member))
            if is_kept or (with_aliases and draft.hides(alias_of(row))):
                at_ms = NEVER_MS if row.reached_ms is None else row.reached_ms
                groups = msgspec.msgpack.encode(row.groups) if row.groups else None
                yield row.score, composite(0, at_ms), row.member or row.proof, at_ms, groups

    def hides(member: bytes) -> bool:
        return draft.hides(member) or draft.is_erased(member) or member in expired

    if only is not None:
        listed = (each for each in certified(with_aliases=False) if each[2] not in only)
        shards = [listed, *((each for each in shard if each[2] in only) for shard in shards)]
    before = drafted(draft._replace(hides=lambda _: False), [certified(with_aliases=True)], pace)
    with paired(before, drafted(draft._replace(hides=hides), shards, pace), pace) as (members, _):
        return any(
            (was.prizes() if was else {}) != (now.prizes() if now else {})
            for _, was, now in members
        )
