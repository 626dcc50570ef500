"""The agent settings for a plan of `cluster/sizing/estimate.py`."""

from __future__ import annotations

import math

from cluster.sizing.estimate import Workload, ring_size_of, traffic_of
from cluster.sizing.process_plan import BUSY_MAX
from cluster.sizing.unit_costs import UnitCosts


def planned_settings(load: Workload, costs: UnitCosts) -> dict[str, int | str]:
    """The settings of each agent that differ from the defaults. `redis.url` is a placeholder."""
    size, settings = ring_size_of(load, costs), dict[str, int | str]()
    if size.reader_processes and not size.reader_machines:
        full_readers = size.reader_processes * size.busy["readers"]
        if not size.receiver_processes:  # the readers forward the writes, at worst one per call
            write_s = (costs.receiver_result_us + costs.receiver_call_us) / 1e6
            full_readers += traffic_of(load).local / size.rings * write_s / costs.full_reader_cores
        machines = size.machines // (1 + load.redundant)
        settings["agent.readers"] = math.ceil(full_readers / BUSY_MAX / machines)
    if size.shards > 1:
        settings["ring.shards"] = size.shards
    if size.redis_servers > 1 or size.machines > 1 or size.receiver_processes:
        kind = "+cluster" if size.redis_primaries > 1 else "+sentinel" * (size.redis_servers > 1)
        settings["redis.url"] = f"redis{kind}://..."
    if size.redis_read_replicas:
        settings["redis.read"] = "replica"
    if load.details or size.reader_processes:
        settings["redis.details"] = True
    if load.estimates and size.shards > 1:
        settings["api.ranks"] = "estimated"
    return settings
