"""The search for a member's rows in every kept version of all final standings, in shard 0."""

from __future__ import annotations

from functools import partial
from typing import NamedTuple

from agent.boards.catalog import board_of
from agent.boards.finals.protocol import Certificate
from agent.crdt.cell import Key
from agent.crdt.space import MARKS_SPACE, decode_space, holds_items
from agent.errors import Gone, NotFound
from agent.retention.purge import LAST_SLOT
from agent.service.answers import time_text
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import RequestedFinal, check_converted
from agent.service.finals.names import name_of
from agent.service.member_export.document import ExportedFinalRow, MemberData, Unsearched
from agent.service.services import Services
from agent.store.lists.list_file import ListReader
from agent.store.lists.marks import final_in
from agent.store.snapshot import SqliteSnapshot

STEP_MARKS = 100  # a window has several, so a step opens a few dozen lists at most


class _Windows(NamedTuple):
    """The windows and series whose marks a step has read, and those of them that have lists."""

    marked: list[bytes]
    certified: list[RequestedFinal]


class FinalRowsSearch:
    """Follows the certificates, which outlive windows, generations and boards."""

    def __init__(self, services: Services, member: bytes) -> None:
        self._services = services
        self._member = member

    async def step(self, after: Key, data: MemberData) -> Key | None:
        """See `Search`. Raises `busy` while a list is being fetched or converted."""
        windows = await self._services.async_store.read(partial(_windows_after, after[0]))
        for space in windows.marked:
            check_converted(self._services, space)
        for window in windows.certified:
            for certificate in reversed(window.final.kept_lists):
                await self._search_list(window, certificate, data)
        return (windows.marked[-1], b"", b"") if windows.marked else None

    async def _search_list(
        self, window: RequestedFinal, certificate: Certificate, data: MemberData
    ) -> None:
        find = partial(self._find, window, certificate)
        try:
            row = await read_list(self._services, window, certificate, find)
        except Gone:  # deleted since its certificate was read
            return
        except NotFound as error:
            where = f"board {window.board.name!r}, generation {window.generation}"
            detail = f"{where}, {error.detail}; {error.hint}"
            data.not_searched.append(Unsearched("final_standings", detail))
            return
        if row is not None:
            data.final_standings.append(row)

    def _find(
        self, window: RequestedFinal, certificate: Certificate, reader: ListReader
    ) -> ExportedFinalRow | None:
        row, rewards = reader.find(self._member), reader.summary.header.rewards
        if row is None:
            return None
        current = window.final.in_force
        return ExportedFinalRow(
            board=window.board.name,
            generation=window.generation,
            window=window.window,
            version=certificate.version,
            hash=certificate.hash.hex(),
            current=current is not None and current.identity == certificate.identity,
            rank=row.rank,
            total=certificate.members,
            score=certificate.score_format.show(row.score),
            reached_at=time_text(row.reached_ms),
            band=(rewards and rewards.band(row, certificate.members)) or None,
            groups={} if rewards is None else reader.places(row, rewards),
        )


def _windows_after(after: bytes, snapshot: SqliteSnapshot) -> _Windows:
    marks = snapshot.stored_after(MARKS_SPACE, (after, LAST_SLOT), None, STEP_MARKS)
    windows = _Windows([*dict.fromkeys(mark.row.member for mark in marks)], [])
    for space in windows.marked:
        decoded, final = decode_space(space), final_in(snapshot, space)
        if decoded is None or holds_items(space) or not final.kept_lists:
            continue
        # A certificate can arrive before its board's definition.
        board = snapshot.state.catalog.find(decoded.board) or board_of(decoded.board, {})
        name = name_of(snapshot, space)
        windows.certified.append(
            RequestedFinal(board, decoded.generation, name, space, None, final, empty=False)
        )
    return windows
