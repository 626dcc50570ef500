"""`tallyring archive` searches the archive of results, and checks it for gaps."""

from __future__ import annotations

import json
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, Command, api_options, segment
from cluster.commands.common.backup_env import credentials_option
from cluster.commands.common.terminal import (
    CheckError,
    CommandError,
    Table,
    file_errors,
    progress_bar,
    safe,
    say,
)

if TYPE_CHECKING:
    from agent.archive.search import Search

DAY_MS = 86_400_000
NAMES_PER_REQUEST = 500
REASONS = {
    "not_archived": "it was not archiving to this location",
    "lost": "its archive was interrupted",
    "not_uploaded": "it has not uploaded them",
    "expired": "they expired under archive.keep",
}


def _search_options(command: Command) -> Command:
    for option in (
        credentials_option,
        click.option(
            "--backups",
            "urls",
            metavar="URL",
            multiple=True,
            help="Location of the archive; repeat it if regions use several. Default: the agent's"
            " backup.to.",
        ),
        click.option("--to", "end", metavar="TIME", help="End of the period. Default: now."),
        click.option(
            "--from",
            "start",
            metavar="TIME",
            help="Start of the period. Default: a day before its end.",
        ),
    ):
        command = option(command)
    return api_options(command)


@click.group()
def archive() -> None:
    """Search the archive of results.

    Times are RFC 3339, and refer to when an agent accepted a result.
    """


@archive.command(epilog="Example: tallyring archive find laps ann --from 2026-11-30T14:00:00Z")
@click.argument("board")
@click.argument("member")
@_search_options
def find(api: Api, board: str, member: str, **options: Any) -> None:
    """List MEMBER's results on BOARD from all regions, each once.

    BOARD may be a family. Erased names are omitted. A warning names each period in which results
    may be missing.
    """
    import msgspec

    from agent.crdt.space import DEFINED_NAME
    from agent.entry import name_bytes

    if not DEFINED_NAME.fullmatch(board):
        raise CommandError(f"BOARD: expected 1 to 64 characters from a-z 0-9 . _ -, got {board!r}")
    with _errors(), progress_bar() as progress:
        name_bytes(member, "MEMBER")
        search, document = _open(api, **options)
        is_erased = _is_erased_on(api, board, member)
        results = [] if is_erased else search.results(board, member, progress)
        if not results and not search.has_board(board):
            api.get(f"/v1/boards/{board}")  # raises `unknown_board`
    actors = _erased(api, [*{result.actor for result in results if result.actor}])
    rows = msgspec.to_builtins([result for result in results if result.actor not in actors])
    document |= {"board": board, "member": member, "erased": is_erased, "results": rows}
    api.show(document, lambda: _table(document))
    for line in () if api.as_json else _gap_lines(document["gaps"]):
        say(f"warning: {line}", err=True)


@archive.command(epilog="Example: tallyring archive check --to 2026-11-30T15:00:00Z")
@_search_options
def check(api: Api, **options: Any) -> None:
    """Check that every agent has uploaded all results of a period.

    Exits with 1 if some may be missing, and with 2 if the check failed. Without --to, the time
    since each agent's last upload is reported too.
    """
    try:
        with _errors():
            _, document = _open(api, **options)
    except CommandError as error:
        raise CheckError.of(error) from None
    complete = f"The archive is complete from {document['from']} to {document['to']}."
    api.show(document, lambda: "\n".join(_gap_lines(document["gaps"])) or complete)
    click.get_current_context().exit(int(bool(document["gaps"])))


@contextmanager
def _errors() -> Iterator[None]:
    from agent.errors import Refused

    try:
        with file_errors():
            yield
    except Refused as error:
        raise CommandError(error.detail) from None


