"""Certification by deadline: whom to leave out, and which vote wins. Pure.

After `certify_after`, an agent that reaches a strict majority leaves the others out of its digest.
Agents with equal digests propose their copy by voting for it. Each agent votes once, for its own
copy or for one that it has fetched, and a majority of equal votes certifies. Two majorities share
an agent, so a version has one content, whether or not it turns out to be unanimous. This applies to
version 0, and to the revision that ends a timed review.

An agent that only one shard cannot reach is left out in all shards, if each keeps a majority.

The concurrent outcomes are listed in docs/reference/final-standings.md.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace

from agent.boards.finals.protocol import HASH_BYTES, Certificate, Final, vote_in
from agent.finals.parts import WindowShare, stranded
from agent.replica.state import State


def is_majority(count: int, agents: int) -> bool:
    """Whether `count` is more than half of `agents`."""
    return 2 * count > agents


def deadline_ms(space: bytes, state: State) -> int | None:
    """When a majority may certify a window; None without `certify_after`."""
    board_window = state.catalog.window_of(space)
    if board_window is None or (after_ms := board_window.counted.series.certify_after_ms) is None:
        return None
    return board_window.closes_ms + after_ms


def waits_until_ms(final: Final, space: bytes, state: State, agents: Collection[str]) -> int | None:
    """Until when a majority waits for some unreachable agents; None without `certify_after`.

    The wait starts again at the end of a timed review for an agent that has certified the window,
    because it may know of later moderation. It is not repeated for one that is still absent.
    """
    board_window, due_ms = state.catalog.window_of(space), deadline_ms(space, state)
    has_certified = any(name in agents for _, name in final.certificates)
    if board_window is None or due_ms is None or not has_certified:
        return due_ms
    return due_ms + max(0, (final.review_ends_ms or 0) - board_window.closes_ms)


def left_out(
    final: Final,
    space: bytes,
    state: State,
    now_ms: int | None,
    unreachable: Collection[str],
    others: Sequence[WindowShare] = (),
) -> tuple[str, ...]:
    """The agents that a majority no longer waits for.

    An agent that one shard cannot reach is left out in all, if each of them keeps a majority.

    Args:
        now_ms: None if the time is not confirmed.
    """
    absent = {name for name in state.ring.names() if name in unreachable}
    absent.update(*(part.unreachable for part in others))
    absent |= stranded(state.ring, others, absent)
    due_ms = waits_until_ms(final, space, state, absent)
    if due_ms is None or now_ms is None or now_ms < due_ms:
        return ()
    for agents in (state.ring.names(), *(part.regions for part in others)):
        if not is_majority(len({*agents} - absent), len(agents)):
            return ()
    return tuple(sorted(absent))


def with_deadline(
    final: Final,
    space: bytes,
    state: State,
    now_ms: int | None,
    unreachable: Collection[str],
    others: Sequence[WindowShare] = (),
) -> Final:
    """The final without the agents that are `left_out`. An operator's override takes precedence."""
    if not final.allows_majority or deadline_ms(space, state) is None:
        return final
    return replace(final, absent=left_out(final, space, state, now_ms, unreachable, others))


def elected(votes: Mapping[str, bytes], agents: int, version: int = 0) -> Certificate | None:
    """The certificate with a majority or, once all agents have voted, with the most votes."""
    ranked = _ranked(votes)
    if ranked and (is_majority(ranked[0][0], agents) or len(votes) == agents):
        return vote_in(ranked[0][1], version)
    return None


def vote_to_join(
    votes: Mapping[str, bytes],
    frozen_hash: bytes | None,
    stored: Collection[bytes],
    unreachable: Collection[str],
) -> bytes | None:
    """The leading vote among those whose rows are here or can be fetched.

    Args:
        frozen_hash: of the copy that this agent has frozen, if any; it votes for no other.
    """
    available = {vote for name, vote in votes.items() if name not in unreachable}
    for _, vote in _ranked(votes):
        hash_ = vote[-HASH_BYTES:]
        if frozen_hash in (None, hash_) and (vote in available or hash_ in stored):
            return vote
    return None


def _ranked(votes: Mapping[str, bytes]) -> list[tuple[int, bytes]]:
    """(count, vote), most votes first; every agent breaks ties the same way."""
    return sorted(((count, vote) for vote, count in Counter(votes.values()).items()), reverse=True)
