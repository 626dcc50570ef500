"""`tallyring audit` compares an agent with its peers and with Redis."""

from __future__ import annotations

import time
from typing import Any

import click

from cluster.commands.common.api import Api, api_options
from cluster.commands.common.terminal import (
    CheckError,
    CommandError,
    Table,
    plural,
    progress_bar,
    safe,
    say,
)

DIFFERENCES = 1
BY_INTENTION = ("computed", "elsewhere", "changing")  # reasons: nothing is missing
POLL_S = 0.2
SHOWN_MAX = 1_000


@click.command(epilog="Example: tallyring audit --repair")
@click.option("--repair", is_flag=True, help="Repair the differences.")
@click.option("--board", "boards", multiple=True, help="Report only this board; can be repeated.")
@click.option(
    "--limit",
    default=100,
    show_default=True,
    type=click.IntRange(0, SHOWN_MAX),
    help="Maximum differences to list; all are counted.",
)
@click.option(
    "--background",
    is_flag=True,
    help="Show the results of the background Redis check instead of starting an audit.",
)
@api_options
def audit(api: Api, repair: bool, boards: tuple[str, ...], limit: int, background: bool) -> None:
    """Compare an agent's data with its peers and Redis.

    Exits with 0 if no differences remain, 1 if differences remain, and 2 if the comparison was
    incomplete. Intentionally skipped windows do not affect the exit code.
    """
    if background:
        background_check = api.get("/v1/audit")["background"]
        api.show(background_check, lambda: _background(background_check))
        return
    try:
        answer = _run(api, {"repair": repair, "boards": list(boards), "limit": limit})
    except CommandError as error:
        raise CheckError.of(error) from None
    api.show(answer, lambda: _differences(answer))
    if not api.as_json:
        say(_summary(answer))
    if answer["found"] > answer["mended"]:
        raise SystemExit(DIFFERENCES)
    if answer["state"] != "done" or _not_compared(answer):
        raise SystemExit(CheckError.exit_code)


def _run(api: Api, wish: dict[str, Any]) -> dict[str, Any]:
    """Start an audit and wait for its end."""
    began = api.send("POST", "/v1/audit", wish)["began_at"]
    with progress_bar() as report:
        while True:
            answer = api.get("/v1/audit")
            if answer["began_at"] != began:
                raise CommandError("the audit was interrupted by an agent restart", "run it again")
            report(answer["step"] or "-", round(100 * answer["progress"]), 100)
            if answer["state"] != "running":
                return answer
            time.sleep(POLL_S)


def _not_compared(answer: dict[str, Any], *, by_intention: bool = False) -> list[str]:
    """List what could not be compared, or what was skipped by intention."""
    return [
        f"{part['name']}: {part['skipped']}"
        for part in (*answer["peers"], *answer["boards"])
        if part["skipped"] and (part["reason"] in BY_INTENTION) is by_intention
    ]


def _differences(answer: dict[str, Any]) -> Table | str:
    if not answer["differences"]:
        if answer["found"]:
            return "no differences are listed"
        return "no differences in the data compared" if _not_compared(answer) else "no differences"
    made = Table("kind", "board", "member", "cell", "repaired", "")
    for each in answer["differences"]:
        values = [f"local: {safe(each['here'])}"]
        if each["other"] or each["there"] != "nothing":
            values.append(f"{each['other'] or 'expected'}: {safe(each['there'])}")
        if each["note"]:
            values.append(safe(each["note"]))
        mended = "yes" if each["mended"] else "no"
        place = each["board"] or "", safe(each["member"] or ""), safe(each["slot"] or "")
        made.add_row(each["kind"], *place, mended, "; ".join(values))
    return made


def _background(check: dict[str, Any]) -> str:
    round_at, scan_at = check["round_ended_at"] or "-", check["scan_ended_at"] or "-"
    ended = (
        f"{plural(check['rounds'], 'round')}, last at {round_at}; full scan:"
        f" {plural(check['scans'], 'time')}, last at {scan_at}"
    )
    compared = (
        f"compared {plural(check['members'], 'member')} of {plural(check['windows'], 'window')}:"
        f" {plural(check['differences'], 'difference')}; rewritten:"
        f" {plural(check['repaired'], 'member')}, the keys of {plural(check['keys'], 'window')};"
        f" rebuilt: {plural(check['refilled'], 'window')}"
    )
    return "\n".join([ended, compared, *map(safe, check["recent"])])


def _summary(answer: dict[str, Any]) -> str:
    peers = plural(len(answer["peers"]), "agent")
    members = sum(part["compared"] for part in answer["boards"])
    compared = (
        f"compared {plural(answer['cells'], 'cell')} with {peers},"
        f" {plural(members, 'member')} with Redis: {plural(answer['found'], 'difference')},"
        f" {answer['mended']:,} repaired"
    )
    lines = [compared]
    lines += [f"skipped: {safe(text)}" for text in _not_compared(answer, by_intention=True)]
    lines += [f"could not be compared: {safe(text)}" for text in _not_compared(answer)]
    if answer["error"]:
        lines.append(f"the audit failed: {safe(answer['error'])}")
    return "\n".join(lines)
