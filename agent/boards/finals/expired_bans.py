"""Decides whether an expired ban keeps a member out of a revision. Pure.

A ban that was active between a window's close and its release has decided the member's result.
If it then merely expires, the decision holds. Only an operator reverses it: by lifting the ban in
time, or by reinstating the member in that window. Without a review, the first certification is
the release, and a member that it listed stays listed.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import groupby
from operator import attrgetter
from typing import NamedTuple

from agent.boards.bans import (
    BY_ITSELF,
    FOREVER_MS,
    Ban,
    ban_key,
    history_of,
    is_undecided,
    scopes_over,
    space_scope,
)
from agent.boards.catalog import Catalog
from agent.boards.finals.protocol import Certificate, Final
from agent.crdt.cell import Value
from agent.limits import CLOCK_OFF_MS

_MARK = BY_ITSELF.encode()


class BanPeriod(NamedTuple):
    """When a ban must have been active to count in the window with this scope.

    excusing: the lists in which a row shows that the member's ban did not count.
    """

    scope: str
    from_ms: int
    to_ms: int
    excusing: Sequence[Certificate] = ()


def ban_period(space: bytes, catalog: Catalog, final: Final) -> BanPeriod | None:
    """The period of a certified window. After a reset, it starts at the first certification."""
    if not final.certificates or (scope := space_scope(space)) is None:
        return None
    certified_ms = min(at_ms for at_ms, _ in final.certificates.values())
    board_window = catalog.window_of(space)
    from_ms = certified_ms if board_window is None else board_window.closes_ms
    if to_ms := FOREVER_MS if final.is_held else final.released_ms:
        return BanPeriod(scope, from_ms, to_ms)
    # The ban's time may be by another agent's clock.
    return BanPeriod(scope, from_ms, certified_ms + CLOCK_OFF_MS, final.lists)


def expired_ban(slots: Sequence[tuple[bytes, Value]], period: BanPeriod | None) -> Ban | None:
    """The ban that keeps a member out, unless a list excuses it.

    Args:
        slots: the member's intact cells in the space of bans.
    """
    if period is None or not any(_MARK in value[2] for _, value in slots):
        return None
    in_window = dict(slots).get(ban_key(b"", period.scope)[2])
    for scope in scopes_over(period.scope)[1:]:
        for since_ms, ban in _expired(history_of(slots, scope)):
            was_active = since_ms <= period.to_ms and (ban.until_ms or 0) > period.from_ms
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
