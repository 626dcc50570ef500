"""Sizes follow from the measured figures, and the page has what the command says."""

from __future__ import annotations

import json
import math
import re
from dataclasses import fields, replace
from random import Random

import pytest
from click.testing import CliRunner

from agent.backups.kept_times import REPLAY_BYTES_MAX
from agent.config import AgentSection
from agent.limits import write_gap_max_s
from bench import mix
from bench.unit_costs import FIGURES
from cluster.commands.operations.size import gigabytes, size
from cluster.sizing import estimate as sizing
from cluster.sizing.estimate import Workload, size_of, size_with_estimates
from cluster.sizing.process_plan import GAME_RESULTS, calls_per_s
from cluster.sizing.unit_costs import GAME_READS, UnitCosts, measured_costs
from tests.unit.documents import page

COSTS = replace(
    UnitCosts(*(1 for _ in fields(UnitCosts))),
    game_per_s=2_000,
    reading_percent=43.75,
    result_us=300,
    merge_us=150,
    read_us=100,
    writing_percent=95,
    reader_read_us=100,
    shard_result_us=200,
    receiver_result_us=100,
    written_bytes=5_000,
    rank_bytes=120,
    backup_percent=20,
)
PLAYERS = {"100,000": 10**5, "1 million": 10**6, "5 million": 5 * 10**6, "25 million": 25 * 10**6}
LOADS = {text: Workload(players, details=players > 10**5) for text, players in PLAYERS.items()}
LOADS["25 million, `--estimates`"] = Workload(25 * 10**6, estimates=True, details=True)


@pytest.mark.parametrize("text", LOADS)
def test_the_page_has_the_table(text: str) -> None:
    found = size_of(LOADS[text], measured_costs())
    assert LOADS[text].details == bool(found.reader_processes), "as `ring init` sets them"
    numbers = found.shards, found.receiver_processes, found.reader_processes, found.redis_servers
    numbers += f"{found.cores:.1f}", found.machines
    row = (text, f"{found.results_a_s:,.0f}", *numbers, gigabytes(found.redis_bytes))
    row += (gigabytes(found.redis_copies_bytes),)
    assert f"| {' | '.join(map(str, row))} | {gigabytes(found.disk_bytes)} |" in page(
        "docs/operations/sizing.md"
    )


def test_the_readme_has_the_plan_for_the_design_load():
    plan = size_of(LOADS["25 million, `--estimates`"], measured_costs())
    assert f" {plan.cores:.0f} cores and {plan.redis_bytes / 1e9:.0f} GB " in page("README.md")


def test_the_published_costs_and_limits_are_those_of_the_plan():
    costs = measured_costs()
    assert (
        f"full at {costs.full_agent_cores:.0%} of a core,"
        f" a reader at {costs.full_reader_cores:.0%},"
        f" and a shard or receiver at {costs.full_writer_cores:.0%}"
    ) in page("docs/operations/sizing.md")
    text = page("docs/reference/unit-costs.md")
    for reader_us, redis_us in (
        (costs.reader_estimate_us, costs.redis_estimate_us),
        (costs.reader_cluster_us, costs.redis_cluster_us),
    ):
        assert f"| {reader_us:,.0f} µs | {redis_us:,.0f} µs |" in text
    sharded = "shard_result", "shard_call", "flush", "receiver_result", "receiver_call"
    for name in ("result", "merge", "read", *sharded):
        assert f"| {getattr(costs, f'{name}_us'):,.0f} µs |" in text
    for name in ("rank", "details", "score", "key", "group_rank", "piece"):
        assert f"| {getattr(costs, f'{name}_bytes'):.0f} bytes" in text


