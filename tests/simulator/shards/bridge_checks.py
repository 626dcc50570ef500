"""What must have crossed between shard counts, stated without the product's rules."""

from __future__ import annotations

from collections.abc import Iterator

from agent.boards.definition import Definition
from agent.crdt.cell import Key
from agent.crdt.group import DIVISIONS_MEMBER
from agent.shards import shard_of
from tests.simulator import plain
from tests.simulator.shards.oracle import Oracle
from tests.simulator.shards.ring import Node, ShardedRing

POLICY = (b"~boards", b"~bans", b"~erased")


def _belongs(key: Key, node: Node) -> bool:
    return shard_of(key[1], node.id.count) == node.shard


def _is_of_member(key: Key) -> bool:
    return key[0][1:2] != b"~" and key[1] != DIVISIONS_MEMBER


def bridge_problems(node: Node, peer: Node) -> Iterator[str]:
    """What is wrong after a node has read a related shard's log to its end."""
    mine = node.disk.values()
    gone = plain.Gone(mine)
    for key, value in peer.disk.values().items():
        is_policy = key[0][1:].startswith(POLICY) and key[2][:1] != b"a"
        is_due = is_policy or (_is_of_member(key) and _belongs(key, node))
        if is_due and not gone.holds(key) and (key not in mine or mine[key] < value):
            yield f"{node} lacks {key} of {peer} after reading its log over the bridge"
    for key in mine:
        if _is_of_member(key) and not _belongs(key, node):
            yield f"{node} has {key}, which belongs to another shard"


def score_problems(ring: ShardedRing, oracle: Oracle, definition: Definition) -> Iterator[str]:
    """How the live scores of a quiet ring differ from the acknowledged entries."""
    for node in ring:
        cells = node.disk.values()
        gone = plain.Gone(cells)
        for space in sorted(oracle.results):
            for member, (expected,) in oracle.scores(space).items():
                key = space, member, b"+"
                if not _belongs(key, node) or gone.holds(key):
                    continue
                stored = plain.score(definition, plain.slots_of(cells, space, member))
                if (score := stored and stored[0]) != expected:
                    yield f"{node} gives {member.decode()} the score {score}, not {expected}"
