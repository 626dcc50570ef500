"""Capacity alarms and warnings: limits, reported before and when they are reached."""

from __future__ import annotations

from collections.abc import Iterator

from agent.gossip.incidents import AlarmName
from agent.limits import BANS_MAX, BOARDS_MAX, ERASURES_MAX, INCARNATIONS_MAX
from agent.region.diagnosis import duration_of
from agent.replica.state import State
from agent.service.services import Services

# As TallyringKeysMany in deploy/alerts.yml. `tallyring size` plans for 60% at the peak.
KEYS_HIGH_PERCENT = 70
DISK_FILLING_S = 86_400
WARNING_PERCENT = 80
_LIMIT_HINTS = {
    "boards in use": "New boards are rejected at the limit. Retire unused ones:"
    " tallyring board retire NAME",
    "active bans": "New bans are rejected at the limit. Lift old bans, and let new ones expire.",
    "erasures": "Erasures are rejected at this lifetime limit. Plan a move to a new ring.",
    "incarnations": "Beyond the limit, peers resend some changes. Check for agents that crash"
    " repeatedly or lose their data directory.",
}


def limit_warnings(state: State) -> Iterator[tuple[str, str]]:
    """Yield a message and a suggested fix for each fixed limit that the ring is approaching."""
    for name, used, limit in (
        ("boards in use", state.catalog.count_in_use, BOARDS_MAX),
        ("active bans", state.bans.standing, BANS_MAX),
        ("erasures", len(state.erased), ERASURES_MAX),
        ("incarnations", len(state.vv), INCARNATIONS_MAX),
    ):
        # Exact counts differ briefly between shards and agents, which would repeat the warning.
        if (percent := 100 * used // limit) >= WARNING_PERCENT:
            yield f"the ring is at {percent}% of its limit of {limit:,} {name}", _LIMIT_HINTS[name]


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
