"""`tallyring size --helm`. tests/integration/kubernetes renders its output."""

import pytest
import yaml
from click.testing import CliRunner

from cluster.commands.operations.size import size
from cluster.sizing.estimate import Workload, size_of
from cluster.sizing.unit_costs import measured_costs


def values(options):
    return yaml.safe_load(CliRunner().invoke(size, f"{options} --helm").output)


@pytest.mark.parametrize("players", [1, 1_000_000])
def test_memory_covers_the_estimate(players):
    estimate = size_of(Workload(players, details=True), measured_costs())
    printed = values(f"--players {players}")
    assert printed["shards"] == estimate.shards
    assert estimate.shards * printed["agents"]["memoryMiBPerShard"] * 2**20 > estimate.agents_bytes
    limit_mib = int(printed["redis"]["maxmemory"].removesuffix("mb"))
    request_mib = int(printed["redis"]["resources"]["requests"]["memory"].removesuffix("Mi"))
    assert estimate.redis_bytes / 2**20 < limit_mib < request_mib


def test_redundancy_needs_an_external_redis_but_no_more_groups():
    plain, redundant = values("--players 1M"), values("--players 1M --redundant")
    assert redundant == plain | {"redis": {"details": True, "external": True}}


def test_readers_can_scale_beyond_the_peak():
    estimate = size_of(Workload(5_000_000, readers=True), measured_costs())
    readers = values("--players 5M --readers")["readers"]
    assert readers["enabled"]
    assert readers["min"] <= readers["max"] > estimate.reader_processes


def test_estimates_are_set_only_on_request():
    assert values("--players 25M")["settings"] == {"TALLYRING_REDIS_READ": "replica"}
    assert values("--players 25M --estimates")["settings"]["TALLYRING_API_RANKS"] == "estimated"
    assert "settings" not in values("--players 500k --estimates"), "one shard has only exact ranks"


def test_only_one_output_format_is_accepted():
    result = CliRunner().invoke(size, "--players 1M --helm --json")
    assert (result.exit_code, result.stdout) == (2, "")
