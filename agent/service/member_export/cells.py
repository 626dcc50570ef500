"""The search for the cells under a member's name, in every space of its shard."""

from __future__ import annotations

from bisect import bisect_left
from collections.abc import Sequence
from functools import partial
from typing import Literal

import msgspec

from agent.boards.bans import ban_in, ban_of, board_in, history_of, window_in
from agent.boards.erasures import is_of_item
from agent.boards.windows.record_buckets import key_and_incarnation
from agent.crdt import idempotency_record, profile, recent_keys, tier
from agent.crdt.cell import Key, MemberKey, Row
from agent.crdt.fingerprint import is_row
from agent.crdt.group import GROUP_KINDS
from agent.crdt.slot import TALLIED_KINDS, Kind, name_of
from agent.crdt.space import BANS_SPACE, PROFILES_SPACE, Space, decode_space
from agent.crdt.transfer import CREDIT, DEBIT, TARGET, flags_of
from agent.entry import Score, rfc3339
from agent.limits import HISTORY_BANS_MAX
from agent.retention.purge import LAST_SLOT
from agent.service.bans import ban_change
from agent.service.member_export.document import (
    ExportedBan,
    ExportedDisqualification,
    ExportedGroup,
    ExportedKey,
    ExportedMerge,
    ExportedTier,
    MemberData,
)
from agent.service.member_export.search import STEP_CELLS, erasure_of, shown_space, unreadable
from agent.service.member_export.windows import (
    REGISTER_KINDS,
    MemberWindow,
    known_rule,
    plain_slot,
    raw_rule,
)
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

STEP_SPACES = 25
SCORE_KINDS = TALLIED_KINDS | REGISTER_KINDS | {Kind.OVERLAY, Kind.SLIDING, Kind.UNLIKE}
"""The kinds that a window's `ExportedScore` accounts for."""


class CellsSearch:
    """Finds the member's spaces as an erasure does, and reads them in the order of their keys.

    A family's space counts once for each of the member's pairs in it.
    """

    def __init__(self, services: Services, member: bytes) -> None:
        self._services = services
        self._member = member
        self._erasure = erasure_of(member)
        self._owners: list[MemberKey] | None = None

    async def step(self, after: Key, data: MemberData) -> Key | None:
        """See `Search`."""
        return await self._services.async_store.read(partial(self._read, after, data))

    def _read(self, after: Key, data: MemberData, snapshot: SqliteSnapshot) -> Key | None:
        cells_read = 0
        if self._owners is None:
            self._owners = sorted(snapshot.locate([self._member]))
        first = bisect_left(self._owners, after[:2])
        for number, (space, member) in enumerate(self._owners[first : first + STEP_SPACES + 1]):
            if number == STEP_SPACES or cells_read >= STEP_CELLS:
                return space, member, b""
            slot = after[2] if (space, member) == after[:2] else b""
            page = snapshot.stored_after(space, (member, slot), (member, LAST_SLOT), STEP_CELLS)
            rows = [cell.row for cell in page if self._is_of_member(cell.row)]
            data.unreadable += [unreadable(row) for row in rows if not is_row(row)]
            if intact := [*filter(is_row, rows)]:
                self._describe(snapshot, intact, data, is_first_page=not slot)
            if len(page) == STEP_CELLS:
                return page[-1].row.key
            cells_read += len(page)
        return None

    def _is_of_member(self, row: Row) -> bool:
        """An erasure also removes the member's like of an item of its name, which is a mention."""
        return self._erasure.forbids(row) and not is_of_item(row)

    def _describe(
        self,
        snapshot: SqliteSnapshot,
        rows: Sequence[Row],
        data: MemberData,
        *,
        is_first_page: bool,
    ) -> None:
        """Describe some cells of one space and stored name."""
        space, member, _ = rows[0].key
        decoded = decode_space(space)
        if decoded is None:
            data.unreadable += map(unreadable, rows)
        elif space == PROFILES_SPACE:
            _add_profile(rows, data)
        elif space == BANS_SPACE:
            _add_bans(snapshot, rows, data)
        elif tier.is_tiers_space(space):
            _add_tiers(decoded, rows, data)
        else:
            rule = known_rule(self._services, decoded)
            window = MemberWindow(
                snapshot, space, member, decoded, rule or raw_rule(rows), is_raw=rule is None
            )
            if is_first_page and any(row.slot[0] in SCORE_KINDS for row in rows):
                data.scores.append(window.score())
            data.merges += [ExportedMerge(each, *window.place) for each in _merge_directions(rows)]
            for row in rows:
                self._add_cell(window, row, data)

    def _add_cell(self, window: MemberWindow, row: Row, data: MemberData) -> None:
        kind = row.slot[0]
        if kind == Kind.RESULT:
            data.results.append(window.result(row))
        elif kind == Kind.RETRACTION:
            data.results += filter(None, [window.lone_retraction(row)])
        elif kind in (Kind.ADJUSTMENT, Kind.OVERLAY):
            data.corrections += filter(None, [window.correction(row)])
        elif kind in GROUP_KINDS:
            group = row.body.decode(errors="replace") or None
            data.groups.append(ExportedGroup(*window.place, name_of(row.slot), group))
        elif kind == Kind.RECORD and (key := self._key(window.decoded, row)):
            data.keys.append(key)
        elif kind == Kind.RECENT_KEYS:
            data.keys += _fingerprinted_keys(shown_space(window.decoded, row.member), row)
        elif kind not in SCORE_KINDS:
            data.unreadable.append(unreadable(row))

    def _key(self, space: Space, row: Row) -> ExportedKey | None:
        """Describe an idempotency record; None if it is unreadable."""
        record = idempotency_record.unpack(row.value)
        if record is None:
            return None
        space = space._replace(generation=record.generation)
        rules = [
            known_rule(self._services, space._replace(shape=effect.shape, window=effect.window))
            for effect in record.effects
        ]
        known = next(filter(None, rules), None)  # all windows of a generation have one rule
        rule = known or raw_rule()
        amounts: dict[str, Score] = {
            effect.window: rule.settings.entry_format.show(rule.amount(effect.amount))
            for effect in record.effects
        }
        key, _ = key_and_incarnation(row.slot)
        at, shown = rfc3339(record.at_ms), shown_space(space, row.member)
        return ExportedKey(shown.board, shown.generation, key, at, amounts, raw=known is None)


