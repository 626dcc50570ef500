"""Combines the shards' views of the ring into the view of their region."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import fields
from itertools import chain

import msgspec

from agent.finals.certifier import FinalsStatus
from agent.gossip.peer_connection import PeerConnection
from agent.replica.departure import Phase
from agent.service.admin.ring_response import (
    BackupAnswer,
    BridgeAnswer,
    ContactAnswer,
    LagAnswer,
    LeavingAnswer,
    RanksAnswer,
    RingAgentAnswer,
    RingAnswer,
    WaitAnswer,
    contact_of,
)
from agent.service.dispatch import Context, Missing, Request

SEVERITY = {"starting": 1, "rebuilding": 2, "refused": 3, "down": 3}

WELL = ("following", "waiting")  # states of a region's ranks


def merge_rings(
    context: Context, _request: Request, shards: Sequence[RingAnswer | Missing]
) -> RingAnswer:
    """Combine the shards' views by taking the worst of each number."""
    parts = [None if isinstance(part, Missing) else part for part in shards]  # None: unknown
    known = [part for part in parts if part is not None]
    merged = next((part for part in known if part.shard == context.services.shards.own), known[0])
    sentences = [(part.shard, alarm) for part in known for alarm in part.alarms]
    count = Counter(alarm for _, alarm in sentences)
    alarms = [a if count[a] == len(known) else f"shard {at}: {a}" for at, a in sentences]
    unreachable = [at for at, part in enumerate(parts) if part is None]
    alarms += [f"shard {at} is unreachable" for at in unreachable]
    # An agent may be there for some shards alone.
    names = dict.fromkeys(each.name for part in [merged, *known] for each in part.members)
    pairs = dict.fromkeys((lag.region, lag.of) for part in [merged, *known] for lag in part.matrix)
    return msgspec.structs.replace(
        merged,
        alarms=list(dict.fromkeys(alarms)),
        warnings=list(dict.fromkeys(warning for part in known for warning in part.warnings)),
        impossible=[value for part in known for value in part.impossible],
        refuses={cause: why for part in known for cause, why in part.refuses.items()},
        identity=msgspec.structs.replace(
            merged.identity,
            complete=all(part.identity.complete for part in known),
            unread=sorted({*chain(*(part.identity.unread for part in known))}),
        ),
        ranks=_ranks_of_shards([part.ranks if part else None for part in parts]),
        finals=_most([part.finals for part in known]),
        leaving=_leaving_all([part.leaving for part in known]),
        disk_full_in_s=min(
            (part.disk_full_in_s for part in known if part.disk_full_in_s is not None), default=None
        ),
        backup=_backup_of_shards([part.backup for part in known if part.backup is not None]),
        joining=list(chain(*(part.joining for part in known))),
        members=[_of_shards(name, merged.agent, parts) for name in names],
        matrix=[_worst_lag(*pair, parts) for pair in pairs],
        unreachable_shards=unreachable,
    ).diagnosed()


def _ranks_of_shards(parts: Sequence[RanksAnswer | None]) -> RanksAnswer:
    """The worst shard's state, with the oldest ranks and the progress of all rebuilds."""
    known = [part for part in parts if part is not None]
    worst = max(known, key=lambda each: (SEVERITY.get(each.state, 0), each.lag_ms or 0))
    lag_ms = _worst([part.lag_ms if part else None for part in parts])
    rebuilding = [each.to_fill for each in known if each.to_fill or each.state not in WELL]
    unserved = {board for each in known for board in each.unserved}
    return msgspec.structs.replace(
        worst,
        as_of=None if lag_ms is None else min(filter(None, (each.as_of for each in known))),
        lag_ms=lag_ms,
        filled=sum(each.filled for each in known),
        to_fill=_total(rebuilding) if rebuilding else worst.to_fill,
        boards=_worst([part.boards if part else None for part in parts]),
        unserved=sorted(unserved),
        unserved_past=sorted({board for each in known for board in each.unserved_past} - unserved),
        open_left_s=_worst([part.open_left_s if part else None for part in parts]),
        left_s=_worst([part.left_s if part else None for part in parts]),
    )


def _most(parts: Sequence[FinalsStatus]) -> FinalsStatus:
    """The most of each number. Only shard 0 certifies, but any shard can have trouble."""
    waiting = Counter[str]()
    for part in parts:
        waiting |= Counter(part.waiting)
    others = {each.name for each in fields(FinalsStatus)} - {"waiting", "trouble", "working"}
    numbers = {name: max(getattr(part, name) for part in parts) for name in others}
    trouble = next((part.trouble for part in parts if part.trouble), "")
    working = tuple(chain(*(part.working for part in parts)))
    return FinalsStatus(**numbers, waiting=dict(waiting), trouble=trouble, working=working)


