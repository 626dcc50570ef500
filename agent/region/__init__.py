"""Makes a region's shards act as one service: routes writes, merges reads and copies policy.

Each member belongs to one shard, and a write is atomic only within a shard. Shard 0 writes the
*policy* (definitions, bans and erasures), and the others copy it. Rate limits, load shedding and
health diagnosis are also here. Replication between regions is left to agent/gossip.

Shards use typed, versioned calls on the event loop, which return the result or raise the remote
error. If the response to a change is lost, the error is `Indefinite`. The `data` of entries stays
undecoded on the way.

Start with writing.py, then read shard_client.py.
"""
