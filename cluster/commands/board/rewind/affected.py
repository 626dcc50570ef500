"""Writes every member whose score changed in the interval, also in windows that stay unchanged."""

from __future__ import annotations

import json
from collections.abc import Iterator
from pathlib import Path

from agent.boards.rules.base import ScoringRule
from agent.boards.rules.history import Cells, with_history_of
from agent.boards.score_text import to_text
from agent.entry import Score
from agent.pairs import is_family, label_in, member_of, subboard_name
from cluster.commands.board.rewind.job import RewindJob
from cluster.commands.board.rewind.states import LiveState, by_slot
from cluster.commands.board.rewind.windows import was_open
from cluster.commands.common.api import Api, segment
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import CommandError, Progress
from cluster.tables.text import csv_line, escape

FIELDS = ("window", "state", "member", "score_at_from", "score_at_to")


def write_affected(job: RewindJob, rule: ScoringRule, output: Path, progress: Progress) -> None:
    """Write CSV or JSON Lines, by the file's suffix. A missing score is empty or null."""
    is_csv = output.suffix.lower() == ".csv"
    fields = [*FIELDS[:2], *["board"] * is_family(job.board), *FIELDS[2:]]
    with output.open("w", encoding="utf-8-sig" if is_csv else "utf-8", newline="") as file:
        file.write(csv_line(fields) if is_csv else "")
        for names, scores in _rows(job, rule, progress):
            if is_csv:
                texts = ("" if score is None else to_text(score) for score in scores)
                file.write(csv_line([*map(escape, names), *texts]))
            else:
                record = dict(zip(fields, (*names, *scores), strict=True))
                file.write(json.dumps(record, ensure_ascii=False) + "\n")


def _rows(
    job: RewindJob, rule: ScoringRule, progress: Progress
) -> Iterator[tuple[list[str], list[Score | None]]]:
    def score_of(cells: Cells) -> Score | None:
        standing = rule.standing_of(cells.items())
        return None if standing is None else rule.format.show(standing.score)

    live = LiveState(job.api, job.board)
    end = job.end or live
    for each in live.windows:
        if not was_open(each, job.start.time_ms, end.time_ms):
            continue
        window = each["window"]
        # A backup may have names that were erased since. The agent lists none of them.
        names = (name for name, _ in live.members(window))
        stored = next(names, None) if job.end else None
        for name, earlier, later in job.changes(end, window, f"Listing {window}", progress):
            while stored is not None and stored < name:
                stored = next(names, None)
            at_end = by_slot(later)
            before, after = score_of(with_history_of(by_slot(earlier), at_end)), score_of(at_end)
            if before != after and (end is live or stored == name or not _is_erased(job.api, name)):
                board = [subboard_name(job.board, label_in(name))] if is_family(job.board) else []
                yield [window, each["state"], *board, member_of(name).decode()], [before, after]


def _is_erased(api: Api, name: bytes) -> bool:
    try:
        with_retries(lambda: api.get(f"/v1/members/{segment(member_of(name).decode())}"))
    except CommandError as error:
        if error.document.get("code") != "not_erased":
            raise
        return False
    return True
