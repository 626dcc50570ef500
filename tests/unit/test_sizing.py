"""Sizes follow from the measured figures, and the page has what the command says."""

from __future__ import annotations

import json
from dataclasses import fields, replace

import pytest
from click.testing import CliRunner

from agent.config import AgentSection
from bench import mix
from bench.unit_costs import FIGURES
from cluster import sizing
from cluster.commands.size import gigabytes, size
from cluster.sizing import UnitCosts, Workload, measured_costs, size_of
from tests.unit.documents import page

COSTS = replace(
    UnitCosts(*(1 for _ in fields(UnitCosts))),
    game_per_s=2_000,
    game_reader_per_s=2_500,
    result_us=300,
    merge_us=150,
    read_us=100,
    written_bytes=5_000,
    rank_bytes=120,
    backup_percent=20,
)
PLAYERS = {"100,000": 10**5, "1 million": 10**6, "5 million": 5 * 10**6, "25 million": 25 * 10**6}


@pytest.mark.parametrize("text", PLAYERS)
def test_the_page_has_the_table(text: str) -> None:
    found = size_of(Workload(PLAYERS[text]), measured_costs())
    numbers = found.shards, found.machines, found.redis_servers
    row = (text, f"{found.results_a_s:,.0f}", *numbers, gigabytes(found.redis_bytes))
    assert f"| {' | '.join(map(str, row))} | {gigabytes(found.disk_bytes)} |" in page(
        "docs/operations/sizing.md"
    )


def test_the_published_rates_are_those_of_the_plan():
    costs, text = measured_costs(), page("docs/performance.md")
    assert f"| {costs.game_reader_per_s:,} | {costs.game_per_s:,} |" in text
    assert f"hold {costs.game_reader_per_s:,} results" in page("README.md")
    for name, rate in (("agent", costs.game_per_s), ("reader", costs.game_reader_per_s)):
        assert f"--systems {name}={int(sizing.BUSY_MAX * rate)}`" in text, "run the planned rate"


def test_cpu_covers_writes_and_reads():
    load = Workload(8_640_000, matches=1, regions=1, reads=0)  # 1,000 results/s at the peak
    writes = size_of(load, COSTS)
    assert writes.results_a_s == 1_000
    assert writes.busy["the processes of the shards"] == pytest.approx(0.3)
    assert (writes.shards, writes.machines, writes.written_bytes_per_s) == (1, 1, 5_000_000)
    with_reads = size_of(replace(load, reads=5), COSTS)
    assert with_reads.shards == 2
    assert with_reads.busy["the processes of the shards"] == pytest.approx((0.3 + 0.505) / 2)


def test_storage_covers_retention_boards_and_final_standings():
    one = size_of(Workload(25_000_000), COSTS)
    assert one.redis_bytes == 87 * 10**9
    assert one.finals_bytes == 25_000_000 * (365 + 2 * 52 + 4 * 4) * 2  # rows and index
    two = size_of(Workload(25_000_000, modes=2), COSTS)
    assert (two.redis_bytes, two.finals_bytes) == (162 * 10**9, 2 * one.finals_bytes)


def test_final_standings_are_on_the_machine_of_shard_0():
    one = size_of(Workload(1_000_000), measured_costs())
    assert (one.machines, one.shard_0_disk_bytes, one.other_disk_bytes) == (1, one.disk_bytes, 0)
    large = size_of(Workload(25_000_000), measured_costs())
    assert (large.shards, large.machines - large.reader_machines) == (64, 5)
    thirteen_shards = (large.disk_bytes - large.finals_bytes) * 13 / 64
    assert large.other_disk_bytes == pytest.approx(thirteen_shards)
    assert large.shard_0_disk_bytes == pytest.approx(thirteen_shards + large.finals_bytes)
    output = CliRunner().invoke(size, ["--players", "25M"]).output
    assert "machines that run shard 0" in output
    assert gigabytes(large.shard_0_disk_bytes) in output


def test_archive_requests_follow_shards_boards_and_the_interval():
    load = Workload(1_000_000, modes=50, redundant=True)
    size = size_of(load, COSTS)
    assert size.archive_requests_per_day == 2 * size.shards * 53 * 1_440
    rarely = size_of(replace(load, archive_minutes=10), COSTS)
    assert rarely.archive_requests_per_day == size.archive_requests_per_day // 10


