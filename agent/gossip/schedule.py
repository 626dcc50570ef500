"""Schedules exchanges: which peers to call next, and when to retry a failed peer. No I/O."""

from __future__ import annotations

from collections.abc import Sequence
from random import Random
from typing import TypeVar

from agent.replica.exchange import Reply, Request

Peer = TypeVar("Peer")
JITTER = 0.2
BACKOFF_FIRST_S = 1.0
PROBE_S = 0.8  # with jitter, less than a second
# Failures of the network, or of a proxy in front of the peer. After the others the peer is known to
# be reachable, so a probe would add no information.
PROBED_ERRORS = frozenset({"unreachable", "refused"})
PARTIAL_FANOUT_STALEST = 1
PARTIAL_FANOUT_RANDOM = 2
BATCH_ROWS_PER_POKE, BATCH_POKES_MAX = 2, 8
# Of two agents, the one with the later name waits longer, so that the other makes the calls.
# Concurrent exchanges in both directions would carry each row twice.
LATER_NAME_FACTOR = 1.4


def chosen(stalest_first: Sequence[Peer], all_max: int, random: Random) -> list[Peer]:
    """Choose the peers for one round.

    Returns all of them if there are at most `all_max`, otherwise the stalest and two at random.

    Args:
        stalest_first: every peer that may be tried now, least recently successful first.
    """
    if len(stalest_first) <= all_max:
        return list(stalest_first)
    rest = stalest_first[PARTIAL_FANOUT_STALEST:]
    return [
        *stalest_first[:PARTIAL_FANOUT_STALEST],
        *random.sample(rest, PARTIAL_FANOUT_RANDOM),
    ]


def batching_s(request: Request, reply: Reply, poke_s: float, agent: str) -> float:
    """How long after the start of an exchange one of its agents collects rows for the next.

    The fixed cost of an exchange exceeds that of dozens of rows, so the time grows with the rows
    that it carried. A backlog is never delayed.
    """
    if not (reply.head and request.push is not None and request.push.head):
        return 0.0
    rows = sum(len(chunk.rows) for chunk in (request.push, *reply.chunks))
    is_later = agent > min(request.sender.agent, reply.sender.agent)
    poke_s *= LATER_NAME_FACTOR if is_later else 1
    return poke_s * min(BATCH_POKES_MAX, rows // BATCH_ROWS_PER_POKE)


def jittered(interval_s: float, random: Random) -> float:
    """The interval +-20 %, so that agents started together do not stay synchronized."""
    return interval_s * random.uniform(1 - JITTER, 1 + JITTER)


def backoff_s(failures: int, max_s: float, random: Random) -> float:
    """How long to wait after `failures` >= 1 consecutive failures: exponential, with full jitter.

    Brooker: Exponential backoff and jitter (AWS Architecture Blog, 2015).
    """
    ceiling = min(max_s, BACKOFF_FIRST_S * 2.0 ** min(failures - 1, 30))
    return random.uniform(ceiling / 10, ceiling)
