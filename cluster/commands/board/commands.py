"""`tallyring board` lists, shows, creates, defines, updates, resets and retires boards."""

from __future__ import annotations

import json
from collections.abc import Callable
from datetime import datetime
from functools import partial
from typing import Any

import click

from agent.limits import SCORE_MAX
from cluster.commands.board.band_option import BAND_OPTION, add_bands
from cluster.commands.board.corrections import remove_score, set_score
from cluster.commands.board.delete import delete
from cluster.commands.board.export import export_board
from cluster.commands.board.import_options import import_board
from cluster.commands.board.losses import as_confirmed, loss_lines, may_lose, warn
from cluster.commands.board.rewind_options import rewind
from cluster.commands.board.tier_option import TIER_OPTION, add_tiers
from cluster.commands.common.api import Api, Command, api_options, segment
from cluster.commands.common.families import row_name
from cluster.commands.common.score_cells import number, parse_column, score_cells, score_headers
from cluster.commands.common.terminal import (
    CommandError,
    Table,
    confirm,
    dry_run_option,
    end_of,
    plural,
    safe,
    should_confirm,
    yes_option,
)
from cluster.commands.members.groups import parse_grouping

# As in agent/boards/definition.py, which takes long to import.
RULES = ("sum", "mean", "best", "latest", "distinct", "unique", "trend")
ORDERS = ("high", "low")
TIES = ("first", "last", "shared", "member")
PREVIEW = {"preview": "true"}


@click.group()
def board() -> None:
    """Manage boards and their scores."""


board.add_command(import_board)
board.add_command(export_board)
board.add_command(set_score)
board.add_command(remove_score)
board.add_command(rewind)
board.add_command(delete)


def definition_options(*, required: bool) -> Callable[[Command], Command]:
    """Add the options that make up a board's definition."""

    def decorate(command: Command) -> Command:
        for option in (
            click.option(
                "--public",
                is_flag=True,
                help="Let anyone read the top of the ranking, without a token.",
            ),
            click.option(
                "--review",
                metavar="DURATION|manual",
                help="Hold certified windows for this long, or until approved.",
            ),
            BAND_OPTION,
            TIER_OPTION,
            click.option(
                "--best-of", type=int, help="With --keep-results: count only the best N results."
            ),
            click.option(
                "--column",
                "columns",
                multiple=True,
                help="Ranking criterion, for example 'time,min=0,max=600,order=low,decimals=2';"
                " repeat for up to four, most significant first.",
            ),
            click.option(
                "--group",
                "groups",
                multiple=True,
                help="Grouping, for example 'country', 'clan,lock=true' or"
                " 'league,size=30,min_score=1'; repeat for up to four.",
            ),
            click.option("--decimals", type=int, help="Decimal places of scores, 0 to 6."),
            click.option(
                "--min-entries", type=int, help="For 'mean': minimum entries required for a rank."
            ),
            click.option("--half-life", help="For 'trend': time for an entry's weight to halve."),
            click.option("--key-retention", help="Idempotency key retention, for example 1h."),
            click.option("--keep-results", is_flag=True, help="Store results for review."),
            click.option(
                "--rate", help="Per-member rate limit as COUNT/SECONDS, for example 10/60."
            ),
            click.option("--add-max", type=number, help="For 'sum' and 'mean': maximum per entry."),
            click.option("--add-min", type=number, help="For 'sum' and 'mean': minimum per entry."),
            click.option("--max", "score_max", type=number, help="Maximum score."),
            click.option("--min", "score_min", type=number, help="Minimum score."),
            click.option(
                "--window",
                "windows",
                multiple=True,
                help="Time window, for example 'day,zone=Europe/Berlin,grace=10m,keep=8d',"
                " 'day,certify_after=6h', 'week,week_start=sunday,reset_hour=4',"
                " 'all,keep_yesterday=true', 'day,review=false', 'day,keep_finals=90d' or"
                " 'season:cup,start=2027-03-06T00:00:00Z,every=7d,duration=2d';"
                " can be repeated.",
            ),
            click.option(
                "--members",
                type=click.Choice(("players", "items")),
                help="Erasures, global bans and profiles do not apply to items. Fixed at creation,"
                " and required then for 'distinct', 'unique' and 'trend'.",
            ),
            click.option("--ties", type=click.Choice(TIES), help="Tie-breaking policy."),
            click.option("--grow-only", is_flag=True, help="For 'sum': reject negative amounts."),
            click.option("--order", type=click.Choice(ORDERS), help="Which scores rank first."),
            click.option(
                "--rule", type=click.Choice(RULES), required=required, help="Scoring rule."
            ),
        ):
            command = option(command)
        return command

    return decorate