def _fingerprinted_keys(space: Space, row: Row) -> list[ExportedKey]:
    size = recent_keys.FINGERPRINT_BYTES
    item_bytes = size + 8  # a fingerprint and a time
    fingerprints = (row.body[start : start + size] for start in range(0, len(row.body), item_bytes))
    times_ms = (recent_keys.time_of(row.value, each) for each in fingerprints)
    return [
        ExportedKey(space.board, space.generation, None, rfc3339(at_ms), {}, raw=False)
        for at_ms in times_ms
        if at_ms is not None
    ]


def _merge_directions(rows: Sequence[Row]) -> list[Literal["out", "in"]]:
    flags = 0
    for row in rows:
        flags |= flags_of(plain_slot(row))
    directions: list[Literal["out", "in"]] = []
    if flags & (TARGET | DEBIT):
        directions.append("out")
    if flags & CREDIT:
        directions.append("in")
    return directions


def _add_profile(rows: Sequence[Row], data: MemberData) -> None:
    """Describe the profile, and the permanent records of merges that are stored with it."""
    for row in rows:
        if directions := _merge_directions([row]):
            board = row.body.decode(errors="replace") or None
            data.merges += [ExportedMerge(each, board, None, None) for each in directions]
        elif row.slot == profile.PROFILE_SLOT and (content := profile.as_json(row.body)):
            data.profile = msgspec.json.decode(content, type=profile.Profile)
        elif row.slot != profile.PROFILE_SLOT or row.body != profile.DELETED:
            data.unreadable.append(unreadable(row))


def _add_bans(snapshot: SqliteSnapshot, rows: Sequence[Row], data: MemberData) -> None:
    """Describe bans and disqualifications. The cell of a ban brings those of its history along."""
    changes_max = HISTORY_BANS_MAX * max(1, len(snapshot.state.ring.agents))
    for row in rows:
        if (banned := ban_in(row)) is None:
            continue
        _, scope = banned
        latest = ban_of(scope, row.value)
        slots = snapshot.slots_from(BANS_SPACE, row.member, row.slot + b"\0", b"", changes_max)
        history = [*map(ban_change, dict.fromkeys([latest, *history_of(slots, scope)]))]
        if window := window_in(scope):
            data.disqualifications.append(ExportedDisqualification(*window, latest.on, history))
        else:
            data.bans.append(ExportedBan(board_in(scope) or None, latest.on, history))


def _add_tiers(space: Space, rows: Sequence[Row], data: MemberData) -> None:
    """Describe the tiers, and the records of merges that have moved no score."""
    board, generation = space.board, space.generation
    data.merges += [
        ExportedMerge(each, board, generation, None) for each in _merge_directions(rows)
    ]
    for row in rows:
        if row.slot[0] == Kind.TIER:
            name, since = tier.name_in(row.value), rfc3339(tier.since_ms(row.value))
            data.tiers.append(
                ExportedTier(board, generation, name_of(row.slot), name, _tier_source(row), since)
            )
        elif row.slot[0] != Kind.TRANSFER:
            data.unreadable.append(unreadable(row))


def _tier_source(row: Row) -> Literal["result", "administrator", "merge"]:
    if tier.is_inherited(row.value):
        return "merge"
    return "administrator" if tier.is_assigned(row.minor) else "result"
