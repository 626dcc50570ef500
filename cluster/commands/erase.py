"""`tallyring erase` erases a member in every region, for privacy law."""

from __future__ import annotations

import time
from typing import Any

import click

from cluster.commands.api import Api, api_options, segment
from cluster.commands.terminal import CommandError, Table, plural, safe

LOOK_S = 0.2


@click.command(epilog="Example: tallyring erase bob --wait 30")
@click.argument("member")
@click.option("--dry-run", is_flag=True, help="Say what would be erased, and change nothing.")
@click.option(
    "--receipt", is_flag=True, help="Only show which agents have confirmed an earlier erasure."
)
@click.option(
    "--wait",
    default=0.0,
    show_default=True,
    type=click.FloatRange(0),
    help="Seconds to wait until every agent has confirmed.",
)
@api_options
def erase(api: Api, member: str, dry_run: bool, receipt: bool, wait: float) -> None:
    """Erase MEMBER in every region, and block its name for good. This can't be undone.

    Its scores, keys, data, bans and name are deleted. With --wait the exit code is 0 only once
    every agent has confirmed it.
    """
    if dry_run and receipt:
        raise CommandError("--dry-run and --receipt do not go together")
    path = f"/v1/members/{segment(member)}"
    if dry_run:
        answer = api.send("DELETE", path, None, {"dry_run": "true"})
        api.show(answer, lambda: _would(answer))
        return
    answer = api.get(path) if receipt else api.send("DELETE", path)
    until_s = time.monotonic() + wait
    while wait and not answer["complete"] and time.monotonic() < until_s:
        time.sleep(LOOK_S)
        answer = api.get(path)
    if wait and not answer["complete"]:
        missing = _missing(answer) or ["a shard that can't be reached"]
        raise CommandError(
            f"{safe(member)}: erased here; {', '.join(map(safe, missing))} has not confirmed it",
            "it continues by itself: 'tallyring erase MEMBER --receipt' shows its progress",
            answer,
        )
    api.show(answer, lambda: _receipt(answer))


def _missing(answer: dict[str, Any]) -> list[str]:
    return [each["agent"] for each in answer["confirmations"] if each["confirmed_at"] is None]


def _would(answer: dict[str, Any]) -> str:
    name = safe(answer["member"])
    if not answer["changed"]:
        return f"{name} was erased at {answer['erased_at']}: there is nothing to change."
    lines = [f"{name} would be erased in every region, and its name blocked for good:"]
    lines += [f"  {board}: {plural(count, 'cell')}" for board, count in answer["cells"].items()]
    if not answer["cells"]:
        lines.append("  this agent has no data of it as a member")
    lines.append("Where it acted on other members, its actions still count, without its name.")
    lines.append("Nothing was changed.")
    return "\n".join(lines)


def _receipt(answer: dict[str, Any]) -> Table:
    missing = len(_missing(answer))
    waits = f"{plural(missing, 'agent')} to confirm" if missing else "a shard can't be reached"
    state = "complete" if answer["complete"] else waits
    title = f"{safe(answer['member'])}: erased at {answer['erased_at']}, {state}"
    if answer.get("changed") and not answer.get("scored", True):
        title += "\nno score existed under this name here: check the spelling"
    made = Table("agent", "region", "confirmed", title=title)
    for each in answer["confirmations"]:
        made.add_row(each["agent"], each["region"] or "", each["confirmed_at"] or "not yet")
    return made