def _definition(**options: Any) -> dict[str, Any] | None:
    """A complete definition; None if no option was given."""
    fields = _fields(**options)
    if len(fields.get("score", ())) == 1:
        raise CommandError("--min and --max must be used together")
    if fields and "rule" not in fields:
        raise CommandError("--rule: missing", f"choose one of: {', '.join(RULES)}")
    return fields or None


def _fields(
    *,
    rule: str | None,
    grow_only: bool,
    windows: tuple[str, ...],
    columns: tuple[str, ...] = (),
    bands: tuple[str, ...] = (),
    rate: str | None,
    keep_results: bool,
    public: bool = False,
    **others: Any,
) -> dict[str, Any]:
    ranges = {
        field: _given({end: others.pop(f"{field}_{end}", None) for end in ("min", "max")}) or None
        for field in ("score", "add")
    }
    tiers = others.pop("tiers", ())
    definition: dict[str, Any] = {"rule": rule, **others}
    definition["grow_only"] = True if grow_only else None
    definition["public"] = True if public else None
    definition["windows"] = [_window(text) for text in windows] or None
    definition["columns"] = [parse_column(text) for text in columns] or None
    definition["groups"] = [*map(parse_grouping, others.get("groups", ()))] or None
    definition["rate"] = None if rate is None else _rate(rate)
    definition["results"] = "keep" if keep_results else None
    add_tiers(definition, tiers)
    add_bands(definition, bands)
    return _given(definition | ranges)


def _given(fields: dict[str, Any]) -> dict[str, Any]:
    return {name: value for name, value in fields.items() if value is not None}


_TRUTH = {"true": True, "false": False}  # no name, time or zone has such a value


def _window(text: str) -> dict[str, Any]:
    """Parse a window: its name, then settings as NAME=VALUE, which the agent checks."""
    name, *settings = text.split(",")
    window: dict[str, Any] = {"name": name.strip()}
    for setting in settings:
        field, equals, value = setting.partition("=")
        if not equals:
            raise CommandError(
                f"--window: {setting!r} is not NAME=VALUE",
                "for example --window day,zone=Europe/Berlin,keep=8d",
            )
        word = value.strip()
        window[field.strip()] = _TRUTH.get(word, word)
        if field.strip() in ("certify_after", "keep_finals") and word == "never":
            window[field.strip()] = None
        if field.strip() == "reset_hour" and word.isdecimal():
            window["reset_hour"] = int(word)
    return _with_end_time(window)


def _with_end_time(window: dict[str, Any]) -> dict[str, Any]:
    """Convert a season's `end` from a duration since its start to a time."""
    start, end = window.get("start"), window.get("end")
    if isinstance(start, str) and isinstance(end, str):
        window["end"] = end_of(end, lambda: datetime.fromisoformat(start))
    return window


def _rate(text: str) -> dict[str, int]:
    entries, _, seconds = text.partition("/")
    if not entries.isdecimal() or not (seconds or "1").isdecimal():
        raise CommandError(
            f"--rate: {text!r} is not COUNT/SECONDS",
            "for example, 10/60 allows ten entries per minute",
        )
    return {"per_member": int(entries), "per_s": int(seconds or "1")}


@board.command("list", epilog="Example: tallyring board list --prefix level.")
@click.argument("family", required=False)
@click.option("--prefix", help="List only boards whose names start with this text.")
@click.option("--window", help="With FAMILY: window name or ID. Default: its first window.")
@click.option("--after", "cursor", help="With FAMILY: start the page after this board.")
@click.option("--limit", type=click.IntRange(1, 1000), help="With FAMILY: page size.")
@api_options
def list_boards(api: Api, family: str | None, prefix: str | None, **paging: Any) -> None:
    """List active boards and families, or the boards of a FAMILY such as 'track.*' with scores."""
    if family is not None:
        page = api.get(f"/v1/boards/{segment(family)}/boards", prefix=prefix, **paging)
        api.show(page, lambda: _family_boards(page))
        return
    if any(paging.values()):
        raise click.UsageError("--window, --after and --limit require FAMILY")
    boards: list[dict[str, Any]] = []
    while True:
        answer = api.get("/v1/boards", offset=len(boards) or None, prefix=prefix)
        boards += answer["boards"]
        if not answer["boards"] or len(boards) >= answer["total"]:
            break
    empty = ""
    if prefix and not boards:
        empty = f"No boards start with {prefix!r}. To list a family's boards, pass its name."
    api.show({**answer, "boards": boards, "offset": 0}, lambda: empty or _boards(boards))