def _open(
    api: Api, start: str | None, end: str | None, urls: tuple[str, ...]
) -> tuple[Search, dict[str, Any]]:
    """The search, and a document with its period and gaps.

    Gaps are read before results, so that an upload in between cannot hide one.
    """
    from agent.archive.search import Search
    from agent.backups.bucket import Bucket
    from agent.entry import rfc3339, time_ms
    from agent.limits import TIME_MS_MAX

    settings = api.get("/v1/archive")
    if not (urls or settings["enabled"]):
        hint = "set archive.enabled, or pass the location of an archive with --backups"
        raise CommandError("this agent keeps no archive", hint)
    to_ms = settings["now_ms"] if end is None else time_ms(end, TIME_MS_MAX, "--to")
    from_ms = to_ms - DAY_MS if start is None else time_ms(start, TIME_MS_MAX, "--from")
    if from_ms > to_ms:
        raise CommandError(f"--from: must not be after --to, which is {rfc3339(to_ms)}")
    buckets = [Bucket(url) for url in urls or [settings["backup_to"]]]
    search = Search(buckets, settings["ring"], from_ms, to_ms)
    writers, removed = (
        {(name, shard) for shard, names in enumerate(settings.get(field, ())) for name in names}
        for field in ("agents", "removed")
    )
    gaps: list[tuple[str | None, int | None, int, int, str]] = [
        *search.gaps(writers, removed, settings["now_ms"])
    ]
    kept_ms = max(settings["now_ms"] - settings["keep_ms"], search.expired_until_ms())
    if from_ms < kept_ms:
        gaps.insert(0, (None, None, from_ms, min(to_ms, kept_ms), "expired"))
    listed = [
        {"agent": agent, "shard": shard, "from": rfc3339(first), "to": rfc3339(last), "reason": why}
        for agent, shard, first, last, why in gaps
    ]
    return search, {"from": rfc3339(from_ms), "to": rfc3339(to_ms), "gaps": listed}


def _has_items(api: Api, board: str) -> bool:
    try:
        return bool(api.get(f"/v1/boards/{board}")["definition"].get("members") == "items")
    except CommandError:  # for example, it was retired; the results then stay omitted
        return False


def _is_erased_on(api: Api, board: str, member: str) -> bool:
    """An erasure applies neither to items nor, unless 0.10.0 made it, to a counter."""
    from agent.crdt.space import COUNTERS_BOARD

    if not _erased(api, [member]):
        return False
    if board != COUNTERS_BOARD:
        return not _has_items(api, board)
    try:
        api.get(f"/v1/explain/{COUNTERS_BOARD}/{segment(member)}")
    except CommandError as error:
        if error.document.get("code") != "member_erased":
            raise
        return True
    return False


def _erased(api: Api, names: list[str]) -> set[str]:
    erased = set()
    for first in range(0, len(names), NAMES_PER_REQUEST):
        body = {"names": names[first : first + NAMES_PER_REQUEST]}
        erased.update(api.send("POST", "/v1/archive/erased", body)["erased"])
    return erased


def _gap_lines(gaps: list[dict[str, Any]]) -> Iterator[str]:
    """Describe the gaps, merging those of an agent's shards that overlap."""
    merged: list[list[str]] = []
    for agent, reason, first, last in sorted(
        (gap["agent"] or "any agent", gap["reason"], gap["from"], gap["to"]) for gap in gaps
    ):
        if merged and merged[-1][:2] == [agent, reason] and first <= merged[-1][3]:
            merged[-1][3] = max(merged[-1][3], last)
        else:
            merged.append([agent, reason, first, last])
    for agent, reason, first, last in merged:
        yield f"results of {safe(agent)} from {first} to {last} may be missing: {REASONS[reason]}"


def _table(document: dict[str, Any]) -> Table | str:
    name, board = safe(document["member"]), document["board"]
    if document["erased"]:
        return f"{name} was erased, so its results are omitted."
    if not document["results"]:
        return f"{name} has no results on {board} from {document['from']} to {document['to']}."
    fields = ["board"] * board.endswith("*") + ["key", "at", "agent", "token"]
    table = Table("accepted", ">result", *fields, "")
    for row in document["results"]:
        amount = row["score"] if row["add"] is None else row["add"]
        details = (
            f"{field}={json.dumps(row[field], ensure_ascii=False)}"
            for field in ("actor", "present", "groups", "data", "counted_at")
            if row[field] is not None
        )
        texts = (row[field] or "" for field in fields)
        result = "" if amount is None else to_text(amount)
        table.add_row(*map(safe, (row["accepted_at"], result, *texts, " ".join(details))))
    return table
