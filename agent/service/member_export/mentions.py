"""The scan of one shard for a member's likes and trend candidates, which no index has."""

from __future__ import annotations

from bisect import bisect_left
from functools import partial

from agent.boards.erasures import names_in
from agent.boards.rules.distinct import actor_slot, unlike_slot
from agent.crdt import flag
from agent.crdt.cell import Key, Row, row_of
from agent.crdt.sketch import SKETCH_MEMBER
from agent.crdt.slot import Kind
from agent.crdt.space import decode_space
from agent.retention.purge import may_have_mentions, spaces_to_scan
from agent.service.member_export.document import ExportedLike, ExportedTrend, MemberData
from agent.service.member_export.search import STEP_CELLS, erasure_of, unreadable
from agent.service.services import Services
from agent.store.snapshot import SqliteSnapshot

SPACE_COST_CELLS = 10  # opening a space takes about as long as reading this many cells


class MentionsSearch:
    """Scans the spaces that an erasure scans, for cells of other members that name this one."""

    def __init__(self, services: Services, member: bytes) -> None:
        self._services = services
        self._member = member
        self._erasure = erasure_of(member)
        self._like_slots = (actor_slot(member), unlike_slot(actor_slot(member)))
        self._spaces: list[bytes] | None = None

    async def step(self, after: Key, data: MemberData) -> Key | None:
        """See `Search`."""
        return await self._services.async_store.read(partial(self._read, after, data))

    def _read(self, after: Key, data: MemberData, snapshot: SqliteSnapshot) -> Key | None:
        if self._spaces is None:
            self._spaces = spaces_to_scan(snapshot, snapshot.spaces())
        cost = 0
        for index in range(bisect_left(self._spaces, after[0]), len(self._spaces)):
            space = self._spaces[index]
            start = after if space == after[0] else (space, b"", b"")
            if cost >= STEP_CELLS:
                return start
            cost += SPACE_COST_CELLS
            if not may_have_mentions(snapshot, space):
                continue
            cells, following = snapshot.page_after(start, STEP_CELLS)
            for cell in cells:
                self._add(row_of((space, *cell[:7])), data)
            if following is not None:
                return self._skip_actors(snapshot, following, data)
            cost += len(cells)
        return None

    def _skip_actors(self, snapshot: SqliteSnapshot, last: Key, data: MemberData) -> Key:
        """Finish the item in which a page has ended by lookups: it may have millions of likes."""
        space, item, last_slot = last
        if item == SKETCH_MEMBER or decode_space(space) is None:
            return last
        for slot in self._like_slots:
            if slot > last_slot and (cell := snapshot.cell((space, item, slot))):
                self._add(cell[0], data)
        return space, item + b"\0", b""

    def _add(self, row: Row, data: MemberData) -> None:
        is_like = row.slot in self._like_slots
        if not (is_like or (self._member in names_in(row)[1:] and self._erasure.forbids(row))):
            return
        space = decode_space(row.space)
        if space is None:
            data.unreadable.append(unreadable(row))
        elif is_like:
            liked = row.member.decode(errors="replace")
            is_present = row.slot[0] == Kind.FLAG and flag.is_on(row.value)
            data.likes.append(
                ExportedLike(space.board, space.generation, space.window, liked, is_present)
            )
        else:
            trend = ExportedTrend(space.board, space.generation, space.window)
            if trend not in data.trends[-1:]:  # each agent has its own candidates
                data.trends.append(trend)
