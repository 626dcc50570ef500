"""`tallyring certify --all` overrides every pending window, and reports each one."""

from __future__ import annotations

from collections import Counter
from typing import Any

from cluster.commands.common.api import Api, segment
from cluster.commands.common.terminal import CommandError, plural, safe, say


def certify_all(
    api: Api, board: str | None, without: tuple[str, ...], reason: str, *, dry_run: bool
) -> None:
    """Override the pending windows of one board or of all; exit with 1 if any of them failed."""
    if board is not None:
        api.get(f"/v1/boards/{segment(board)}")  # a misspelled name is an error, not "no windows"
    pending = api.get("/v1/finals/pending")["windows"]
    body = {"without": list(without), "reason": reason}
    reports = []
    for window in pending:
        if board in (None, window["board"]):
            reports.append(report := _override(api, window, body, dry_run=dry_run))
            if not api.as_json:
                say(_line(report))
    api.show({"dry_run": dry_run, "windows": reports}, lambda: _summary(reports, dry_run=dry_run))
    if any(report["outcome"] == "failed" for report in reports):
        raise SystemExit(1)


def _override(
    api: Api, window: dict[str, Any], body: dict[str, Any], *, dry_run: bool
) -> dict[str, Any]:
    """The report for one window; its `outcome` is `started`, `would_start` or `failed`."""
    report = {"board": window["board"], "window": window["window"]}
    path = f"/v1/boards/{segment(window['board'])}/windows/{segment(window['window'])}/certify"
    try:
        answer = api.send("POST", path, body, {"dry_run": "true"} if dry_run else {})
    except CommandError as error:
        detail = f"{error.message}; {error.hint}" if error.hint else error.message
        return report | {"outcome": "failed", "detail": detail}
    if answer.get("refuses") is not None:
        return report | {"outcome": "failed", "detail": answer["refuses"]}
    return report | {
        "outcome": "would_start" if dry_run else "started",
        "version": answer["version"],
        "without": answer["without"],
    }


def _line(report: dict[str, Any]) -> str:
    where = safe(f"{report['board']} {report['window']}")
    if report["outcome"] == "failed":
        return f"{where}: failed: {safe(report['detail'])}"
    outcome, without = report["outcome"].replace("_", " "), safe(", ".join(report["without"]))
    return f"{where}: version {report['version']} {outcome} without {without}"


def _summary(reports: list[dict[str, Any]], *, dry_run: bool) -> str:
    if not reports:
        return "No window is waiting for certification."
    outcomes = Counter(report["outcome"].replace("_", " ") for report in reports)
    counts = ", ".join(f"{count} {outcome}" for outcome, count in outcomes.items())
    end = " Nothing was changed." if dry_run else ""
    return f"{plural(len(reports), 'pending window')}: {counts}.{end}"
