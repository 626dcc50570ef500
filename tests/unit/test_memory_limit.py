"""`redis.maxmemory` is a size, or a share of what the machine and the cgroups allow."""

from pathlib import Path

import psutil
import pytest

from agent.config import parse
from agent.errors import ConfigError
from agent.host import machine_memory
from agent.ranks import memory_limit
from cluster.sizing.estimate import MEMORY_USED_MAX, Workload, size_of
from cluster.sizing.unit_costs import measured_costs

MIB, GIB = 2**20, 2**30


def limit_of(setting, shards=1):
    ring = {"name": "test", "secret_file": "ring.secret", "shards": shards}
    document = {"agent": {"region": "eu"}, "ring": ring, "redis": {"maxmemory": setting}}
    return memory_limit.limit_bytes(parse(document, Path("/nowhere"), {}))


@pytest.mark.parametrize(
    ("setting", "shards", "usable", "expected"),
    [
        ("", 1, GIB, 0),
        ("512mb", 1, GIB, 512 * MIB),
        ("4GB", 1, GIB, 4 * GIB),
        ("50%", 1, 4 * GIB, 1_792 * MIB),
        ("100%", 4, 4 * GIB, 2 * GIB),
        ("50%", 1, 400 * MIB, 50 * MIB),
    ],
)
def test_limit(monkeypatch, setting, shards, usable, expected):
    monkeypatch.setattr(memory_limit, "usable_bytes", lambda: usable)
    assert limit_of(setting, shards) == expected


@pytest.mark.parametrize("setting", ["0%", "101%", "0mb", "1.5gb", "4", "-1gb", "4 gb", 4096])
def test_invalid_limit_is_rejected(setting):
    with pytest.raises(ConfigError, match=r"redis\.maxmemory"):
        limit_of(setting)


@pytest.mark.parametrize("players", [10_000, 100_000, 1_000_000])
def test_share_of_new_folders_holds_what_size_plans(monkeypatch, players):
    size = size_of(Workload(players), measured_costs())
    planned = int((size.redis_bytes + size.agents_bytes) / MEMORY_USED_MAX)
    monkeypatch.setattr(memory_limit, "usable_bytes", lambda: planned)
    assert limit_of("80%", size.shards) >= size.redis_bytes


@pytest.mark.parametrize(
    ("cgroups", "files", "expected"),
    [
        ("0::/a.slice/b", {"a.slice/b/memory.max": "max", "a.slice/memory.max": 500}, 500),
        ("0::/", {"memory.max": 600}, 600),
        ("4:memory:/a\n0::/", {"memory/a/memory.limit_in_bytes": 700}, 700),
        ("4:cpu,memory:/docker/a", {"memory/memory.limit_in_bytes": 800}, 800),
        ("4:memory:/", {"memory/memory.limit_in_bytes": 2**63 - 4096}, None),
        ("", {}, None),
    ],
)
def test_usable_memory_is_the_lowest_limit(tmp_path, monkeypatch, cgroups, files, expected):
    for name, content in {"self/cgroup": cgroups, **files}.items():
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).write_text(str(content))
    monkeypatch.setattr(machine_memory, "PROC", tmp_path)
    monkeypatch.setattr(machine_memory, "CGROUPS", tmp_path)
    assert machine_memory.usable_bytes() == (expected or psutil.virtual_memory().total)
