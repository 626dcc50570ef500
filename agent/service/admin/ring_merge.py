"""Combines the shards' views of the ring into the view of their region."""

from __future__ import annotations

from collections import Counter
from collections.abc import Sequence
from dataclasses import fields
from typing import Any

from msgspec.structs import replace

from agent.finals.certifier import FinalsStatus
from agent.gossip.peer_connection import PeerConnection
from agent.replica.departure import Phase
from agent.service.admin.ring_response import (
    BackupAnswer,
    BridgeAnswer,
    IdentityAnswer,
    LagAnswer,
    LeavingAnswer,
    RanksAnswer,
    RingAgentAnswer,
    RingAnswer,
    WaitAnswer,
    contact_of,
)
from agent.service.dispatch import Context, Missing, Request

CONTACT_STATES = ("ok", "suspect", "down")
SEVERITY = {"starting": 1, "rebuilding": 2, "refused": 3, "down": 3}

WELL = ("following", "waiting")  # states of a region's ranks


def merge_rings(
    context: Context, _request: Request, shards: Sequence[RingAnswer | Missing]
) -> RingAnswer:
    """Combine the shards' views by taking the worst of each number."""
    parts = [None if isinstance(part, Missing) else part for part in shards]  # None: unknown
    known = [part for part in parts if part is not None]
    own = next((part for part in known if part.shard == context.services.shards.own), known[0])
    unreachable = [shard for shard, part in enumerate(parts) if part is None]
    # An agent may be known to some shards only.
    names = dict.fromkeys(agent.name for agent in _chained([own, *known], "members"))
    pairs = dict.fromkeys((lag.region, lag.of) for lag in _chained([own, *known], "matrix"))
    return replace(
        own,
        alarms=_alarms(known, unreachable),
        warnings=list(dict.fromkeys(_chained(known, "warnings"))),
        impossible=_chained(known, "impossible"),
        refuses={cause: why for part in known for cause, why in part.refuses.items()},
        identity=_identity(own.identity, _each(known, "identity")),
        ranks=_ranks(_each(parts, "ranks")),
        finals=_finals(_each(known, "finals")),
        leaving=_leaving(_present(known, "leaving")),
        disk_full_in_s=min(_present(known, "disk_full_in_s"), default=None),
        backup=_backup(_present(known, "backup")),
        joining=_chained(known, "joining"),
        members=[_agent(name, own.agent, parts) for name in names],
        matrix=[_lag(region, of, parts) for region, of in pairs],
        unreachable_shards=unreachable,
    ).diagnosed()


def _each(parts: Sequence[object], field: str) -> list[Any]:
    """A field of each part; None for a part that is None."""
    return [None if part is None else getattr(part, field) for part in parts]


def _present(parts: Sequence[object], field: str) -> list[Any]:
    return [value for value in _each(parts, field) if value is not None]


def _chained(parts: Sequence[object], field: str) -> list[Any]:
    return [item for items in _present(parts, field) for item in items]


def _alarms(known: Sequence[RingAnswer], unreachable: Sequence[int]) -> list[str]:
    """An alarm names its shard, unless all shards that responded have it."""
    counts = Counter(_chained(known, "alarms"))
    alarms = dict.fromkeys(
        alarm if counts[alarm] == len(known) else f"shard {part.shard}: {alarm}"
        for part in known
        for alarm in part.alarms
    )
    return [*alarms, *(f"shard {shard} is unreachable" for shard in unreachable)]


def _identity(own: IdentityAnswer, parts: Sequence[IdentityAnswer]) -> IdentityAnswer:
    unread = sorted(set(_chained(parts, "unread")))
    return replace(own, complete=all(part.complete for part in parts), unread=unread)


def _ranks(parts: Sequence[RanksAnswer | None]) -> RanksAnswer:
    """The worst shard's state, with the oldest ranks and the progress of all rebuilds."""
    known = [part for part in parts if part is not None]
    worst = max(known, key=lambda each: (SEVERITY.get(each.state, 0), each.lag_ms or 0))
    lag_ms = _worst(parts, "lag_ms")
    rebuilding = [each.to_fill for each in known if each.to_fill or each.state not in WELL]
    unserved = set(_chained(known, "unserved"))
    return replace(
        worst,
        as_of=None if lag_ms is None else min(_present(known, "as_of")),
        lag_ms=lag_ms,
        filled=sum(each.filled for each in known),
        to_fill=_total(rebuilding) if rebuilding else worst.to_fill,
        boards=_worst(parts, "boards"),
        unserved=sorted(unserved),
        unserved_past=sorted(set(_chained(known, "unserved_past")) - unserved),
        open_left_s=_worst(parts, "open_left_s"),
        left_s=_worst(parts, "left_s"),
    )