def test_cpu_covers_writes_and_reads():
    load = Workload(8_640_000, matches=1, regions=1, reads=0)  # 1,000 results/s at the peak
    writes = size_of(load, COSTS)
    assert writes.results_a_s == 1_000
    assert writes.busy["the processes of the shards"] == pytest.approx(0.3)
    assert (writes.shards, writes.machines, writes.written_bytes_per_s) == (1, 1, 5_000_000)
    with_reads = size_of(replace(load, reads=2), COSTS)
    assert with_reads.busy["the processes of the shards"] == pytest.approx(0.5)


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
    machines = large.machines - large.reader_machines
    assert machines > 1
    share = (large.disk_bytes - large.finals_bytes) * -(-large.shards // machines) / large.shards
    assert large.other_disk_bytes == pytest.approx(share)
    assert large.shard_0_disk_bytes == pytest.approx(share + large.finals_bytes)
    output = CliRunner().invoke(size, ["--players", "25M"]).output
    assert "machines that run shard 0" in output
    assert gigabytes(large.shard_0_disk_bytes) in output


def test_shards_share_the_sort_and_the_rebuild_but_not_the_list():
    costs = replace(
        measured_costs(), final_sort_us=32, final_write_us=10, rebuild_us=16, rebuild_redis_us=1e-3
    )
    one, many = (size_of(Workload(n, estimates=True), costs) for n in (500_000, 25_000_000))
    assert (one.shards, one.day_certification_s, one.season_certification_s) == (1, 21, 84)
    assert (many.shards, many.day_certification_s) == (64, 263)  # 25 * (32 / 64 + 10)
    assert (one.rebuild_s, many.rebuild_s) == (25 * 8, 157)  # 25 retained scores per player
    assert (one.open_rebuild_s, many.open_rebuild_s) == (7 * 8, 44)  # 7 are in open windows
    slow_redis = size_of(Workload(25_000_000, estimates=True), replace(costs, rebuild_redis_us=16))
    assert slow_redis.rebuild_s == math.ceil(25 * 25 * 16 / slow_redis.redis_primaries)
    printed = CliRunner().invoke(size, ["--players", "25M"]).output
    assert re.search(r"certification of a day +\d+ min", printed)
    assert re.search(r"rebuild of an empty Redis +\d+ min", printed)
    assert re.search(r"until today's ranks are back +\d+", printed)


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


def test_continuous_backups_start_a_chain_daily_and_at_the_replay_limit():
    load, piece_bytes = Workload(1_000_000, history_days=0), 10_000_000 * 60
    for extra_chains in (0, 2):
        journal_bytes = (extra_chains + 0.5) * REPLAY_BYTES_MAX / 10_000_000
        size = size_of(load, replace(COSTS, journal_bytes=journal_bytes, piece_bytes=60))
        one = size.disk_bytes / 5
        chains = extra_chains * one + piece_bytes
        assert (size.shards, size.continuous_requests_per_day) == (1, 8_640)
        assert size.continuous_bytes_per_day == pytest.approx(one + chains)
        assert size.continuous_bytes == pytest.approx(15 * one + 3 * chains)


def test_listings_of_the_backup_store_are_close_to_those_counted_in_a_day():
    size = size_of(Workload(100_000), COSTS)
    assert size.shards == 1
    assert size.backup_listings_per_day == pytest.approx(1_364, rel=0.03)
    assert size.continuous_listings_per_day == pytest.approx(3_117, rel=0.03)
    redundant = size_of(Workload(100_000, redundant=True), COSTS)
    assert redundant.continuous_listings_per_day == 2 * size.continuous_listings_per_day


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
    found = size_of(load, replace(COSTS, reading_percent=175))
    assert (found.direct_reads, found.reader_processes, found.reader_machines) == (False, 96, 12)
    assert found.busy["the processes of the shards"] == pytest.approx(0.3)


def at_rate(results_per_s, reads_per_s=0, **options):
    return Workload(8_640, matches=results_per_s, regions=1, reads=reads_per_s, **options)


@pytest.mark.parametrize(
    ("rate", "shards", "receivers"), [(1_800, 1, 0), (2_800, 2, 0), (2_900, 2, 1), (11_000, 4, 2)]
)
def test_the_fewest_shards_get_receivers_once_the_base_port_is_full(rate, shards, receivers):
    found = size_of(at_rate(rate), COSTS)  # each process may use 0.57 cores
    assert (found.shards, found.receiver_processes) == (shards, receivers)
    assert found.cores == pytest.approx(rate * 304e-6, rel=0.01)


def test_idle_shards_and_calls_between_processes_cost_cpu():
    costs = replace(COSTS, idle_us=10_001, shard_call_us=301, receiver_call_us=201)
    free, priced = (size_of(at_rate(9_000), each) for each in (COSTS, costs))
    calls = calls_per_s(9_000, 4, 2)
    assert priced.cores - free.cores == pytest.approx(4 * 0.01 + calls * 500e-6)


@pytest.mark.parametrize(("rate", "shards"), [(20, 4), (800, 16), (2_400, 4)])
def test_calls_match_simulated_arrivals(rate, shards):
    random, now_s, sent_s, calls = Random(0), 0, 0, set()
    for _ in range(10_000):
        if (now_s := now_s + random.expovariate(rate / 4)) > sent_s:
            sent_s = now_s + write_gap_max_s(shards)
        calls |= {(sent_s, random.randrange(shards)) for _ in range(4)}
    assert calls_per_s(rate, shards) == pytest.approx(len(calls) / now_s, rel=0.06)


def test_exact_ranks_cost_more_per_shard_and_primary_but_estimates_do_not():
    costs = replace(COSTS, reader_shard_us=20, reader_estimate_us=100, redis_estimate_us=40)
    costs = replace(costs, redis_read_us=40, redis_shard_us=20, redis_primary_us=60)
    costs = replace(costs, reader_cluster_us=100, redis_cluster_us=40)
    exact, estimated = (size_of(at_rate(9_000, 10_000, estimates=on), costs) for on in (0, 1))
    assert (exact.shards, exact.reader_processes, estimated.reader_processes) == (4, 7, 4)
    assert (exact.redis_primaries, exact.redis_read_replicas, estimated.redis_servers) == (1, 2, 1)
    clustered = size_of(at_rate(9_000, 10_000), replace(costs, rank_bytes=300_000))  # 75 GB
    assert (clustered.redis_primaries, clustered.redis_read_replicas) == (2, 4)
    assert clustered.cores > exact.cores + 0.6


def test_estimates_on_a_cluster_have_their_own_costs():
    load = at_rate(9_000, 1_000, estimates=True)
    dearer = replace(COSTS, reader_cluster_us=201, redis_cluster_us=101)
    assert size_of(load, dearer) == size_of(load, COSTS)
    plain, priced = (size_of(load, replace(each, rank_bytes=300_000)) for each in (COSTS, dearer))
    assert priced.redis_primaries == 2
    assert priced.cores - plain.cores == pytest.approx(1_000 * 300e-6)


def test_a_shard_pays_for_the_results_of_all_regions():
    one, three = (size_of(replace(at_rate(9_000), regions=count), COSTS) for count in (1, 3))
    assert one.shards == three.shards
    assert three.shard_load == pytest.approx(one.shard_load, rel=0.01)


def test_estimates_are_recommended_only_where_they_save_servers():
    costs = replace(COSTS, redis_read_us=40, redis_shard_us=20, redis_estimate_us=40)
    large = at_rate(9_000, 10_000)
    assert size_with_estimates(large, costs) == size_of(replace(large, estimates=True), costs)
    for load in (replace(large, estimates=True), at_rate(9_000, 100), at_rate(100, 100_000)):
        assert size_with_estimates(load, costs) is None
    assert (
        size_with_estimates(
            large, replace(costs, reader_estimate_us=10_000, reader_cluster_us=10_000)
        )
        is None
    )


def test_the_command_recommends_estimates_for_the_design_load():
    def printed(options):
        return CliRunner().invoke(size, options).output

    assert "--estimates" in printed("--players 25M")
    assert "api.ranks" not in printed("--players 1M")
    exact, estimated = (
        json.loads(printed(f"--players 25M --json {f}")) for f in ("", "--estimates")
    )
    assert exact["with_estimates"].items() <= estimated.items()
    assert estimated["with_estimates"] is None


@pytest.mark.parametrize(("reads", "redundant", "copies"), [(0, 0, 1), (0, 1, 2), (10_000, 1, 4)])
def test_every_redis_replica_needs_the_memory_of_its_primary(reads, redundant, copies):
    costs = replace(COSTS, redis_read_us=100, redis_primary_us=1_000)
    planned = size_of(at_rate(9_000, reads, redundant=redundant), costs)
    assert planned.redis_copies_bytes == copies * planned.redis_bytes


def test_the_command_prints_the_memory_of_all_copies():
    planned = size_of(Workload(25_000_000), measured_costs())
    output = CliRunner().invoke(size, "--players 25M").output
    (row,) = (line for line in output.splitlines() if "of all copies" in line)
    assert gigabytes(planned.redis_copies_bytes) in row


def test_the_design_load_needs_no_direct_reads():
    output = CliRunner().invoke(size, ["--players=25M"]).output
    assert "reader processes" in output
    assert "details=false" in output
    assert "direct reads" not in output


def test_a_plan_that_enables_details_states_their_memory():
    output = CliRunner().invoke(size, ["--players=1M"]).output
    assert "redis.details = true" in output
    assert gigabytes(size_of(Workload(10**6, details=True), measured_costs()).redis_bytes) in output


def test_details_add_only_redis_memory():
    costs = replace(COSTS, details_bytes=COSTS.rank_bytes)
    plain, detailed = (size_of(Workload(1_000, details=on), costs) for on in (False, True))
    assert detailed == replace(
        plain, redis_bytes=2 * plain.redis_bytes, redis_copies_bytes=2 * plain.redis_copies_bytes
    )
    assert "details=false" not in CliRunner().invoke(size, "--players=25M --details").output


def test_readers_and_redundancy_can_be_requested():
    def planned(*flags):
        found = json.loads(CliRunner().invoke(size, ["--players=100k", "--json", *flags]).output)
        return found["machines"], found["redis_servers"], found["reader_machines"]

    assert planned() == (1, 1, 0)
    assert planned("--readers") == (1, 1, 0), "the reader fits next to the agent"
    assert planned("--redundant") == (2, 2, 0)
    assert planned("--readers", "--redundant") == (2, 2, 0)
    plain, redundant = planned("--reads=10000"), planned("--reads=10000", "--redundant")
    assert redundant[2] == plain[2] + 1 > 1


def test_the_key_limit_adds_shards():
    load = Workload(8_640_000, matches=1, reads=0)
    assert size_of(load, COSTS).outage_at_peak_s == (50_000_000 - 4_500_000) // 1_000
    assert size_of(replace(load, key_hours=168), COSTS).shards == 4  # 61 million live keys


def test_an_outage_needs_disk_for_keys_and_windows():
    costs = replace(COSTS, key_bytes=300, score_bytes=100)
    needed = size_of(Workload(7_000, matches=10, boards=2), costs).outage_disk_bytes_per_day
    assert needed == 70_000 * 300 + (7_000 + 2_000) * 100


def test_game_servers_are_charged_for_the_calls_of_their_own_region():
    costs = replace(COSTS, game_server_us=1_800)
    game = Workload(3 * 8_640 * 1_000, matches=1, regions=3, reads=GAME_READS)
    assert size_of(game, costs).game_server_cores == pytest.approx(1.8)
    assert size_of(replace(game, reads=0), costs).game_server_cores == pytest.approx(0.4)
    assert size_of(game, costs).cores == size_of(game, COSTS).cores
    assert "game servers" in CliRunner().invoke(size, "--players 1M").output


def test_the_default_key_limit_is_the_agents():
    assert Workload(1).facts_max == AgentSection(region="eu").facts_max


@pytest.mark.parametrize("regions", [1, 3, 8])
@pytest.mark.parametrize("reads", [0, 17, 50])
@pytest.mark.parametrize("readers", [False, True])
@pytest.mark.slow
def test_no_shard_is_planned_above_60_percent_of_the_measured_game(regions, reads, readers):
    costs = measured_costs()
    game_cores = costs.game_per_s * (costs.result_us + 1.75 * costs.read_us) / 1e6
    for players in range(100_000, 10_000_000, 100_000):
        found = size_of(Workload(players, regions=regions, reads=reads, readers=readers), costs)
        assert max(found.shard_load, *found.busy.values()) <= 0.6
        assert found.busy["the processes of the shards"] <= 0.6 * costs.writing_percent / 100
        if reads and not found.reader_processes:
            assert found.results_a_s <= 0.6 * costs.game_per_s
            assert found.busy["the processes of the shards"] <= 0.6 * game_cores


def test_the_games_own_mix_is_planned_at_60_percent_of_its_rate():
    def planned(results_per_s, *, readers=False):
        load = Workload(8_640 * results_per_s, matches=1, regions=1, reads=1.75, readers=readers)
        return size_of(load, COSTS)

    assert (planned(1_199).reader_processes, planned(1_201).reader_processes) == (0, 1)
    for rate, processes in ((1_499, 1), (1_501, 2)):
        with_reader = planned(rate, readers=True)
        assert (with_reader.shards, with_reader.reader_processes) == (1, processes)
    half = planned(1_000)
    assert half.full_first == ("the processes of the shards", pytest.approx(2))
    assert (half.wait_ms(1.99), half.wait_ms(2.01)) == (100, None)


@pytest.mark.parametrize(
    "load", ["60M", "25M --groupings 4", "900M --matches 100", "1 --facts-max 1"]
)
@pytest.mark.parametrize("form", ["", "--json", "--helm", "--estimates"])
@pytest.mark.slow
def test_any_load_gets_a_plan(load, form):
    result = CliRunner().invoke(size, f"--players {load} {form}")
    assert (result.exit_code, "shards" in result.output) == (0, True)


def test_a_load_beyond_64_shards_is_divided_among_rings():
    load = at_rate(150_000)
    one, three = size_of(load, COSTS), size_of(replace(load, players=3 * load.players), COSTS)
    assert (one.rings, three.rings, one.shards, three.shards) == (1, 3, 64, 64)
    assert (three.results_a_s, three.machines) == (450_000, 3 * one.machines)
    for form in ("", "--helm"):
        assert " rings" in CliRunner().invoke(size, f"--players 900M {form}").output


def test_the_plan_assumes_the_mix_and_limit_of_the_benchmark():
    assert mix.PER_RESULT[mix.RANK] == mix.PER_RESULT[mix.TOP] == GAME_READS
    assert mix.RESULTS_PER_WRITE == GAME_RESULTS
    assert mix.P99_LIMITS_MS[mix.WRITE] == sizing.GAME_WRITE_MS
    assert set(FIGURES) == {field.name for field in fields(UnitCosts)}


def test_bad_numbers_are_refused_with_their_limit() -> None:
    for players in ("0", "-1", "many", "1e999"):
        result = CliRunner().invoke(size, ["--players", players])
        assert (result.exit_code, "positive" in result.output) == (2, True)
    result = CliRunner().invoke(size, ["--players", "1M", "--matches", "inf"])
    assert (result.exit_code, "--matches" in result.output) == (1, True)


def test_yesterdays_ranks_are_one_more_copy_of_each_week_and_season() -> None:
    load = Workload(1_000, boards=5, modes=3, details=True)  # two weeks and a season
    added = size_of(replace(load, keep_yesterday=True), COSTS).redis_bytes
    added -= size_of(load, COSTS).redis_bytes
    assert added == pytest.approx(3 * (2_000 + 4_000 + 2_000) * COSTS.rank_bytes, abs=1)


def test_keep_finals_plans_for_the_lists_that_remain():
    def planned(*options):
        result = CliRunner().invoke(size, ["--players=1M", "--boards=1", "--json", *options])
        return json.loads(result.output)

    limited = planned("--keep-finals=90d")
    assert limited["finals_bytes"] == planned("--history-days=90")["finals_bytes"]
    assert limited["backup_bytes"] == planned("--history-days=104")["backup_bytes"]
    revisable = planned("--history-days=8")["finals_bytes"]
    assert planned("--keep-finals=1h")["finals_bytes"] == revisable
    assert CliRunner().invoke(size, ["--players=1M", "--keep-finals=90"]).exit_code == 2
