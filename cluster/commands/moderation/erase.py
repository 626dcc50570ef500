"""`tallyring erase` erases a member in every region, and `purge` removes its last traces."""

from __future__ import annotations

import time
from typing import Any

import click

from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.merge_status import mention_merge
from cluster.commands.common.terminal import CommandError, Table, plural, safe
from cluster.commands.moderation.remove_likes import mention_likes

LOOK_S = 0.2


@click.command(epilog="Example: tallyring erase bob --wait 30")
@click.argument("member")
@click.option("--dry-run", is_flag=True, help="Preview the erasure without applying it.")
@click.option(
    "--receipt", is_flag=True, help="Show which agents have confirmed an earlier erasure."
)
@click.option(
    "--wait",
    default=0.0,
    show_default=True,
    type=click.FloatRange(0),
    help="Seconds to wait for all agents to confirm.",
)
@api_options
def erase(api: Api, member: str, dry_run: bool, receipt: bool, wait: float) -> None:
    """Permanently erase MEMBER in every region and block its name from reuse.

    Deletes its scores, idempotency keys, data, profile, bans and name. This cannot be undone.
    Items and counters with the same ID stay.
    Its likes keep counting, so run 'tallyring remove-likes' first for a bot.
    With --wait, exits with 0 only after every agent has confirmed.
    """
    if dry_run and receipt:
        raise CommandError("--dry-run and --receipt cannot be used together")
    path = f"/v1/members/{segment(member)}"
    if dry_run:
        answer = api.send("DELETE", path, None, {"dry_run": "true"})
        api.show(answer, lambda: _would(answer))
        mention_merge(api, answer, "erase")
        mention_likes(api, answer)
        return
    answer = api.get(path) if receipt else api.send("DELETE", path)
    mention_merge(api, answer, "erase")
    mention_likes(api, answer)
    merge_status = {"merged": answer["merged"]} if "merged" in answer else {}  # not in receipts
    until_s = time.monotonic() + wait
    while wait and not answer["complete"] and time.monotonic() < until_s:
        time.sleep(LOOK_S)
        answer = api.get(path) | merge_status
    if wait and not answer["complete"]:
        missing = _missing(answer) or ["an unreachable shard"]
        raise CommandError(
            f"{safe(member)}: erased locally; not yet confirmed by {', '.join(map(safe, missing))}",
            "erasure continues in the background; 'tallyring erase MEMBER --receipt' shows its"
            " progress",
            answer,
        )
    api.show(answer, lambda: _receipt(answer))


@click.command(epilog="Example: tallyring purge")
@api_options
def purge(api: Api) -> None:
    """Rewrite the agent's databases now, so that no file keeps an erased name.

    Otherwise a large database can wait for up to a day. This covers all erasures so far, but
    only one agent: repeat it in each region, one at a time.
    """
    answer = api.send("POST", "/v1/purge")
    text = "no erasure needs a rewrite"
    if answer["shards"]:
        text = (
            f"rewriting {plural(answer['shards'], 'database')} in the background;"
            " 'tallyring erase MEMBER --receipt' shows when a name is purged"
        )
    api.show(answer, lambda: f"{safe(answer['agent'])}: {text}")


def _missing(answer: dict[str, Any]) -> list[str]:
    return [each["agent"] for each in answer["confirmations"] if each["confirmed_at"] is None]


def _would(answer: dict[str, Any]) -> str:
    name = safe(answer["member"])
    if not answer["changed"]:
        return f"{name} was erased at {answer['erased_at']}: there is nothing to change."
    lines = [f"{name} would be erased in every region, and its name permanently blocked:"]
    lines += [f"  {board}: {plural(count, 'cell')}" for board, count in answer["cells"].items()]
    if not answer["cells"]:
        lines.append("  this agent has no data for this member")
    if "kept_counter" in answer:
        lines.append(f"The counter {name} would be kept.")
    lines.append("Its rows in final standings would keep their rank and score, without the name.")
    lines.append("Its actions on other members would still count, anonymously.")
    lines.append("Nothing was changed.")
    return "\n".join(lines)


def _receipt(answer: dict[str, Any]) -> Table:
    missing = len(_missing(answer))
    waits = f"{plural(missing, 'agent')} to confirm" if missing else "a shard is unreachable"
    state = "complete" if answer["complete"] else waits
    title = f"{safe(answer['member'])}: erased at {answer['erased_at']}, {state}"
    if answer.get("changed") and not answer.get("scored", True):
        title += "\nno score existed under this name here: check the spelling"
    purged = "the name is in no agent's database"
    if counter := answer.get("kept_counter"):
        title += f"\nthe counter {safe(counter)} is kept"
        purged += ", except as that counter"
    if answer["complete"]:
        title += f"\npurged: {purged if answer['purged'] else 'not yet'}"
        if due_at := answer["purge_due_at"]:
            title += f", due by {due_at} ('tallyring purge' in each region is faster)"
    if (is_stored := answer["backed_up"]) is not None:
        title += "\nbacked up: " + ("a restore repeats this erasure" if is_stored else "not yet")
    made = Table("agent", "region", "confirmed", title=title)
    for each in answer["confirmations"]:
        made.add_row(each["agent"], each["region"] or "", each["confirmed_at"] or "not yet")
    return made
