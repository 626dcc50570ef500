"""Alarms about a region's ranks: its Redis, the projection and the readers."""

from __future__ import annotations

from agent.entry import rfc3339
from agent.gossip.incidents import AlarmName
from agent.projection.memory import Memory
from agent.service.services import Services


def rank_alarms(services: Services, who: str) -> dict[AlarmName, str]:
    """The raised alarms about this shard's ranks; `who` names the agent in them."""
    sentences: dict[AlarmName, str] = {}
    if services.projector.outage:
        status = services.projector.status()
        as_of_ms = status.as_of.get(services.config.agent.region)
        since = "" if as_of_ms is None else f", ranks are as of {rfc3339(as_of_ms)}"
        sentences["ranks"] = (
            f"{who} cannot write to Redis{since}; entries are still accepted: {status.error}"
        )
    elif error := services.ranks.sets.health.error:
        sentences["ranks"] = f"{who} cannot read ranks; entries are still accepted: {error}"
    elif problem := services.ranks.sets.unreadable.problem():
        sentences["window_unreadable"] = f"{who} {problem}"
    if services.ranks.replicas and (failing := services.ranks.replicas.failing()):
        replicas = ", ".join(f"{host}:{port} ({why})" for (host, port), why in failing.items())
        sentences["redis_replica"] = (
            f"{who} skips unavailable Redis replicas: {replicas}; ranks are read from the other"
            " servers. Restart or remove each replica, or restore access to it"
        )
    if problem := services.overload_problem():
        sentences["overload"] = (
            f"{who} {problem}; entries are still accepted. Set agent.readers, restart the agent"
            " and send clients to agent.readers_listen; or, if writes are slow, add shards or"
            " machines"
        )
    readers = services.readers
    if readers is not None and readers.are_expected and (problems := readers.failing()):
        sentences["readers"] = (
            f"{len(problems)} of {readers.processes} readers of {who}: {problems[0]}"
        )
    sentences.update(services.projector.alarms().items())
    return sentences | _of_memory(services.projector.memory, who)


def _of_memory(memory: Memory, who: str) -> dict[AlarmName, str]:
    sentences: dict[AlarmName, str] = {}
    if memory.evicts:
        sentences["redis_evicts"] = (
            f"the Redis of {who} can evict ranks because its maxmemory-policy is"
            f" {memory.policy!r}; set it to 'noeviction'"
        )
    if kills := memory.kills.count:
        times = "once" if kills == 1 else f"{kills} times"
        sentences["redis_full"] = (
            f"the kernel killed the embedded Valkey of {who} {times} for lack of memory; entries"
            " are still accepted. Add memory, or set a lower redis.maxmemory to serve the windows"
            " that fit, and restart the agent; or move to an external Redis"
        )
    elif waiting := memory.waiting():
        limit = f"maxmemory (currently {memory.limit_bytes:,} bytes)"
        increase = f"redis.{limit} and restart the agent" if memory.is_embedded else limit
        sentences["redis_full"] = (
            f"the Redis of {who} is out of memory: {len(waiting)} windows are unavailable,"
            f" including {waiting[0][0]!r}; increase {increase}, or retire boards"
        )
    return sentences