@board.command(epilog="Example: tallyring board show trophies")
@click.argument("name")
@api_options
def show(api: Api, name: str) -> None:
    """Show board NAME and any overruled definitions."""
    answer = api.get(f"/v1/boards/{segment(name)}")
    warn(answer, api.as_json)
    api.show(answer, lambda: _one(answer))


@board.command(epilog="Example: tallyring board create trophies --rule sum --window day")
@click.argument("name")
@definition_options(required=True)
@dry_run_option
@yes_option
@api_options
def create(api: Api, name: str, dry_run: bool, **options: Any) -> None:
    """Create board NAME if it is missing or retired.

    An existing board is left unchanged, so a deployment can repeat this command. It fails if an
    option that cannot be changed differs, such as the order. In a terminal, it asks before it
    starts a retired board empty.
    """
    path, definition = f"/v1/boards/{segment(name)}", _definition(**options)

    def send(query: dict[str, str]) -> dict[str, Any]:
        if query == PREVIEW:
            return _preview_creation(api, name, definition)
        return api.send("POST", path, definition)

    answer = _change(api, send, dry_run)
    if not answer["changed"]:
        text = f"{name}: already exists, and is unchanged; 'tallyring board update' changes a board"
        api.show(answer, lambda: text)
        return
    api.show(answer, lambda: _changed(answer, dry_run))


def _preview_creation(api: Api, name: str, definition: dict[str, Any] | None) -> dict[str, Any]:
    """Preview a definition, which has the same effect unless the board exists."""
    path = f"/v1/boards/{segment(name)}"
    try:
        planned = api.send("PUT", path, definition, PREVIEW)
    except CommandError as error:
        if error.document.get("code") != "board_conflict":
            raise
        return api.send("POST", path, definition, PREVIEW)  # only some conflicts prevent `create`
    if planned["created"]:
        return planned
    return {"board": name, "changed": False, "created": False, "preview": True}


@board.command(epilog="Example: tallyring board define trophies --rule sum --window day")
@click.argument("name")
@definition_options(required=True)
@dry_run_option
@yes_option
@api_options
def define(api: Api, name: str, dry_run: bool, **options: Any) -> None:
    """Create board NAME, or replace its definition, in every region.

    Omitted options revert to their defaults: order 'high', window 'all', and the rule's tie policy
    and score range. A definition that would lose scores, final standings, tiers or a review is
    rejected; 'board update' removes them deliberately. The command lists what changes. In a
    terminal, it asks before it starts a retired board empty.
    """
    send = partial(api.send, "PUT", f"/v1/boards/{segment(name)}", _definition(**options))
    answer = _change(api, send, dry_run)
    api.show(answer, lambda: _changed(answer, dry_run))