def test_backups_count_retention_copies_and_final_standings():
    load = Workload(1_000_000, history_days=0)
    plain = size_of(load, COSTS)
    one = plain.disk_bytes / 5
    kept = 25 + 42 + 12  # 6 hours of all, then hourly up to 2 days, then daily
    assert plain.backup_bytes == pytest.approx(kept * one)
    assert plain.backup_bytes_per_day == pytest.approx(96 * one)
    daily = size_of(replace(load, backup_minutes=1_440, backup_days=3, redundant=True), COSTS)
    assert daily.backup_bytes == pytest.approx(4 * 2 * one)
    certified = size_of(replace(load, history_days=365), COSTS)
    lists_bytes = certified.finals_bytes / 2  # the index is not uploaded
    assert certified.backup_bytes - plain.backup_bytes == pytest.approx(lists_bytes)


def test_groupings_add_memory_disk_and_redis_cpu():
    costs = replace(
        COSTS, group_rank_bytes=130, group_score_bytes=90, group_final_bytes=7, group_update_us=10
    )
    load = Workload(864_000, boards=1, days=2, history_days=3, reads=0)  # 1,000 results/s
    plain, grouped = size_of(load, costs), size_of(replace(load, groupings=2), costs)
    assert grouped.redis_bytes - plain.redis_bytes == 2 * 130 * 864_000 * (2 + 1)
    assert grouped.finals_bytes - plain.finals_bytes == 2 * 7 * 864_000 * 3
    assert grouped.disk_bytes - plain.disk_bytes == 2 * (90 * 2 + 7 * 3) * 864_000
    assert grouped.busy["Redis"] - plain.busy["Redis"] == pytest.approx(2 * 10 * 1_000 / 1e6)


@pytest.mark.parametrize(("profiles", "more_rebuild_room"), [(100, 0), (10_000, 1_480_000)])
def test_profiles_add_memory_and_disk(profiles, more_rebuild_room):
    costs = replace(COSTS, profile_redis_bytes=60, profile_disk_bytes=80)
    load = Workload(1_000, boards=1)  # rebuilding its window needs 120,000 bytes
    plain, named = size_of(load, costs), size_of(replace(load, profiles=profiles), costs)
    assert named.redis_bytes - plain.redis_bytes == profiles * 160 + more_rebuild_room
    assert named.disk_bytes - plain.disk_bytes == profiles * 180


def test_the_command_takes_profiles():
    result = CliRunner().invoke(size, "--players=1M --profiles=3M --profile-bytes=500 --json")
    expected = size_of(Workload(10**6, profiles=3 * 10**6, profile_bytes=500), measured_costs())
    assert json.loads(result.output)["redis_bytes"] == expected.redis_bytes


def test_redis_memory_per_member_can_be_overridden():
    assert "87.0 GB" in CliRunner().invoke(size, ["--players=25M", "--rank-bytes=120"]).output


def test_reads_that_exceed_the_agents_go_to_readers():
    load = Workload(8_640_000, matches=1, regions=1, reads=1_000)  # 1,000,000 reads/s at the peak
    found = size_of(load, replace(COSTS, game_reader_per_s=10_000))
    assert (found.direct_reads, found.reader_processes, found.reader_machines) == (False, 96, 12)
    assert found.busy["the processes of the shards"] == pytest.approx(0.3)


def test_readers_are_planned_where_they_save_machines():
    load = Workload(8_640_000, matches=1, regions=1, reads=50)  # 50,000 reads/s at the peak
    on_agents = size_of(load, replace(COSTS, read_us=300, game_reader_per_s=60))
    on_readers = size_of(load, replace(COSTS, read_us=300, game_reader_per_s=10_000))
    assert on_agents.reader_processes == 0
    assert (on_readers.shards, on_readers.reader_machines) == (1, 1)
    assert on_readers.machines < on_agents.machines


def test_the_design_load_needs_no_direct_reads():
    output = CliRunner().invoke(size, ["--players=25M"]).output
    assert "reader processes" in output
    assert "details=false" in output
    assert "direct reads" not in output


def test_details_add_only_redis_memory():
    costs = replace(COSTS, details_bytes=COSTS.rank_bytes)
    plain, detailed = (size_of(Workload(1_000, details=on), costs) for on in (False, True))
    assert detailed == replace(plain, redis_bytes=2 * plain.redis_bytes)
    assert "details=false" not in CliRunner().invoke(size, "--players=25M --details").output