def _finals(parts: Sequence[FinalsStatus]) -> FinalsStatus:
    """The greatest of each number. Only shard 0 certifies, but any shard can have trouble."""
    waiting = Counter[str]()
    for part in parts:
        waiting |= Counter(part.waiting)
    others = {each.name for each in fields(FinalsStatus)} - {"waiting", "trouble", "working"}
    numbers = {name: max(_each(parts, name)) for name in others}
    trouble = next((part.trouble for part in parts if part.trouble), "")
    working = tuple(_chained(parts, "working"))
    return FinalsStatus(**numbers, waiting=dict(waiting), trouble=trouble, working=working)


def _leaving(parts: Sequence[LeavingAnswer]) -> LeavingAnswer | None:
    """An agent has left once each of its shards has."""
    if not parts:
        return None
    earliest = min(parts, key=lambda part: [*Phase].index(Phase(part.phase)))
    rows: dict[str, list[int | None]] = {}
    for wait in _chained(parts, "waits_for"):
        rows.setdefault(wait.name, []).append(wait.rows)
    waits = [WaitAnswer(name, _total(rows[name])) for name in sorted(rows)]
    return LeavingAnswer(earliest.phase, waits)


def _backup(parts: Sequence[BackupAnswer]) -> BackupAnswer | None:
    """The newest backup that any shard knows, and the oldest write that one has yet to upload."""
    newest = max(parts, key=lambda part: part.taken_at or "", default=None)
    return newest and replace(newest, pending_ms=max(_present(parts, "pending_ms"), default=None))


def _agent(name: str, responder: str, shards: Sequence[RingAnswer | None]) -> RingAgentAnswer:
    """An agent as seen by the shard that cannot reach it, or is furthest behind it.

    Its lag is unknown while a shard is unreachable, or knows no agent of its region.
    """
    views: list[RingAgentAnswer] = [
        each for each in _chained(shards, "members") if each.name == name
    ]
    views = [each for each in views if each.status != "removed"] or views
    worst = max(views, key=_severity)
    itself = next((part for part in shards if part and part.agent == name), None)
    contact, contacts = worst.contact, _present(views, "contact")
    if contact is not None:  # 0 must mean that every shard has sent everything
        rows_behind = None if None in shards else _total(_each(contacts, "rows_behind"))
        contact = replace(contact, rows_behind=rows_behind)
    elif name != responder and itself is not None:  # it has just responded for some shards
        contact = replace(
            contact_of(PeerConnection(worst.url)),
            state="ok",
            last_exchange=worst.as_of,
            secret=itself.identity.secrets[0],
        )
    if contact is not None and (bridges := _present(contacts, "bridge")):
        lag_ms = _worst(_each(contacts, "bridge"), "lag_ms")
        contact = replace(contact, bridge=BridgeAnswer(bridges[0].shards, lag_ms))
    is_region_known = all(part and worst.region in _each(part.members, "region") for part in shards)
    if not is_region_known or _worst(views, "lag_ms") is None:
        worst = replace(worst, as_of=None, lag_ms=None)
    return replace(worst, unconfirmed=sorted(set(_chained(views, "unconfirmed"))), contact=contact)


def _severity(agent: RingAgentAnswer) -> tuple[int, bool, int]:
    state = 0 if agent.contact is None else CONTACT_STATES.index(agent.contact.state)
    return state, agent.lag_ms is None, agent.lag_ms or 0


def _lag(region: str, of: str, parts: Sequence[RingAnswer | None]) -> LagAnswer:
    lags = [lag for lag in _chained(parts, "matrix") if (lag.region, lag.of) == (region, of)]
    # A shard with one agent in a region has no lag within that region.
    if None in parts or (region != of and len(lags) < len(parts)):
        return LagAnswer(region, of, None, None, None)
    return worst_lag(lags)


def worst_lag(lags: Sequence[LagAnswer]) -> LagAnswer:
    """Combine the lags between the same two regions."""
    return replace(lags[0], **{name: _worst(lags, name) for name in ("lag_ms", "rows", "age_ms")})


def _worst(parts: Sequence[object], field: str) -> int | None:
    """The greatest value of a field; None if it is unknown for any part."""
    numbers = _each(parts, field)
    return None if None in numbers else int(max(numbers))


def _total(numbers: list[int | None]) -> int | None:
    return None if None in numbers else sum(filter(None, numbers))
