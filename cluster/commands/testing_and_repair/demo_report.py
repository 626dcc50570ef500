"""The demo's result, as JSON and as a short summary."""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import asdict
from datetime import UTC, datetime, timedelta
from typing import Any

from cluster.commands.common.terminal import plural, safe
from cluster.demo.latency import VISIBLE_S, Latencies
from cluster.demo.run import CONVERGE_S, Result
from cluster.demo.verdict import ESTIMATE_ERROR_MAX

TIMEOUT_HINT = "Repeat on an idle machine; --folder DIR keeps the agents' logs."
_EPOCH = datetime(1970, 1, 1, tzinfo=UTC)


def document(result: Result) -> dict[str, Any]:
    """The result for `--json`. Units are in the names; sizes are in bytes."""
    cut = result.cut
    return {
        "ok": result.good,
        "proven": result.proven,
        "regions": list(result.regions),
        "rows": result.rows,
        "entries": result.entries,
        "replay_s": round(result.replay_s, 3),
        "entries_per_s": round(result.entries / max(result.replay_s, 1e-9)),
        "cut": {
            "region": cut.region,
            "seconds": round(cut.seconds, 3),
            "rows_written": cut.rows_written,
            "lag_ms": cut.lag_ms,
            "refused_connections": cut.refused_connections,
            "refused_bytes": cut.refused_bytes,
            "caught_up_s": cut.caught_up_s,
        },
        "converged_s": result.converged_s,
        "visible_ms": {"replaying": _quantiles(result.loaded), "calm": _quantiles(result.calm)},
        "wire_bytes": result.wire_bytes,
        "wire_bytes_per_entry": round(result.wire_bytes_per_entry, 2),
        "cells": result.cells,
        "resident_bytes": result.resident_bytes,
        "unmeasured": result.unmeasured,
        "keyed": {
            "keys": result.keyed.keys,
            "resent": result.keyed.resent,
            "answered_duplicate": result.keyed.answered,
            "taken_back": result.keyed.taken_back,
            "late": result.keyed.late,
            "remembered": result.keyed.records,
        },
        "board_times": [_time(ms) for ms in result.times] if result.times else None,
        "likes": asdict(result.taps) if result.taps else None,
        "finals": [final._asdict() for final in result.verdict.finals],
        "groups": [group._asdict() for group in result.verdict.groups],
        "uniques": {**asdict(result.verdict.estimates), "allowed": ESTIMATE_ERROR_MAX},
        "check": {
            "equal": result.verdict.equal,
            "seconds": round(result.check_s, 3),
            "parts": {name: asdict(part) for name, part in result.verdict.parts.items()},
            "compared": result.verdict.compared,
            "differences": result.verdict.differences,
            "first": result.verdict.shown,
            "timeouts": result.verdict.timeouts,
        },
    }


def _quantiles(latencies: Latencies) -> dict[str, Any]:
    return {
        "probes": len(latencies.ms),
        "lost": latencies.lost,
        "failed": latencies.failed.total(),
        "failures": dict(latencies.failed),
        "p50": latencies.quantile(0.5),
        "p99": latencies.quantile(0.99),
    }


def summary(result: Result) -> list[str]:
    """Lines that say what happened and what was checked. The last one is the outcome."""
    return [*_events(result), *_measurements(result), *_checks(result), _outcome(result)]


def _events(result: Result) -> Iterator[str]:
    cut = result.cut
    yield (
        f"Replayed {plural(result.rows, 'row')} as {result.entries:,} entries in"
        f" {plural(len(result.regions), 'region')}, in {result.replay_s:.0f} s."
    )
    if cut.region:
        rows = plural(cut.rows_written, "row")
        yield f"Region {cut.region} was partitioned for {cut.seconds:.0f} s, and accepted {rows}."
    if not result.proven:
        yield "No traffic was blocked, so this run did not test partition tolerance."
    if result.keyed.resent:
        yield f"Sent {result.keyed.resent:,} retries, which must not count again."
    if result.converged_s is None:
        yield f"Timed out: the regions had not converged {CONVERGE_S:.0f} s after the last write."
    else:
        yield f"The regions converged {result.converged_s:.1f} s after the last write."


def _measurements(result: Result) -> Iterator[str]:
    for when, probes in (("at full load", result.loaded), ("afterwards", result.calm)):
        if probes.lost:  # quantiles would omit these probes
            slow = f"{probes.lost} of {probes.attempts} probes"
            yield f"Replication {when}: {slow} took over {VISIBLE_S:.0f} s."
        elif probes.ms:
            p50, p99 = probes.quantile(0.5), probes.quantile(0.99)
            yield f"Replication {when}: median {p50:,.0f} ms, p99 {p99:,.0f} ms."
        if probes.failed:
            failed = f"{probes.failed.total()} of {probes.attempts} probes failed"
            causes = "; ".join(cause for cause, _ in probes.failed.most_common())
            yield f"Replication {when}: {failed} ({causes})."
    yield from (f"Not measured: {each}." for each in result.unmeasured)


def _checks(result: Result) -> Iterator[str]:
    verdict = result.verdict
    if verdict.finals:
        months = plural(len(verdict.finals), "month")
        yield f"All regions certified the same standings for {months}."
    if verdict.estimates.counted:
        yield f"Estimates of unique counts were within {verdict.estimates.worst:.1%}."
    differences = plural(verdict.differences, "difference")
    yield f"Compared {verdict.compared:,} values in the API and Redis with a model: {differences}."
    yield from (f"  {safe(line)}" for line in verdict.shown)
    if verdict.timeouts:
        yield f"{plural(len(verdict.timeouts), 'check')} timed out, first {verdict.timeouts[0]}."


def _outcome(result: Result) -> str:
    if result.good:
        return "PASSED"
    if result.converged_s is None:
        return f"FAILED by a timeout; differences may be writes in transit.\n{TIMEOUT_HINT}"
    if result.verdict.timeouts and not result.verdict.differences:
        return f"FAILED by a timeout; no wrong value was found.\n{TIMEOUT_HINT}"
    return "FAILED (--folder DIR keeps the agents' files and logs)"


def day(ms: int | None) -> str:
    """The day of a time in ms since 1970, in UTC."""
    return "" if ms is None else _time(ms)[:10]


def _time(ms: int) -> str:
    return (_EPOCH + timedelta(milliseconds=ms)).isoformat().replace("+00:00", "Z")
