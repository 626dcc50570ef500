"""Builds the rows of a response from a rank read.

Order and scores come from the sorted sets, so a page never contradicts itself. The exact time and
the entry's data come from the same script call if Redis has them, or else from the member's shard.
They are shown only if the score is the same there.
"""

from __future__ import annotations

from collections.abc import Sequence

import msgspec

from agent.boards.catalog import BoardWindow
from agent.crdt import body
from agent.crdt.profile import Profile
from agent.pairs import member_of
from agent.ranks.details import sort_keys_suffice, unpack_details
from agent.ranks.views import View
from agent.region.abbreviation import rounded
from agent.region.ranked_entry import RankedEntry
from agent.service.answers import time_text
from agent.service.services import RankServices

_decode_profile = msgspec.json.Decoder(Profile | None).decode


async def entries_of(
    services: RankServices, board_window: BoardWindow, *views: View, details: bool = True
) -> list[RankedEntry]:
    """The rows of views, in order. Without `details`, they are used only for clamped scores."""
    if details or any(view.reading.decode(row)[2] for view in views for row in view.rows):
        standings = await _standings_of(services, board_window, views)
    else:
        standings = [None] * sum(len(view.rows) for view in views)
    show, is_rounded = board_window.definition.score_format.show, board_window.board.scoring.rounded
    entries, remaining, tie_bits = [], iter(standings), board_window.encoding.b
    reached_ms: int | None
    for view in views:
        reading = view.reading
        for rank, row, own in zip(view.ranks, view.rows, remaining):  # noqa: B905 -- shared
            if own is not None and own[0] == row[0] >> tie_bits:
                (score, reached_ms, data), is_clamped = own, False
            else:
                (score, reached_ms, is_clamped), data = reading.decode(row), b""
                if is_clamped and own is not None:
                    (score, reached_ms, data), is_clamped = own, False
            member = member_of(row[1]).decode("utf-8", "replace")
            entry = RankedEntry(rank, member, show(score), time_text(reached_ms))
            if data:
                entry.data = body.unpack(data)
            if is_rounded:
                entry.rounded = rounded(score)
            if is_clamped:
                entry.clamped = True
            if row[1] in reading.profiles:
                try:  # noqa: SIM105 -- `suppress` costs more than decoding
                    entry.profile = _decode_profile(reading.profiles[row[1]])
                except (ValueError, RecursionError, msgspec.DecodeError):
                    pass  # `add_profiles` reads a corrupt one from the database
            entries.append(entry)
    return entries


async def _standings_of(
    services: RankServices, board_window: BoardWindow, views: Sequence[View]
) -> list[tuple[int, int, bytes] | None]:
    """The score, time and data of each row; None where they add nothing or are unavailable."""
    standings: list[tuple[int, int, bytes] | None] = []
    for view in views:
        if stored := view.reading.details:
            standings += [unpack_details(stored.get(row[1], b"")) for row in view.rows]
        else:
            standings += [None] * len(view.rows)
    if None in standings and not (board_window.computed or _are_exact(board_window, views)):
        members = [row[1] for view in views for row in view.rows]
        missing = [at for at, own in enumerate(standings) if own is None]
        looked_up = await services.standings.of(board_window, [members[at] for at in missing])
        for at, own in zip(missing, looked_up, strict=True):
            standings[at] = own
    return standings


def _are_exact(board_window: BoardWindow, views: Sequence[View]) -> bool:
    """Whether the sort keys hold all there is to show: neither a score nor a time is clamped."""
    if not sort_keys_suffice(board_window):
        return False
    encoding = board_window.encoding
    last_ms = encoding.epoch_ms + (1 << encoding.b - encoding.headroom) - 1
    return all(
        not is_clamped and reached_ms and encoding.epoch_ms < reached_ms < last_ms
        for view in views
        for _, reached_ms, is_clamped in map(view.reading.decode, view.rows)
    )