@board.command(epilog="Example: tallyring board update trophies --ties shared")
@click.argument("name")
@definition_options(required=False)
@click.option("--remove-window", multiple=True, help="Remove this window and its ranks.")
@click.option("--remove-group", multiple=True, help="Remove this grouping.")
@click.option("--remove-tiers", multiple=True, help="Turn this league into plain divisions.")
@click.option(
    "--unset",
    multiple=True,
    type=click.Choice(
        ("ties", "score", "add", "rate", "bands", "grow-only", "key-retention", "public", "review")
    ),
    help="Restore this option's default; 'score' is --min and --max, 'add' both --add bounds.",
)
@dry_run_option
@yes_option
@api_options
def update(
    api: Api,
    name: str,
    remove_window: tuple[str, ...],
    remove_group: tuple[str, ...],
    remove_tiers: tuple[str, ...],
    unset: tuple[str, ...],
    dry_run: bool,
    **options: Any,
) -> None:
    """Change the named options of board NAME and keep the others.

    --window and --group add one, or change the named settings of an existing one. Options that
    stored scores depend on, such as the rule, require 'board reset'. To move a season's end, use
    --window season:NAME,end=END with a time, or a duration since the season's start. In a terminal,
    the command asks before anything is lost.
    """
    patch = dict.fromkeys(field.replace("-", "_") for field in unset) | _fields(**options)
    for league in remove_tiers:
        divisions = {"name": league, "tiers": None, "min_score": None, "window": None}
        patch["groups"] = [*(patch.get("groups") or ()), divisions]
    if not patch and not remove_window and not remove_group:
        raise CommandError("nothing to update", "name an option, for example --ties shared")
    path, headers = f"/v1/boards/{segment(name)}", {}
    removed = {"window": remove_window, "group": remove_group}
    if lists := [kind for kind, names in removed.items() if names or f"{kind}s" in patch]:
        known = api.get(path)
        for kind in lists:
            items = {item["name"]: item for item in known["definition"].get(f"{kind}s", ())}
            named = {*removed[kind], *(remove_tiers if kind == "group" else ())}
            for missing in named - items.keys():
                option = kind if missing in removed[kind] else "tiers"
                text = f"--remove-{option}: board {name!r} has no {kind} {missing!r}"
                raise CommandError(text, f"its {kind}s: {', '.join(items) or 'none'}")
            for item in patch.get(f"{kind}s") or ():
                items[item["name"]] = _with_end_time(items.get(item["name"], {}) | item)
            patch[f"{kind}s"] = [each for key, each in items.items() if key not in removed[kind]]
        headers["If-Match"] = '"{generation}.{version}.{written_by}"'.format_map(known)
    answer = _change(api, partial(api.send, "PATCH", path, patch, headers=headers), dry_run)
    api.show(answer, lambda: _changed(answer, dry_run))


def _change(
    api: Api, send: Callable[[dict[str, str]], dict[str, Any]], dry_run: bool
) -> dict[str, Any]:
    """Send or preview a definition. In a terminal, ask first if it has losses."""
    confirmed = None
    if should_confirm():
        planned = send(PREVIEW)
        if may_lose(planned):
            warn(planned, api.as_json)
            confirm(_changed(planned, True))
            confirmed = planned
    answer = send(PREVIEW if dry_run else as_confirmed(confirmed))
    warn(answer, api.as_json, confirmed)
    return answer


@board.command(
    short_help="Reset the board NAME in every region.",
    epilog="Example: tallyring board reset trophies --dry-run",
)
@click.argument("name")
@definition_options(required=False)
@dry_run_option
@yes_option
@api_options
def reset(api: Api, name: str, dry_run: bool, **options: Any) -> None:
    """Reset board NAME in every region, optionally with a new definition.

    Existing scores are no longer shown. Closed windows that are not yet certified get no final
    standings. 'board export --generation' reads the old scores, unless a new definition makes them
    unreadable. The command lists what is lost. In a terminal, it asks first.
    """
    definition = _definition(**options)
    path = f"/v1/boards/{segment(name)}/reset"
    planned: dict[str, Any] = {}
    if dry_run or should_confirm():
        planned = api.send("POST", path, definition, PREVIEW)
        warn(planned, api.as_json)
        text = _planned(f"{name} would be reset, and start empty in every region.", planned)
        if dry_run:
            _show_dry_run(api, name, text, planned)
            return
        confirm(text)
    answer = api.send("POST", path, definition, as_confirmed(planned))
    warn(answer, api.as_json, planned)
    api.show(answer, lambda: _changed(answer, False))


