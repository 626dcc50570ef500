"""Seeded random delays, which change the order of an agent's background work.

They affect agents in the test's own process. Threads and sockets are real, so in real time a seed
makes an order likely rather than certain.
"""

from __future__ import annotations

import asyncio
from contextlib import contextmanager
from functools import wraps
from inspect import unwrap
from random import Random

from agent.gossip.client import Client
from agent.projection.follower import Follower
from agent.scheduling.background_loop import BackgroundLoop
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue

# Most calls are not delayed, so that they overtake those that are.
LIMITS_S, WEIGHTS = (0, 0.005, 0.05, 0.2), (70, 20, 8, 2)
_suspensions = []


def inject_delays(monkeypatch, seed):
    """Delay commits, and both ends of loop turns, reads, peer calls and projection steps."""
    init = unwrap(BackgroundLoop.__init__)  # replace any earlier delays

    @wraps(init)
    def init_delayed(loop, name, turn, **options):
        init(loop, name, _delayed(turn, Random(f"{seed} {name}")), **options)

    monkeypatch.setattr(BackgroundLoop, "__init__", init_delayed)
    for owner, name in ((AsyncStore, "read"), (Client, "call"), (Follower, "catch_up")):
        method = unwrap(getattr(owner, name))
        monkeypatch.setattr(owner, name, _delayed(method, Random(f"{seed} {name}")))
    _delay_commits(monkeypatch, Random(f"{seed} commit"))


@contextmanager
def suspended():
    """Start no new delays in this block."""
    _suspensions.append(None)
    try:
        yield
    finally:
        _suspensions.pop()


def _delay_commits(monkeypatch, random):
    """Hold a batch back as the queue does while it gathers writes, which preserves their order."""
    give_batch = unwrap(CommitQueue._give_batch)

    @wraps(give_batch)
    def give_batch_delayed(queue):
        if queue.waiting_cost and (delay_s := _draw(random)):
            queue._gathering = asyncio.get_running_loop().call_later(delay_s, give_batch, queue)
        else:
            give_batch(queue)

    monkeypatch.setattr(CommitQueue, "_give_batch", give_batch_delayed)


def _draw(random):
    return 0 if _suspensions else random.uniform(0, *random.choices(LIMITS_S, WEIGHTS))


def _delayed(function, random):
    @wraps(function)
    async def call(*arguments, **options):
        before_s, after_s = _draw(random), _draw(random)
        await _pause(before_s)
        try:
            result = await function(*arguments, **options)
        except Exception:
            await _pause(after_s)
            raise
        await _pause(after_s)
        return result

    return call


async def _pause(seconds):
    if seconds:
        await asyncio.sleep(seconds)
