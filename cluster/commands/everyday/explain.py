"""`tallyring explain` shows everything behind a member's score."""

from __future__ import annotations

from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.ranges import range_options, selected_window
from cluster.commands.common.terminal import Table, plural, safe, say, show_table


@click.command(epilog="Example: tallyring explain trophies ann --window day")
@click.argument("board")
@click.argument("member")
@click.option(
    "--window",
    help="Window ID, or a name for the current window. Default: the board's first window.",
)
@range_options
@api_options
def explain(api: Api, board: str, member: str, window: str | None, **dates: str | None) -> None:
    """Explain MEMBER's score on BOARD: each cell and idempotency key, with region and time.

    Keys, reasons and moderators' names need a token with the admin scope.
    """
    window = selected_window(api, board, window, **dates)
    answer = api.get(f"/v1/explain/{segment(board)}/{segment(member)}", window=window)
    api.show(answer, lambda: _head(answer))
    if api.as_json:
        return
    if answer["parts"]:
        show_table(_parts(answer))
    if answer["keys"]:
        show_table(_keys(answer))
    for line in _lines(answer):
        say(line)


def _head(answer: dict[str, Any]) -> str:
    redis = answer["redis"]
    where = f"{safe(answer['member'])} on {answer['board']}, {answer['window']}"
    if answer["why"]:
        return f"{where}: not ranked: {answer['why']}"
    if redis["problem"]:
        score = "" if answer["score"] is None else f"score {to_text(answer['score'])}, "
        return f"{where}: {score}rank unknown: {redis['problem']}"
    if answer["score"] is None:
        rank = f"rank {redis['rank']} of {redis['total']}"
        return f"{where}: {rank} in Redis, but no entry in the agent's database"
    reached = f", reached {answer['reached_at']}" if answer["reached_at"] else ""
    score = to_text(answer["score"])
    return f"{where}: score {score}, rank {redis['rank']} of {redis['total']}{reached}"


def _parts(answer: dict[str, Any]) -> Table:
    made = Table("region", "agent", "kind", ">amount", "time", "key or actor")
    made.title = "score components"
    for part in answer["parts"]:
        amount = "" if part["amount"] is None else to_text(part["amount"])
        who = part["region"] or "", part["agent"] or part["incarnation"] or ""
        made.add_row(*who, part["kind"], amount, part["at"] or "", safe(part["name"] or ""))
    for kind, total in answer["sums"].items():
        made.add_row("", "", kind, to_text(total), "total", "")
    return made


def _keys(answer: dict[str, Any]) -> Table:
    made = Table("key", "region", "agent", ">amount", "at", "")
    made.title = "keyed entries"
    for key in answer["keys"]:
        note = "duplicate from another region" if key["taken_out"] else ""
        who = key["region"] or "", key["agent"] or ""
        made.add_row(safe(key["key"]) or "(hidden)", *who, to_text(key["amount"]), key["at"], note)
    return made


def _attribution(change: dict[str, Any]) -> str:
    """Who made a change and why, which only a token with the `admin` scope learns."""
    by = f" by {safe(change['by'])}" if change.get("by") else ""
    return f"{by}: {safe(change['reason'])}" if change.get("reason") else by


def _correction(part: dict[str, Any]) -> str:
    at = f" at {part['at']}" if part["at"] else ""
    return f"score {part['kind']}{at}{_attribution(part)}"


def _lines(answer: dict[str, Any]) -> list[str]:
    lines = [f"{plural(count, name[:-1])} omitted" for name, count in answer["more"].items()]
    lines += [_correction(part) for part in answer["parts"] if part.keys() & {"reason", "by"}]
    for ban in answer["bans"]:
        where = ban["board"] or "all boards"
        until = f" until {ban['until']}" if ban["until"] else ""
        lines.append(f"banned on {where}{until}{_attribution(ban)}")
    if out := answer.get("disqualification"):
        if out["by"] == "until":
            out = out | {"by": "", "since": f"{out['since']} after a ban expired"}
        lines.append(f"disqualified at {out['since']}{_attribution(out)}")
    others = [
        f"{window['window']} {to_text(window['score'])}"
        for window in answer["windows"]
        if window["score"] is not None
    ]
    if others:
        lines.append(f"in other windows: {', '.join(others)}")
    tie, redis = answer["tie"], answer["redis"]
    if tie is not None:
        tick = "" if tie["tick"] is None else f", tick {tie['tick']} of {tie['tick_ms']} ms"
        lines.append(f"ties {tie['ties']}, {tie['order']}: Redis score {tie['composite']}{tick}")
    if redis["problem"]:
        lines.append(f"Redis: {redis['problem']}")
    else:
        held = "nothing" if redis["composite"] is None else redis["composite"]
        state = "agrees" if redis["agrees"] else "update pending"
        if not redis["agrees"] and not redis["settling"]:
            state = "DIFFERS; run 'tallyring audit --repair'"
        lines.append(f"Redis has {held} at LSN {redis['lsn']} (database: {answer['lsn']}): {state}")
    if answer["open_at"]:
        lines.append(
            f"agents that still accept entries for this window: {', '.join(answer['open_at'])}"
        )
    return lines
