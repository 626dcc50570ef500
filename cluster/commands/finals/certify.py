"""`tallyring certify` starts a revision, or a version without unreachable agents."""

from __future__ import annotations

from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.terminal import Table, safe, say, show_table
from cluster.commands.finals.certify_all import certify_all


@click.command(epilog="Example: tallyring certify trophies day:2026-11-30 --without us --dry-run")
@click.argument("board", required=False)
@click.argument("window", required=False)
@click.option(
    "--all",
    "every",
    is_flag=True,
    help="With --without: certify every pending window, of BOARD or of all boards.",
)
@click.option("--without", multiple=True, help="Region or agent to exclude; can be repeated.")
@click.option("--reason", default="", help="Reason to record (up to 500 characters).")
@click.option(
    "--revise", is_flag=True, help="Certify a new version with late changes and disqualifications."
)
@click.option(
    "--current-rules",
    is_flag=True,
    help="Revise with the board's present ties, bands and groupings.",
)
@click.option(
    "--expect",
    metavar="OUTCOME",
    help="With --revise: the value that a dry run printed. The revision is rejected if its"
    " outcome would differ from that preview.",
)
@click.option("--dry-run", is_flag=True, help="Preview the change without applying it.")
@api_options
def certify(  # noqa: PLR0913 -- one per option
    api: Api,
    *,
    board: str | None,
    window: str | None,
    every: bool,
    without: tuple[str, ...],
    reason: str,
    revise: bool,
    current_rules: bool,
    expect: str | None,
    dry_run: bool,
) -> None:
    """Revise a closed WINDOW of BOARD, or certify it without unreachable agents.

    Windows are certified automatically when all agents agree. This command starts another version.
    With --dry-run, it lists whose certified result would change, and exits with 1 if the request
    would be rejected. With --all, it reports each window and exits with 1 if any of them failed.
    """
    if current_rules and not revise:
        raise click.UsageError("--current-rules requires --revise")
    if expect is not None and not revise:
        raise click.UsageError("--expect requires --revise")
    if every:
        if window is not None or revise:
            raise click.UsageError("--all cannot be combined with WINDOW or --revise")
        if not without:
            raise click.UsageError("--all requires --without")
        certify_all(api, board, without, reason, dry_run=dry_run)
        return
    if board is None or window is None:
        raise click.UsageError("specify BOARD and WINDOW, or --all")
    path = f"/v1/boards/{segment(board)}/windows/{segment(window)}/certify"
    body = {
        "without": [*without],
        "reason": reason,
        "revise": revise,
        "current_rules": current_rules,
    }
    body |= {} if expect is None else {"expect": expect}
    query = {"dry_run": "true"} if dry_run else {}
    answer = api.send("POST", path, body, query)
    while (changes := answer.get("changes")) and not changes["ready"]:
        click.echo("comparing the standings ...", err=True)
        answer = api.send("POST", path, body, {**query, "comparison": changes["id"]})
    if api.as_json:
        api.show(answer, str)
    else:
        if changes:
            _show_changes(changes)
        refused = answer.get("refuses") is not None
        for sentence in answer["says"][:1] if refused else answer["says"]:  # how far it is
            say(safe(sentence))
        show_table(_agents(answer))
        say(_end(answer))
    if answer.get("refuses") is not None:
        raise SystemExit(1)


def _show_changes(changes: dict[str, Any]) -> None:
    counts = {name: changes[name] for name in ("enters", "leaves", "changes")}
    if any(counts.values()):
        title = "members: {enters} would enter, {leaves} leave and {changes} change".format(
            **counts
        )
        if sum(counts.values()) > changes["shown_max"]:
            title += f"; the best {changes['shown_max']} are listed"
        table = Table("member", "change", "certified", "revised", title=title)
        for row in changes["members"]:
            after = f"banned until {row['banned_until']}" if "banned_until" in row else ""
            after = after or _result(row["after"])
            table.add_row(safe(row["member"]), row["change"], _result(row["before"]), after)
        if changes["erased"]:
            table.add_row(f"({changes['erased']} erased)", "leaves", "", "")
        show_table(table)
    else:
        say("no member would enter, leave or change")
    if changes["kept_out"]:
        say(
            f"kept out because their ban only expired: {', '.join(map(safe, changes['kept_out']))};"
            " 'tallyring disqualify --undo' admits one"
        )


def _result(result: dict[str, Any] | None) -> str:
    """A result, such as 'rank 2, score 90 (silver); country:DE: rank 1 (champion)'."""
    if result is None:
        return ""
    parts = [f"rank {result['rank']}, score {to_text(result['score'])}{_reward(result)}"]
    parts += [
        f"{safe(place['group'])}: rank {place['rank']}{_reward(place)}"
        for place in result["groups"].values()
    ]
    return "; ".join(parts)


def _reward(place: dict[str, Any]) -> str:
    text = ", ".join(filter(None, (place.get("band"), place.get("move"))))
    return text and f" ({safe(text)})"


def _agents(answer: dict[str, Any]) -> Table:
    made = Table("agent", "region", "state", "agrees", "contact", "data as of", "approval")
    for agent in answer["agents"]:
        agrees = "" if agent["agrees"] is None else ("yes" if agent["agrees"] else "no")
        contact = "this agent" if agent["contact"] is None else str(agent["contact"])
        if agent["last_exchange"] is not None and agent["contact"] != "ok":
            contact += f", {agent['last_exchange']}"
        role = "pending" if agent["waited_for"] else ""
        if agent["without"]:
            role = "excluded"
        made.add_row(
            safe(agent["agent"]),
            safe(agent["region"]),
            agent["state"],
            agrees,
            contact,
            agent["as_of"] or "unknown",
            role,
        )
    return made


def _end(answer: dict[str, Any]) -> str:
    if answer.get("refuses") is not None:
        return f"The request would be rejected: {safe(answer['refuses'])}. Nothing was changed."
    if outcome := (answer.get("changes") or {}).get("outcome"):
        return f"Nothing was changed. To revise exactly as shown, pass --expect {outcome}"
    if answer["dry_run"]:
        return "Nothing was changed."
    where = f"{answer['board']} {answer['window']}"
    return (
        f"version {answer['version']} has started:"
        f" 'tallyring final {where}' shows it once it is certified"
    )
