"""Decides whether an expired ban keeps a member out of a revision. Pure.

A ban that was active between a window's close and its first certification has decided the
member's result. If it then merely expires, the decision holds. Only an operator reverses it: by
lifting the ban in time, or by reinstating the member in that window.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter

from agent.boards.bans import (
    BY_ITSELF,
    Ban,
    ban_key,
    history_of,
    is_undecided,
    scopes_over,
)
from agent.boards.catalog import BoardWindow
from agent.boards.finals.protocol import Final
from agent.crdt.cell import Value
from agent.limits import CLOCK_OFF_MS

_MARK = BY_ITSELF.encode()


def expired_ban(
    slots: Sequence[tuple[bytes, Value]], board_window: BoardWindow, final: Final
) -> Ban | None:
    """The ban that keeps a member out if no list has a row for it.

    Args:
        slots: the member's intact cells in the space of bans.
    """
    if not final.certificates or not any(_MARK in value[2] for _, value in slots):
        return None
    in_window = dict(slots).get(ban_key(b"", board_window.scope)[2])
    # The ban's time may be by another agent's clock.
    certified_ms = min(at_ms for at_ms, _ in final.certificates.values()) + CLOCK_OFF_MS
    for scope in scopes_over(board_window.scope)[1:]:
        for since_ms, ban in _expired(history_of(slots, scope)):
            was_active = since_ms <= certified_ms and (ban.until_ms or 0) > board_window.closes_ms
            if was_active and is_undecided(in_window, ban):
                return ban
    return None


def _expired(history: Sequence[Ban]) -> Iterator[tuple[int, Ban]]:
    """Each period of a ban that ended by expiry: when it began, and its last terms."""
    since_ms, terms = None, None
    for _, group in groupby(reversed(history), attrgetter("length")):
        concurrent = [*group]
        if concurrent[0].on:
            since_ms = concurrent[0].at_ms if since_ms is None else since_ms
            terms = max(concurrent, key=lambda ban: (ban.until_ms is None, ban.until_ms))
        elif not all(lift.is_expiry for lift in concurrent):
            since_ms = None
        elif since_ms is not None and terms and terms.until_ms == concurrent[-1].at_ms:
            yield since_ms, terms
            since_ms = None
        # Otherwise a shorter concurrent ban has expired, and the longer one continues.
