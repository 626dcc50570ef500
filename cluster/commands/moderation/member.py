"""`tallyring member export` writes everything that is stored about a member as one document."""

from __future__ import annotations

import json
import re
from functools import partial
from pathlib import Path
from typing import Any

import click

from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.export_file import draft_of
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import lag_text, safe, say

STALE_MS = 60_000
_UNESCAPED = re.compile(r"[^\x00-\x7e]")  # by `json.dumps` without `ensure_ascii`


@click.group()
def member() -> None:
    """Export a member's data."""


@member.command(epilog="Example: tallyring member export ann --output ann.json")
@click.argument("name", metavar="MEMBER")
@click.option(
    "--output",
    type=click.Path(path_type=Path, dir_okay=False),
    help="JSON file to create or replace. Default: standard output.",
)
@click.option(
    "--no-scan",
    is_flag=True,
    help="Skip the scan for MEMBER's likes and trends, which is slow on large boards.",
)
@api_options
def export(api: Api, name: str, output: Path | None, no_scan: bool) -> None:
    """Write everything that is stored about MEMBER as one JSON document.

    It has what an erasure would remove: the profile, scores in all stored windows, kept results,
    groups, tiers, final standings, likes, bans, corrections and merges. Its field not_searched
    names other places, such as the archive. If a shard does not respond, nothing is written.
    """
    if not name:
        raise click.UsageError("MEMBER must not be empty")
    if output is None:
        document = _read(api, name, scans=not no_scan)
        click.echo(_as_json(document, indent=None if api.as_json else 2))
    else:
        with draft_of(output) as draft:
            document = _read(api, name, scans=not no_scan)
            draft.write_text(_as_json(document, indent=2) + "\n", encoding="utf-8")
        counts = _counts(document)
        summary = ", ".join(f"{section}: {count:,}" for section, count in counts.items())
        api.show(
            {"member": name, "output": str(output), "rows": counts},
            lambda: f"{safe(name)}: wrote {output} ({summary or 'no data'})",
        )
    if not api.as_json:
        _warn(document)


def _read(api: Api, name: str, *, scans: bool) -> dict[str, Any]:
    """Join all pages. The document has the freshness of the page that lags the most."""
    path = f"/v1/members/{segment(name)}/export"
    read_page = partial(api.get, path, scan=None if scans else "false")
    document = {"member": name} | read_page()
    while (cursor := document.pop("next")) is not None:
        page = with_retries(partial(read_page, cursor=cursor))
        for section, rows in page.items():
            if isinstance(rows, list):
                document[section] += rows
        document["profile"] = document["profile"] or page["profile"]
        document["next"] = page["next"]
        if _lag_ms(page) > _lag_ms(document):
            document |= {"as_of": page["as_of"], "max_lag_ms": page["max_lag_ms"]}
    return document


def _lag_ms(page: dict[str, Any]) -> float:
    return float("inf") if page["max_lag_ms"] is None else float(page["max_lag_ms"])


def _as_json(document: dict[str, Any], indent: int | None) -> str:
    """Keep letters of any script readable, and escape what a terminal would interpret or hide."""

    def escaped(match: re.Match[str]) -> str:
        return match[0] if safe(match[0]) == match[0] else json.dumps(match[0]).strip('"')

    return _UNESCAPED.sub(escaped, json.dumps(document, ensure_ascii=False, indent=indent))


def _counts(document: dict[str, Any]) -> dict[str, int]:
    """The number of rows in each section that has data."""
    counts = {"profile": 1} if document["profile"] else {}
    for section, rows in document.items():
        if isinstance(rows, list) and rows and section != "not_searched":
            counts[section] = len(rows)
    return counts


def _warn(document: dict[str, Any]) -> None:
    if not _counts(document):
        say("warning: no data was found under this name; check the spelling", err=True)
    if document["merges"]:
        say("warning: this member took part in a merge; export its other ID too", err=True)
    if _lag_ms(document) > STALE_MS:
        lag = lag_text(document["max_lag_ms"])
        say(f"warning: other regions' recent writes may be missing (lag: {lag})", err=True)
    places = dict.fromkeys(each["what"] for each in document["not_searched"])
    say(f"not searched: {', '.join(places)}; see not_searched in the document", err=True)
