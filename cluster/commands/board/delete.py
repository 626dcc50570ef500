"""`tallyring board delete` deletes the scores and final standings of unused generations."""

from __future__ import annotations

from typing import Any

import click

from cluster.commands.board.losses import loss_lines, warn
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.terminal import (
    confirm,
    dry_run_option,
    plural,
    should_confirm,
    yes_option,
)


@click.command(
    short_help="Delete a retired board, or earlier generations.",
    epilog="Example: tallyring board delete cup.friday --dry-run",
)
@click.argument("name")
@click.option("--generation", type=int, help="Delete only this generation.")
@click.option(
    "--before", type=int, metavar="GENERATION", help="Delete only the generations before this one."
)
@click.option("--force", is_flag=True, help="Also delete windows that are held for review.")
@dry_run_option
@yes_option
@api_options
def delete(api: Api, name: str, force: bool, dry_run: bool, **which: int | None) -> None:
    """Permanently delete the scores and final standings of retired board NAME in every region.

    With --generation or --before, delete what resets left behind; the board can stay in use.
    In a terminal, the command asks first.
    """
    path = f"/v1/boards/{segment(name)}/generations"
    query = {key: str(value) for key, value in which.items() if value is not None}
    query |= {"force": "true"} if force else {}
    planned: dict[str, Any] = {}
    if dry_run or should_confirm():
        planned = api.send("DELETE", path, None, query | {"preview": "true"})
        if dry_run or not planned["changed"]:
            api.show(planned, lambda: f"{_text(planned)}\nNothing was changed.")
            return
        confirm(f"{_text(planned)}\nThis cannot be undone.")
        if "generation" not in query:  # exclude any that has begun since the preview
            query["before"] = str(planned["last_generation"] + 1)
    answer = api.send("DELETE", path, None, query)
    warn(answer, api.as_json, planned)
    api.show(answer, lambda: _text(answer))


def _text(answer: dict[str, Any]) -> str:
    first, last = answer["first_generation"], answer["last_generation"]
    which = f"generation {last}" if first == last else f"generations {first} to {last}"
    scores = f"the scores of {plural(answer['windows'], 'window')}"
    if not answer["changed"]:
        waiting = f"; {scores} stay on disk until every agent has confirmed that"
        return f"{answer['board']}: already deleted {which}{waiting if answer['windows'] else ''}"
    verb = "would delete" if answer["preview"] else "deleted"
    lists = plural(sum(each["lists"] for each in answer["finals"]), "list")
    lines = [f"{answer['board']}: {verb} {which}, with {scores} and {lists} of final standings"]
    lines += loss_lines(answer)
    lines.append("Its bans and unexpired idempotency keys still apply to any board of this name.")
    return "\n".join(lines)
