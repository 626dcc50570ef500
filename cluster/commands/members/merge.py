"""`tallyring merge` moves one member's scores to another."""

from __future__ import annotations

from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.terminal import (
    confirm,
    dry_run_option,
    safe,
    should_confirm,
    yes_option,
)


@click.command(epilog="Example: tallyring merge guest-17 --into ann --dry-run")
@click.argument("member")
@click.option("--into", required=True, help="The member that remains.")
@click.option("--board", "boards", multiple=True, help="Only this board; repeatable. Default: all.")
@dry_run_option
@yes_option
@api_options
def merge(api: Api, member: str, into: str, boards: tuple[str, ...], dry_run: bool) -> None:
    """Permanently move MEMBER's scores in open windows to another member.

    Repeating it is safe, and moves only what has arrived since. In a terminal, the command shows
    the changes and asks first.
    """
    path, body = f"/v1/members/{segment(member)}/merge", {"into": into, "boards": boards or None}
    if should_confirm():
        planned = api.send("POST", path, body, {"dry_run": "true"})
        if planned["changed"]:
            confirm(f"{_summary(planned)}\nA merge cannot be undone.")
    answer = api.send("POST", path, body, {"dry_run": "true" if dry_run else None})
    api.show(answer, lambda: _summary(answer) + ("\nNothing was changed." if dry_run else ""))


def _summary(answer: dict[str, Any]) -> str:
    member, into = safe(answer["member"]), safe(answer["into"])
    title = f"{member} into {into}:"
    lines = [title if answer["changed"] else f"{title} nothing to move"]
    for row in answer["moved"]:
        scores = (row[field] for field in ("amount", "previous", "score"))
        amount, old, new = ("no score" if each is None else to_text(each) for each in scores)
        window = row["window"] + "".join(f", part of {name}" for name in row["sliding"])
        lines.append(f"  {row['board']} {window}: {old} -> {new} ({member} had {amount})")
    lines += ["  profile: copied"] if answer["profile_copied"] else []
    lines += [_tier_line(row, member) for row in answer["tiers"]]
    for row in answer["skipped"]:
        moved = "".join(f"; moved in {name}" for name in row["sliding"])
        lines.append(f"  {row['board']} {row['window']}: not moved; {row['detail']}{moved}")
    lines += [f"  {row['board']}: {row['detail']}" for row in answer["unsearched"]]
    return "\n".join(lines)


def _tier_line(row: dict[str, Any], member: str) -> str:
    source = f"from {member}" if row["copied"] else "unchanged"
    line = f"  {row['board']} {row['grouping']}: tier {safe(row['tier'])}, {source}"
    if row["pending"]:
        return f"{line}; a closed window has no result yet, so repeat the merge later"
    return line
