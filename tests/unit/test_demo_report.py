"""The demo's summary distinguishes a slow machine from wrong values."""

from collections import Counter

from cluster.commands.testing_and_repair.demo_report import document, summary
from cluster.demo.latency import Latencies
from cluster.demo.run import Result
from cluster.demo.verdict import Verdict


def passed():
    return Result(("eu",), converged_s=0.2, verdict=Verdict(compared=10))


def test_slow_probes_are_not_called_lost():
    result = passed()
    result.loaded = Latencies([5.0] * 9, lost=41)
    *lines, outcome = summary(result)
    assert outcome == "PASSED"
    assert "41 of 50 probes took over 30 s" in "".join(lines)
    assert document(result)["visible_ms"]["replaying"]["lost"] == 41


def test_a_timeout_fails_the_run_without_being_a_difference():
    result = passed()
    result.verdict.timeouts.append("eu miles month:2013-01: not certified")
    assert summary(result)[-1].startswith("FAILED by a timeout; no wrong value")
    report = document(result)
    assert (report["ok"], report["check"]["equal"]) == (False, False)
    assert (report["check"]["differences"], len(report["check"]["timeouts"])) == (0, 1)


def test_a_timeout_does_not_hide_a_difference():
    result = passed()
    result.verdict.timeouts.append("not certified")
    result.verdict.differ("'ann' has 1, expected 2")
    *lines, outcome = summary(result)
    assert "  'ann' has 1, expected 2" in lines
    assert outcome.startswith("FAILED (")


def test_differences_before_convergence_are_attributed_to_the_timeout():
    result = passed()
    result.converged_s = None
    result.verdict.differ("'ann' is missing")
    assert summary(result)[-1].startswith("FAILED by a timeout; differences may")


def test_failed_probes_are_reported_next_to_the_measured_ones():
    result = passed()
    result.loaded = Latencies([5.0] * 7, failed=Counter({"busy, 503": 2, "RedisError": 1}))
    result.calm = Latencies(failed=Counter({"busy, 503": 4}))
    *lines, outcome = summary(result)
    assert outcome == "PASSED"
    assert [line for line in lines if line.startswith("Replication")] == [
        "Replication at full load: median 5 ms, p99 5 ms.",
        "Replication at full load: 3 of 10 probes failed (busy, 503; RedisError).",
        "Replication afterwards: 4 of 4 probes failed (busy, 503).",
    ]
    loaded = document(result)["visible_ms"]["replaying"]
    assert (loaded["failed"], loaded["failures"]) == (3, {"busy, 503": 2, "RedisError": 1})