def test_readers_and_redundancy_can_be_requested():
    def planned(*flags):
        found = json.loads(CliRunner().invoke(size, ["--players=100k", "--json", *flags]).output)
        return found["machines"], found["redis_servers"], found["reader_machines"]

    assert planned() == (1, 1, 0)
    assert planned("--readers") == (2, 1, 1)
    assert planned("--redundant") == (2, 2, 0)
    assert planned("--readers", "--redundant") == (4, 2, 2)


def test_the_key_limit_adds_shards():
    load = Workload(8_640_000, matches=1, reads=0)
    assert size_of(load, COSTS).outage_at_peak_s == (50_000_000 - 4_500_000) // 1_000
    assert size_of(replace(load, key_hours=168), COSTS).shards == 4  # 61 million live keys


def test_an_outage_needs_disk_for_keys_and_windows():
    costs = replace(COSTS, key_bytes=300, score_bytes=100)
    needed = size_of(Workload(7_000, matches=10, boards=2), costs).outage_disk_bytes_per_day
    assert needed == 70_000 * 300 + (7_000 + 2_000) * 100


def test_the_default_key_limit_is_the_agents():
    assert Workload(1).facts_max == AgentSection(region="eu").facts_max


@pytest.mark.parametrize("regions", [1, 3, 8])
@pytest.mark.parametrize("reads", [0, 17, 50])
@pytest.mark.parametrize("readers", [False, True])
def test_no_shard_is_planned_above_60_percent_of_the_measured_game(regions, reads, readers):
    costs = measured_costs()
    game_cores = costs.game_per_s * (costs.result_us + 1.75 * costs.read_us) / 1e6
    for players in range(100_000, 10_000_000, 100_000):
        found = size_of(Workload(players, regions=regions, reads=reads, readers=readers), costs)
        measured = (
            costs.game_reader_per_s if readers or found.reader_processes else costs.game_per_s
        )
        assert found.results_a_s / found.shards <= 0.6 * measured
        assert found.busy["the processes of the shards"] <= 0.6 * game_cores


def test_the_games_own_mix_is_planned_at_60_percent_of_its_rate():
    def planned(results_per_s, *, readers=False):
        load = Workload(8_640 * results_per_s, matches=1, regions=1, reads=1.75, readers=readers)
        return size_of(load, COSTS)

    assert (planned(1_199).shards, planned(1_201).shards) == (1, 2)
    for rate, processes in ((1_499, 1), (1_501, 2)):
        with_reader = planned(rate, readers=True)
        assert with_reader.shards == with_reader.reader_processes == processes
    half = planned(1_000)
    assert half.full_first == ("the processes of the shards", pytest.approx(2))
    assert (half.wait_ms(1.99), half.wait_ms(2.01)) == (100, None)


def test_the_design_load_with_groupings_uses_the_headroom_of_the_last_shard_count():
    one, two = (size_of(Workload(25_000_000, groupings=n), measured_costs()) for n in (1, 2))
    assert one.shards == two.shards == 64
    assert one.shard_load < 0.6 < two.shard_load < 1
    with pytest.raises(ValueError, match="maximum is 64"):
        size_of(Workload(25_000_000, groupings=4), measured_costs())


def test_the_plan_assumes_the_mix_and_limit_of_the_benchmark():
    assert mix.PER_RESULT[mix.RANK] == mix.PER_RESULT[mix.TOP] == sizing.GAME_READS
    assert mix.P99_LIMITS_MS[mix.WRITE] == sizing.GAME_WRITE_MS
    assert set(FIGURES) == {field.name for field in fields(UnitCosts)}


def test_bad_numbers_are_refused_with_their_limit() -> None:
    for players in ("0", "-1", "many", "1e999"):
        result = CliRunner().invoke(size, ["--players", players])
        assert (result.exit_code, "positive" in result.output) == (2, True)
    result = CliRunner().invoke(size, ["--players", "900M", "--matches", "100"])
    assert "maximum is 64" in result.output


def test_yesterdays_ranks_are_one_more_copy_of_each_week_and_season() -> None:
    load = Workload(1_000, boards=5, modes=3, details=True)  # two weeks and a season
    added = size_of(replace(load, keep_yesterday=True), COSTS).redis_bytes
    added -= size_of(load, COSTS).redis_bytes
    assert added == pytest.approx(3 * (2_000 + 4_000 + 2_000) * COSTS.rank_bytes, abs=1)
