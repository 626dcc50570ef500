"""Capacity alarms: limits that stop writes, reported before and when they are reached."""

from __future__ import annotations

from agent.gossip.incidents import AlarmName
from agent.region.diagnosis import duration_of
from agent.service.services import Services

# As TallyringKeysMany in deploy/alerts.yml. `tallyring size` plans for 60% at the peak.
KEYS_HIGH_PERCENT = 70
DISK_FILLING_S = 86_400


def capacity_alarms(services: Services, who: str) -> dict[AlarmName, str]:
    """The raised capacity alarms of this shard; `who` names the agent in them."""
    return _of_keys(services, who) | _of_disk(services, who)


def _of_disk(services: Services, who: str) -> dict[AlarmName, str]:
    full_in_s = services.disk.full_in_s
    fix = "free or add disk space"
    if absent := ", ".join(sorted(services.collector.status().held)):
        fix += f", or restore or remove {absent}, for which expired data is kept"
    if services.disk.low:
        return {"disk_low": f"{who} rejects keyed writes: {services.disk.low}; {fix}"}
    if full_in_s is not None and full_in_s < DISK_FILLING_S:
        left = duration_of(full_in_s)
        return {"disk_filling": f"the disk of {who} will be full in about {left}; {fix}"}
    return {}


def _of_keys(services: Services, who: str) -> dict[AlarmName, str]:
    keys, limit = services.queue.state.live_records, services.config.agent.facts_max
    if 100 * keys < KEYS_HIGH_PERCENT * limit:
        return {}
    fix = "raise agent.facts_max and restart, or shorten key_retention"
    if keys >= limit:
        return {
            "keys_full": f"{who} rejects keyed writes: it has reached its limit of {limit:,}"
            f" idempotency keys; {fix}"
        }
    return {
        "keys_high": f"{who} has used {100 * keys // limit}% of its limit of {limit:,} idempotency"
        f" keys, at which keyed writes are rejected; {fix}"
    }
