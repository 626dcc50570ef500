"""Tables and lines of `ring status`: agents, and the lag between regions."""

from __future__ import annotations

from datetime import datetime, timedelta
from typing import Any

from agent.region.diagnosis import GONE, bridges_of, is_new, progress_of
from cluster.commands.common.terminal import Table, lag_text, plural, safe
from cluster.commands.ring.problems import told, under_way, wrong

IMPOSSIBLE_SHOWN_MAX = 20
HISTORY_S = 60  # an error is hidden once contact has worked for so long
COLUMNS = ("agent", "region", "state", ">lag", ">to send", "version", "cursor", ">incs", ">boot")
COLUMNS_MIN = 4


def verdict(answer: dict[str, Any], width: int | None = None) -> str:
    """The state of the ring in one line: in step, in progress, or what is wrong.

    Args:
        width: of the terminal, where there is one. What is cut off stands in full further down.
    """
    agents = plural(sum(1 for each in answer["members"] if each["status"] not in GONE), "agent")
    problems = wrong(answer)
    if problems:
        more = f" ({len(problems) - 1} more below)" if len(problems) > 1 else ""
        line = f"{agents}; {problems[0].what}"
        if width is not None and len(line) + len(more) > width:
            line = line[: max(0, width - len(more) - 1)] + "…"
        return line + more
    waits = under_way(answer)
    return f"{agents}; {'; '.join(waits)}" if waits else f"{agents}, all in sync"


def whole_ring(answer: dict[str, Any], width: int) -> list[str]:
    """The lines that `ring status` prints below its first one."""
    return [*agents(answer, width), *matrix(answer, width), *_lines(answer)]


def agents(answer: dict[str, Any], width: int, columns: int = len(COLUMNS)) -> list[str]:
    """A table of agents with as many columns as fit, else one line for each agent."""
    for shown in range(columns, COLUMNS_MIN - 1, -1):
        made = _agents(answer, shown)
        if made.width <= width:
            return list(made.lines(width))
    lines = []
    for each in answer["members"]:
        state = _state(each, each["contact"] or {}, each["name"] == answer["agent"])
        lines.append(f"{safe(each['name'])}: {state}")
    return lines


def _agents(answer: dict[str, Any], shown: int) -> Table:
    """The table of agents with its first columns."""
    made = Table(*COLUMNS[:shown])
    for member in answer["members"]:
        contact = member["contact"] or {}
        me, gone = member["name"] == answer["agent"], member["status"] in GONE
        behind, cursor = contact.get("rows_behind"), member["cursor"]
        lag_ms = (contact.get("bridge") or member)["lag_ms"]
        cells = (
            safe(member["name"]),
            safe(member["region"]),
            _state(member, contact, me),
            "" if me or gone else lag_text(lag_ms),
            "" if behind is None or gone or contact.get("bridge") else f"{behind:,}",
            safe(member["version"]),
            "" if cursor is None else f"{cursor['log'][:4]}:{cursor['lsn']}",
            str(len(member["incarnations"])),
            str(member["boot"] or ""),
        )
        made.add_row(*cells[:shown])
    return made


def _state(member: dict[str, Any], contact: dict[str, Any], me: bool) -> str:
    """An agent's status in the ring, unless it is active, and the contact with it."""
    status = member["status"]
    if status in GONE:
        return str(status)
    seen = "not reached yet" if not contact or is_new(member) else str(contact["state"])
    if bridge := contact.get("bridge"):
        seen += f", {plural(bridge['shards'], 'shard')}"
    near = "this agent" if me else seen
    return near if status == "active" else f"{status}, {near}"


def upload_lines(answer: dict[str, Any]) -> list[str]:
    """Which regions back up and archive; nothing if no agent reports that."""
    members = [each for each in answer["members"] if each["status"] not in GONE]
    if all(each["uploads"] is None for each in members):
        return []
    return [f"{name.title()}: {_uploading(name, members)}" for name in ("backups", "archive")]


def _uploading(upload: str, members: list[dict[str, Any]]) -> str:
    """The regions, grouped by whether all, some or none of their agents make an upload."""
    groups: dict[str, list[str]] = {"": [], "partial in ": [], "none in ": [], "unknown in ": []}
    for region in sorted({each["region"] for each in members}):
        reports = [each["uploads"] for each in members if each["region"] == region]
        enabled = [upload in (report or ()) for report in reports]
        label = "" if all(enabled) else "partial in " if any(enabled) else "none in "
        groups["unknown in " if None in reports else label].append(safe(region))
    return "; ".join(label + ", ".join(regions) for label, regions in groups.items() if regions)


def matrix(answer: dict[str, Any], width: int) -> list[str]:
    """The lag of each region (a line) behind the writes of each other one (a column)."""
    cells = {(cell["region"], cell["of"]): cell for cell in answer["matrix"]}
    if not cells or bridges_of(answer):  # between shard counts, only the bridge's lag is known
        return []
    regions = sorted({region for pair in cells for region in pair})
    made = Table("behind \\ of", *(f">{safe(region)}" for region in regions))
    for region in regions:
        made.add_row(safe(region), *(_behind(cells.get((region, of))) for of in regions))
    if made.width <= width:
        return list(made.lines(width))
    return [
        f"{safe(region)} behind {safe(of)}: {_behind(cells[region, of])}"
        for region, of in sorted(cells)
    ]