def _leaving_all(parts: Sequence[LeavingAnswer | None]) -> LeavingAnswer | None:
    """An agent has left once each of its shards has."""
    known = [part for part in parts if part is not None]
    if not known:
        return None
    phases = [*Phase]
    first = min(known, key=lambda part: phases.index(Phase(part.phase)))
    rows: dict[str, list[int | None]] = {}
    for wait in chain(*(part.waits_for for part in known)):
        rows.setdefault(wait.name, []).append(wait.rows)
    return LeavingAnswer(
        first.phase, [WaitAnswer(name, _total(rows[name])) for name in sorted(rows)]
    )


def _of_shards(name: str, asked: str, shards: Sequence[RingAnswer | None]) -> RingAgentAnswer:
    """An agent as the shard sees it that is furthest behind it, or does not reach it.

    Its lag is unknown while a shard is unreachable, or knows no agent of its region.
    """
    parts = [part for part in shards if part is not None]
    seen = [each for part in parts for each in part.members if each.name == name]
    seen = [each for each in seen if each.status != "removed"] or seen
    states = ("ok", "suspect", "down")

    def how_bad(each: RingAgentAnswer) -> tuple[int, bool, int]:
        state = 0 if each.contact is None else states.index(each.contact.state)
        return state, each.lag_ms is None, each.lag_ms or 0

    worst = max(seen, key=how_bad)
    waits = sorted({*chain(*(each.unconfirmed for each in seen))})
    contact = worst.contact
    if contact is not None:  # 0 must mean that every shard has sent everything
        behind = [each.contact.rows_behind for each in seen if each.contact is not None]
        is_known = None not in behind and len(parts) == len(shards)
        rows_behind = sum(filter(None, behind)) if is_known else None
        contact = msgspec.structs.replace(contact, rows_behind=rows_behind)
    own = next((part for part in parts if part.agent == name), None)
    if contact is None and name != asked and own is not None:
        contact = _answered(worst, own.identity.secrets[0])
    bridges = [each.contact.bridge for each in seen if each.contact]
    if contact is not None and (bridge := next(filter(None, bridges), None)):
        lag_ms = _worst([each.lag_ms if each else None for each in bridges])
        contact = msgspec.structs.replace(contact, bridge=BridgeAnswer(bridge.shards, lag_ms))
    regions = ({each.region for each in part.members} if part else () for part in shards)
    if any(each.lag_ms is None for each in seen) or any(worst.region not in met for met in regions):
        worst = msgspec.structs.replace(worst, as_of=None, lag_ms=None)
    return msgspec.structs.replace(worst, unconfirmed=waits, contact=contact)


def _answered(agent: RingAgentAnswer, secret: str) -> ContactAnswer:
    """The contact with an agent of this region that has just told of itself, for its shards.

    Args:
        secret: with which it signs.
    """
    met = contact_of(PeerConnection(agent.url))
    return msgspec.structs.replace(met, state="ok", last_exchange=agent.as_of, secret=secret)


def _worst_lag(region: str, of: str, parts: Sequence[RingAnswer | None]) -> LagAnswer:
    pair = region, of
    seen = [
        each for part in parts if part for each in part.matrix if (each.region, each.of) == pair
    ]
    # A shard with one agent in a region has no lag within that region.
    if None in parts or (region != of and len(seen) < len(parts)):
        return LagAnswer(*pair, None, None, None)
    numbers = ([getattr(each, name) for each in seen] for name in ("lag_ms", "rows", "age_ms"))
    return LagAnswer(*pair, *map(_worst, numbers))


def _backup_of_shards(parts: list[BackupAnswer]) -> BackupAnswer | None:
    """The newest backup that any shard knows, and the oldest write that one has yet to upload."""
    newest = max(parts, key=lambda part: part.taken_at or "", default=None)
    pending_ms = max((it.pending_ms for it in parts if it.pending_ms is not None), default=None)
    return newest and BackupAnswer(newest.taken_at, newest.age_ms, pending_ms)


def _worst(numbers: list[int | None]) -> int | None:
    known = [number for number in numbers if number is not None]
    return max(known) if len(known) == len(numbers) else None


def _total(numbers: list[int | None]) -> int | None:
    return None if None in numbers else sum(filter(None, numbers))
