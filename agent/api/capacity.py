"""Capacity alarms: limits that stop writes, reported before and when they are reached."""

from __future__ import annotations

from agent.api.services import Services
from agent.gossip.incidents import AlarmName

# As TallyringKeysMany in deploy/alerts.yml. `tallyring size` plans for 60% at the peak.
KEYS_HIGH_PERCENT = 70


def capacity_alarms(services: Services, who: str) -> dict[AlarmName, str]:
    """The raised capacity alarms of this shard; `who` names the agent in them."""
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