@board.command(
    short_help="Retire the board NAME in every region.",
    epilog="Example: tallyring board retire trophies --dry-run",
)
@click.argument("name")
@dry_run_option
@yes_option
@api_options
def retire(api: Api, name: str, dry_run: bool) -> None:
    """Retire board NAME in every region. It stops accepting entries and serving ranks.

    This cannot be undone: 'board define' starts the board empty, and the scores do not return.
    Until 'board delete', 'board export' reads its final standings, and its scores without their
    groups. Export before you define it again: afterwards that needs --generation, and another
    definition can make the scores unreadable. The command lists what is lost. In a terminal, it
    asks first.
    """
    path = f"/v1/boards/{segment(name)}"
    planned: dict[str, Any] = {}
    if dry_run or should_confirm():
        text = (
            f"{safe(name)} would be retired, and accept no more entries in any region. The scores"
            " do not return: 'board define' would start it empty."
        )
        try:
            planned = api.send("DELETE", path, None, PREVIEW)
        except CommandError as error:
            # A dry run also works with only the read scope, and while shard 0 is down.
            if error.document.get("status") not in (403, 503):
                raise
            text += f"\nThe losses are unknown: {error.message}"
        else:
            warn(planned, api.as_json)
            text = _planned(text, planned)
        if dry_run:
            _show_dry_run(api, name, text, planned)
            return
        confirm(text)
    answer = api.send("DELETE", path, None, as_confirmed(planned))
    warn(answer, api.as_json, planned)
    api.show(answer, lambda: f"{name}: retired")


@board.command(
    short_help="Show scores under an overruled definition.",
    epilog="Example: tallyring board overruled trophies us",
)
@click.argument("name")
@click.argument("agent")
@click.option("--window", help="Window name or ID. Default: the definition's first window.")
@click.option(
    "--generation", type=int, help="Board generation. Default: the latest with overruled scores."
)
@click.option("--after", help="Start the page after this member.")
@click.option(
    "--limit", default=100, show_default=True, type=click.IntRange(1, 1000), help="Page size."
)
@api_options
def overruled(
    api: Api,
    name: str,
    agent: str,
    window: str | None,
    generation: int | None,
    after: str | None,
    limit: int,
) -> None:
    """Show the scores written to board NAME under AGENT's overruled definition.

    If regions define a board differently during a network partition, one definition wins when they
    reconnect, and the others are overruled. Entries that were written under an overruled one count
    only in the windows that both define identically. This command shows the rest.
    """
    path = f"/v1/boards/{segment(name)}/overruled/{segment(agent)}/entries"
    answer = api.get(path, cursor=after, window=window, generation=generation, limit=limit)
    api.show(answer, lambda: _lost(answer))


def _lost(answer: dict[str, Any]) -> Table:
    made = Table("member", *score_headers(answer["entries"]), "reached")
    where = f"{answer['board']}, {answer['window']}, generation {answer['generation']}"
    made.title = f"{where}, under the definition of {answer['agent']}"
    for line in answer["entries"]:
        name = row_name(line["member"], line.get("board"))
        made.add_row(safe(name), *score_cells(line["score"]), line["reached_at"] or "")
    return made


def _planned(summary: str, planned: dict[str, Any]) -> str:
    """Describe a previewed reset or retirement."""
    losses = loss_lines(planned) or ["It has no scores, final standings or tiers to lose."]
    return "\n".join([summary, *_changes(planned), *losses])


def _show_dry_run(api: Api, name: str, text: str, planned: dict[str, Any]) -> None:
    """Print the result of a dry run of a reset or a retirement."""
    path = f"/v1/boards/{segment(name)}"
    answer: dict[str, Any] = {"dry_run": True, "board": name}
    if api.as_json or not planned:  # without a preview, this also checks that the board exists
        answer["generation"] = api.get(path, retired="true" if planned else None)["generation"]
    if api.as_json and not name.endswith("*"):
        answer["members"] = _member_count(api, path)
    answer |= {field: planned[field] for field in ("dropped_tiers", "losses") if field in planned}
    api.show(answer, lambda: f"{text}\nNothing was changed.")


def _member_count(api: Api, path: str) -> int:
    """The size of a board's first window; 0 if it has not begun, has expired or is retired."""
    try:
        return int(api.get(f"{path}/entries", limit=1)["total"])
    except CommandError as error:
        if error.document.get("code") not in ("unknown_window", "unknown_board"):
            raise
        return 0


def _family_boards(page: dict[str, Any]) -> Table:
    more = f"; next page: --after {page['next']}" if page["next"] else ""
    table = Table("board", ">members", title=f"{page['board']}, {page['window']}{more}")
    for each in page["boards"]:
        table.add_row(each["board"], f"{each['total']:,}")
    return table


