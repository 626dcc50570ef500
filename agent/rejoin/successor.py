"""Chooses the name that follows a removed one: NAME_2, then NAME_3. Pure.

The names are predictable, so an agent that has lost its record finds its current name again. A
Kubernetes pod's name cannot contain an underscore, so no other pod has such a name.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from hashlib import blake2b
from typing import TypeAlias

from agent.crdt.member_status import Status
from agent.limits import AGENT_NAME_BYTES_MAX

Statuses: TypeAlias = Mapping[str, Status]
"""The status of each agent that one shard's ring knows, by name."""


def successor_name(configured: str, number: int) -> str:
    """The name with a number from 2. A long name is shortened, and a hash keeps it unique."""
    suffix = f"_{number}"
    if len(configured) + len(suffix) > AGENT_NAME_BYTES_MAX:
        suffix = f"_{blake2b(configured.encode(), digest_size=4).hexdigest()}{suffix}"
    return configured[: AGENT_NAME_BYTES_MAX - len(suffix)] + suffix


def number_of(configured: str, name: str) -> int:
    """The number of a successor of `configured`; 1 for any other name."""
    digits = name.rpartition("_")[2]
    if digits.isdecimal() and name == successor_name(configured, int(digits)):
        return int(digits)
    return 1


def usable_name(configured: str, current: str, shards: Sequence[Statuses]) -> str:
    """The first name from `current` on that was not removed, given the agent's shards."""
    name, number = current, number_of(configured, current)
    while _is_removed(name, shards):
        number += 1
        name = successor_name(configured, number)
    return name


def _is_removed(name: str, shards: Sequence[Statuses]) -> bool:
    """Whether every shard that knows a name has removed it.

    A shard that is still a member, as after `ring leave --shard`, must keep its name and data.
    """
    return {statuses[name] for statuses in shards if name in statuses} == {Status.REMOVED}
