"""The summary of a rewind as text."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

from agent.boards.score_text import to_text
from cluster.commands.board.corrections import revision_advice
from cluster.commands.board.rewind.job import Summary, WindowSummary
from cluster.commands.common.families import row_name
from cluster.commands.common.terminal import plural, safe

LABELS = {
    "removed": "of them only had a score from the interval, which is removed",
    "already_rewound": "already rewound",
    "superseded": "with a later score or correction, which stays",
    "erased": "skipped: erased",
    "behind": "NOT rewound: the agent or --to lacks earlier data",
    "overlapping": "NOT rewound: the result could include what another rewind removed",
}
RESEND = {
    "sum": "send them again with new idempotency keys; the old keys still count as used",
    "best": "send them again without `at`",
    "latest": "send each member's last one again without `at`, unless it has a later score",
}
NEVER_STORED = {
    "sum": "may have had a later `add` of 0, which was not stored; send it again to list them",
    "best": "may have had a later result that the bad score outranked, which was not stored;"
    " send their results since --to again without `at`",
}


def report(summary: Summary, definition: dict[str, Any]) -> str:
    """What was or would be changed, what was not, and what is left to do."""
    if summary.already_finished:
        return (
            f"{summary.board}: the rewind from {summary.start} has already finished, so nothing was"
            " changed. To remove a longer interval, name its end with --to."
        )
    lines = [f"{summary.board}: from {summary.start} to {summary.end}"]
    for window in summary.windows:
        lines += _window_lines(window, dry_run=summary.dry_run)
        if window.may_lack_results:
            members = plural(window.may_lack_results, "member")
            lines.append(f"  {members} {NEVER_STORED[definition['rule']]}")
        if window.held and window.largest:
            lines.append(f"  {revision_advice(summary.board, window.window)}")
    lines += [
        f"{each.window}: NOT rewound ({each.reason}): {each.remedy}" for each in summary.skipped
    ]
    if summary.merged_guests:
        lines.append(
            f"The interval has the merges of {plural(summary.merged_guests, 'guest')}, which the"
            " rewind undoes: afterwards, repeat every merge since its start."
        )
    if definition.get("groups"):
        lines.append("Members keep their current groups and divisions.")
    lines.append(f"Good results from the interval are removed too: {RESEND[definition['rule']]}.")
    if any(window.held and window.largest for window in summary.windows):
        lines.append("A held window accepts no results, so set those scores instead.")
    return "\n".join(lines)


def _window_lines(window: WindowSummary, *, dry_run: bool) -> Iterator[str]:
    counts = window.counts
    changed = plural(counts.get("rewound", 0) + counts.get("removed", 0), "member")
    yield f"{window.window}: {'would rewind' if dry_run else 'rewound'} {changed}"
    yield from (f"  {counts[name]:,} {label}" for name, label in LABELS.items() if counts.get(name))
    if window.largest:
        yield "  largest changes:"
    for change in window.largest:
        scores = (change["previous"], change["score"])
        texts = ("no score" if score is None else to_text(score) for score in scores)
        name = row_name(change["member"], change.get("board"))
        yield f"    {safe(name)}: {' -> '.join(texts)}"