def _boards(boards: list[dict[str, Any]]) -> Table:
    made = Table("board", "rule", "windows", "ties", "scores", ">generation")
    for one in boards:
        definition = one["definition"]
        rule = definition["rule"]
        rule += ", items" if definition.get("members") == "items" else ""
        rule += ", low" if definition["order"] == "low" else ""
        rule += ", grow-only" if definition["grow_only"] else ""
        rule += ", public" if definition.get("public") else ""
        rule += f", review {definition['review']}" if definition.get("review") else ""
        rule += f", best {definition['best_of']}" if "best_of" in definition else ""
        made.add_row(
            one["board"],
            rule,
            ", ".join(window["name"] for window in definition["windows"]),
            definition["ties"],
            _range(one["score"]),
            str(one["generation"]),
        )
    return made


def _range(score: dict[str, Any]) -> str:
    """A board's score range as text."""
    least, greatest = score["min"], score["max"]
    if isinstance(least, dict):
        return ", ".join(f"{name} {least[name]} to {greatest[name]}" for name in least)
    widest = -least == greatest == SCORE_MAX
    return "+-(2^53 - 1)" if widest else f"{least} to {greatest}"


def _one(answer: dict[str, Any]) -> Table:
    made = Table("", "", title=answer["board"])
    for name, value in answer["definition"].items():
        if name != "windows":
            made.add_row(name, value if isinstance(value, str) else json.dumps(value))
    for name in ("score", "family", "generation", "version", "written_by"):
        if name not in answer:
            continue
        made.add_row(f"effective {name}" if name == "score" else name, json.dumps(answer[name]))
    for defined, now in zip(answer["definition"]["windows"], answer["windows"], strict=True):
        made.add_row(f"window {defined['name']}", _window_text(defined, now))
    for lost in answer["overruled"]:
        from agent.pairs import shell_word

        made.add_row(
            f"overruled: by {lost['agent']}",
            f"generation {lost['generation']}, version {lost['version']},"
            f" {plural(lost['members'], 'member')};"
            f" 'tallyring board overruled {shell_word(answer['board'])} {lost['agent']}' shows"
            f" them; {json.dumps(lost['definition'])}",
        )
    return made


def _window_text(defined: dict[str, Any], now: dict[str, Any]) -> str:
    """A window's definition and its open window, one line each."""
    settings = [
        name if value is True else f"{name} {value}"
        for name, value in defined.items()
        if value and name not in ("name", "certify")
    ]
    if defined.get("certify") is False:
        settings.append("certification disabled")
    if defined.get("review") is False:
        settings.append("exempt from review")
    lines = [", ".join(settings)]
    lines.append(f"open: {now['window']}" if now["window"] else "no open window")
    if now["next_reset"]:
        lines.append(f"next reset: {now['next_reset']}")
    if now["tick_ms"] is not None:
        lines.append(f"tie resolution {now['tick_ms']} ms, {now['b']} bits")
    return "\n".join(lines)


def _changed(answer: dict[str, Any], dry_run: bool) -> str:
    would = "would be " if dry_run else ""
    done = "created" if answer["created"] else "changed"
    what = f"{would}{done}" if answer["changed"] else "unchanged"
    version = f"generation {answer['generation']}, version {answer['version']}"
    summary = f"{answer['board']}: {what} ({version})"
    return "\n".join([summary, *_changes(answer), *loss_lines(answer)])


def _changes(answer: dict[str, Any]) -> tuple[str, ...]:
    """The changes of a definition, one line for each field and window."""
    lines: list[str] = []
    for change in answer.get("changes", ()):
        if change["field"] == "windows":
            lines += _window_changes(change["before"], change["after"])
        else:
            before, after = json.dumps(change["before"]), json.dumps(change["after"])
            lines.append(f"  {change['field']}: {before} -> {after}")
    return tuple(lines)


def _window_changes(before: list[dict[str, Any]], after: list[dict[str, Any]]) -> list[str]:
    """The changes of each window; their order if nothing else changes."""
    was, will = ({window["name"]: window for window in windows} for windows in (before, after))
    lines = [f"  window {name}: removed" for name in was if name not in will]
    for name, window in will.items():
        if name not in was:
            lines.append(f"  window {name}: added")
        lines += [
            f"  window {name}: {field} {json.dumps(was[name].get(field))} -> {json.dumps(value)}"
            for field, value in (dict.fromkeys(was.get(name, ())) | window).items()
            if name in was and was[name].get(field) != value
        ]
    if not lines:
        lines.append(f"  windows: {', '.join(was)} -> {', '.join(will)}")
    return lines
