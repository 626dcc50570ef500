"""The disk space that optional files must leave free, so that replication can continue."""

import shutil
from pathlib import Path

# The reserve is the smaller of these. Each shard has its own journal and write-ahead log.
RESERVE_BYTES_PER_SHARD, RESERVE_PERCENT = 2**30, 10


def missing_bytes(folder: Path, free_min_bytes: int, local_shards: int, size_bytes: int) -> int:
    """How much more space is needed for every shard to write `size_bytes` and keep the reserve."""
    disk = shutil.disk_usage(folder)
    needed = local_shards * size_bytes + reserve_bytes(disk.total, local_shards) + free_min_bytes
    return max(0, needed - disk.free)


def reserve_bytes(disk_bytes: int, local_shards: int) -> int:
    """The reserve on a disk of a given size."""
    return min(local_shards * RESERVE_BYTES_PER_SHARD, disk_bytes * RESERVE_PERCENT // 100)
