"""Hybrid logical clock: physical milliseconds and a counter in one integer.

Kulkarni, Demirbas, Madappa, Avva, Leone: Logical physical clocks (OPODIS 2014). The clock is the
integer ms x 2**16 + counter. It only grows, it stays within CLOCK_OFF_MS of the fastest physical
clock among the agents, and it is stored in the transaction that uses it.

Counter 0 is reserved for events with an explicit timestamp. They never advance a clock, either on
the agent that accepts them or on its peers.
"""

from __future__ import annotations

from agent.limits import CLOCK_MS_MAX, CLOCK_OFF_MS

COUNTER_BITS = 16
COUNTER_MASK = 2**COUNTER_BITS - 1
LATEST = (CLOCK_MS_MAX + 1) << COUNTER_BITS
"""The greatest hybrid time that an agent assigns."""


def of_ms(ms: int) -> int:
    """The hybrid time of an event with an explicit timestamp, which has counter 0."""
    return ms << COUNTER_BITS


def ms_of(hybrid_time: int) -> int:
    """The physical part, in ms since 1970."""
    return hybrid_time >> COUNTER_BITS


def tick(clock: int, now_ms: int) -> int:
    """The time of a local event: later than both `clock` and the physical time."""
    physical = now_ms << COUNTER_BITS
    time = (clock if clock > physical else physical) + 1
    return time if time & COUNTER_MASK else time + 1


def receive(clock: int, received: int, now_ms: int) -> int:
    """The clock after a peer's time was received.

    A time further than CLOCK_OFF_MS ahead of the physical clock does not move it: one agent with a
    clock a day ahead must not drag all others with it. Nor does a time with counter 0.
    """
    if received > clock and received & COUNTER_MASK and ms_of(received) <= now_ms + CLOCK_OFF_MS:
        return received
    return clock
