"""Keeps an agent that started empty out of service until it has the ring's data.

The condition is stored as a checkpoint. A restart in the middle of the first transfer therefore
continues to wait, and a later restart during an outage does not.
"""

from __future__ import annotations

import asyncio
from contextlib import suppress
from functools import partial
from urllib.parse import urlsplit

import structlog

from agent.errors import Indefinite, Refused, Unavailable
from agent.gossip.peers import JOINING, Peers
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.startup.new_ring import forget_new_ring, is_new_ring
from agent.startup.other_count import note_other_count, other_count

logger = structlog.get_logger()

POLL_S = 0.02
RETRY_S = 1.0
NEW_RING_HINT = "start a seed, or declare a new ring with 'tallyring ring init --config FILE'"


async def begin_joining(peers: Peers) -> None:
    """Reject clients if the database has yet to be filled. Call before the first announcement."""
    queue = peers.queue
    is_empty = not queue.cells and peers.awaited_seeds()
    if not (is_empty or Checkpoint.JOINING.of(queue.state)):
        return
    queue.refusing_clients[JOINING] = partial(
        Unavailable,
        "busy",
        "this agent started empty and has not yet received the ring's data from a peer",
        hint="use another agent meanwhile; GET /v1/ring shows the progress and unreachable seeds",
    )
    peers.joined.clear()
    await _store(peers, is_joining=True)


async def finish_joining(peers: Peers) -> None:
    """Wait until the agent has the ring's data, then admit clients."""
    if not peers.joined.is_set():
        await _wait_for_data(peers)
        await _admit_clients(peers)
    forget_new_ring(peers.config.agent.data_dir)
    note_other_count(peers)


def missing_seeds(peers: Peers) -> list[str]:
    """The addresses of the seeds that an empty agent waits for; none once it knows a peer."""
    if peers.joined.is_set() or peers.others():
        return []
    return sorted(urlsplit(url).netloc.rpartition("@")[2] for url in peers.awaited_seeds())


async def _wait_for_data(peers: Peers) -> None:
    folder, logged = peers.config.agent.data_dir, (list[str](), "")
    while True:
        await asyncio.sleep(POLL_S)  # first, so that gossip has created its links to the seeds
        note_other_count(peers)
        if cause := other_count(peers.config):
            forget_new_ring(folder)  # the ring exists
        if has_joined(peers, is_declared_new=is_new_ring(folder)):
            return
        has_failed = any(link.failures for link in peers.links.values())
        if has_failed and (seeds := missing_seeds(peers)) and (seeds, cause) != logged:
            logger.warning("waiting_for_seeds", seeds=seeds, hint=cause or NEW_RING_HINT)
            logged = seeds, cause


async def _admit_clients(peers: Peers) -> None:
    while not await _store(peers, is_joining=False):  # noqa: ASYNC110 -- the disk may be full
        await asyncio.sleep(RETRY_S)
    del peers.queue.refusing_clients[JOINING]
    peers.joined.set()
    logger.info("ring_joined", cells=peers.queue.cells)


def has_joined(peers: Peers, *, is_declared_new: bool = False) -> bool:
    """Whether this agent has the full log of a complete peer, or is part of a new ring.

    Only the end of a log carries `times`, and only complete agents originate them. A new ring may
    have no complete agent yet. There, the logs of all known agents and of all that respond must
    have been read. An agent that has read no log needs seeds that cannot lead to another agent, or
    an operator's declaration.
    """
    state, seeds = peers.state, peers.seeds
    if state.caught_up or state.times:
        return True
    links = [
        link for link in peers.links.values() if link.log or link.url not in seeds.without_shard
    ]
    if any(link.rows_left or (link.state == "ok" and not link.has_read) for link in links):
        return False
    read = peers.logs_read()
    if any(agent.name not in read for agent in peers.others()):
        return False
    return bool(read) or is_declared_new or not peers.awaited_seeds()


async def _store(peers: Peers, *, is_joining: bool) -> bool:
    with suppress(Refused, Indefinite):
        await peers.queue.submit(SetCheckpoints({Checkpoint.JOINING: int(is_joining)}))
        return True
    return False
