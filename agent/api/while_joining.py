"""What an agent serves before it has the ring's data (agent/startup/joining.py).

Probes, replication and ring membership work. Everything else is `busy`, because a response from a
partial database would be wrong, and clients do not retry an error such as `unknown_board`.
"""

from __future__ import annotations

from collections.abc import Mapping

from agent.api.http.route import Route
from agent.api.peers import SHARD_PEER, answer_calls
from agent.api.probes import SHARD_METRICS
from agent.region.known_regions import SHARD_MACHINES
from agent.region.shard_wire import VERSION
from agent.service.admin import clock, ring, ring_changes
from agent.service.admin.readiness import SHARD_LEAVING, SHARD_READY
from agent.service.services import Services

_TAGS = ("agent", "internal")
_ACTIONS = (
    ring.show_ring,
    ring_changes.leave,
    ring_changes.remove,
    ring_changes.readdress,
    clock.set_clock,
)
_SHARD_CALLS = {
    VERSION + call.name
    for call in (
        *(SHARD_LEAVING, SHARD_MACHINES, SHARD_METRICS, SHARD_PEER, SHARD_READY),
        *(action.shard_call for action in _ACTIONS),
    )
}


def check_joined(services: Services, route: Route, parts: Mapping[str, str]) -> None:
    """Raise `busy` if a request needs data that this agent has not received yet."""
    if not services.peers.joined.is_set() and _needs_data(route, parts):
        services.peers.check_joined()


def _needs_data(route: Route, parts: Mapping[str, str]) -> bool:
    if route.target is answer_calls:
        return parts["call"] not in _SHARD_CALLS
    return route.tag.name not in _TAGS and route.target not in _ACTIONS