def _behind(cell: dict[str, Any] | None) -> str:
    if cell is None:
        return ""
    rows = "rows unknown" if cell["rows"] is None else plural(cell["rows"], "row")
    age = cell["age_ms"]
    old = f" ({lag_text(age)} ago)" if age is not None and age >= 5_000 else ""
    return f"{lag_text(cell['lag_ms'])}, {rows}{old}"


def _lines(answer: dict[str, Any]) -> list[str]:
    me, ranks = answer["identity"], answer["ranks"]
    why = f" ({safe(ranks['detail'])})" if ranks["state"] == "waiting" else ""
    shards = answer["shards"]
    lines = [
        f"ranks of this region: {ranks['state']}, {_age(ranks)}{why}",
        *([f"shards of this region: {', '.join(map(safe, shards))}"] if len(shards) > 1 else []),
        *upload_lines(answer),
        f"incarnation {me['incarnation']} since {me['since']}, boot {me['boot']}",
        f"log {me['log']}, secret {', '.join(me['secrets'])}",
    ]
    if me["minted"]:
        lines.append(f"a new incarnation was started: {safe(me['minted'])}")
    if me["burnt"]:
        lines.append(f"the next write starts a new incarnation: {safe(me['burnt'])}")
    if not me["complete"]:
        unread = ", ".join(map(safe, me["unread"])) or "no agent"
        lines.append(f"not caught up yet; fetching from: {unread}")
    lines += _finals(answer["finals"])
    if answer["leaving"] is not None:
        lines.append(leaving_line(answer["leaving"]))
    lines += [f"{safe(new['name'])}: joining, {_left(new)} to fetch" for new in answer["joining"]]
    for member in answer["members"]:
        lines += _of_member(member)
    lines += _impossible(answer["impossible"])
    lines += [f"PROBLEM: {safe(alarm)}" for alarm in answer["alarms"]]
    return lines + [f"PROBLEM: {problem.what}" for problem in told(answer)]


def _age(ranks: dict[str, Any]) -> str:
    return "age unknown" if ranks["lag_ms"] is None else f"{lag_text(ranks['lag_ms'])} old"


def _impossible(values: list[dict[str, Any]]) -> list[str]:
    """The values that were set aside, and the agents that sent them."""
    lines = [
        (
            f"quarantined, never counted: {value['value'][0]} as {value['kind']} of"
            f" {safe(value['member'])!r} in {safe(value['board'])!r}, sent by"
            f" {safe(value['sent_by'] or 'an agent')}"
        )
        + (f", written by {safe(value['written_by'])}" if value["written_by"] else "")
        for value in values[:IMPOSSIBLE_SHOWN_MAX]
    ]
    more = len(values) - len(lines)
    return lines + ([f"and {more:,} more; --json shows them"] if more else [])


def _finals(finals: dict[str, Any]) -> list[str]:
    """Lines about finals that are not certified yet, or have late changes."""
    lines = []
    if finals["pending"]:
        waits = ", ".join(f"{safe(name)} ({n:,})" for name, n in finals["waiting"].items())
        lines.append(
            f"{plural(finals['pending'], 'closed window')} not certified here yet; waiting for"
            f" {waits or 'no agent'}"
        )
    if finals["fetching"]:
        lines.append(f"fetching the final standings of {plural(finals['fetching'], 'window')}")
    if finals["late"]:
        lines.append(f"{plural(finals['late'], 'window')} changed after certification")
    if finals["trouble"]:
        lines.append(f"certification is waiting: {safe(finals['trouble'])}")
    return lines


def _left(progress: dict[str, Any]) -> str:
    """The remaining rows, and the rate at which they are read."""
    speed = progress["rows_per_s"]
    rate = f" ({speed:,.0f}/s)" if speed else ""
    return f"{plural(progress['rows_left'], 'row')}{rate} left"


def _of_member(member: dict[str, Any]) -> list[str]:
    name, contact = safe(member["name"]), member["contact"] or {}
    lines = []
    if contact.get("rows_left"):
        lines.append(f"{name}: {_left(contact)} to read{safe(progress_of(contact['fetching']))}")
    if contact.get("serving"):
        lines.append(f"{name}: catching up{progress_of(contact['serving'])}")
    if member["unconfirmed"]:
        who = ", ".join(map(safe, member["unconfirmed"]))
        lines.append(f"{name}: its status is not confirmed by {who}")
    if contact.get("last_error") and not _is_history(contact):
        at, error = contact["last_error_at"], safe(contact["last_error"])
        success = contact["last_exchange"] or "never"
        lines.append(f"{name}: last success {success}; last error at {at}: {error}")
    return lines


def _is_history(contact: dict[str, Any]) -> bool:
    """Whether a contact has worked for so long that its last error no longer matters."""
    well, wrong_at = contact["last_exchange"], contact["last_error_at"]
    if contact["bridge"] and contact["state"] == "ok":  # ordinary exchanges fail by design
        return True
    if contact["state"] != "ok" or well is None or wrong_at is None:
        return False
    passed = datetime.fromisoformat(well) - datetime.fromisoformat(wrong_at)
    return passed > timedelta(seconds=HISTORY_S)


def leaving_line(leaving: dict[str, Any]) -> str:
    """The progress of an agent that leaves, in one line."""
    waits = ", ".join(
        f"{safe(wait['name'])} (" + _rows(wait["rows"]) + ")" for wait in leaving["waits_for"]
    )
    return f"leaving: {leaving['phase']}" + (f", waiting for {waits}" if waits else "")


def _rows(rows: int | None) -> str:
    return "not reached" if rows is None else plural(rows, "row")
