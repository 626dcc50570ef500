"""`tallyring backups` lists and verifies scheduled backups."""

from __future__ import annotations

import json
import re
import time
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from typing import TYPE_CHECKING, Any

import click

from agent.region.diagnosis import duration_of
from cluster.commands.common.backup_env import credentials_option
from cluster.commands.common.terminal import (
    CommandError,
    Table,
    file_errors,
    json_option,
    plural,
    progress_bar,
    safe,
    say,
    show_table,
)

if TYPE_CHECKING:
    from agent.backups.bucket import Bucket
    from agent.backups.catalog import Scheduled
    from agent.backups.chains import Chains, Range
    from agent.backups.lineage import History

MANIFEST_READERS = 8

ring_option = click.option("--ring", help="Ring name, if several rings share the location.")


@click.group()
def backups() -> None:
    """List and verify scheduled backups.

    URL is the agents' backup.to setting: s3://BUCKET/PREFIX or a folder.

    To back up one agent to a file now, use 'tallyring backup'.
    """


@backups.command("list", epilog="Example: tallyring backups list s3://bucket/prefix --region eu")
@click.argument("url")
@click.option("--region", help="Only the backups of this region.")
@ring_option
@credentials_option
@json_option
def list_backups(url: str, region: str | None, ring: str | None, as_json: bool) -> None:
    """List the complete full backups at URL, oldest first, and the periods of continuous ones.

    A backup is marked as abandoned if it has writes that a restore to an earlier time discarded.
    The version shown is the Tallyring release that took the backup. An older release may be unable
    to restore it.
    """
    from agent.backups.bucket import Bucket
    from agent.backups.catalog import complete_backups, ring_objects, select
    from agent.backups.lineage import History

    with file_errors(), ThreadPoolExecutor(MANIFEST_READERS) as readers:
        bucket = Bucket(url)
        objects = ring_objects(bucket, ring)
        history = History(bucket, objects)
        known = select(url, history.backups, ring, region)
        places = {each.parts[0][:2] for each in known}
        stored = [each for each in complete_backups(objects) if each.parts[0][:2] in places]
        ranges = [
            _range_document(each) | {"abandoned": history.is_abandoned_at(*place, each.to_ms)}
            for place in sorted(places)
            for each in history.chains.ranges(*place)
        ]
        versions = readers.map(partial(_versions, bucket), stored)
        documents = [
            _document(each)
            | {
                "bytes": sum(objects[part.data_key].size_bytes for part in each.parts),
                "abandoned": history.abandoned_by(each) is not None,
                "versions": its_versions,
            }
            for each, its_versions in zip(stored, versions, strict=True)
        ]
    if as_json:
        click.echo(json.dumps({"backups": documents} | ({"ranges": ranges} if ranges else {})))
        return
    if documents:
        table = Table("time", "region", ">shards", ">bytes", "agents", "version", "")
        for each in documents:
            numbers = str(each["shards"]), f"{each['bytes']:,}"
            agents, version = (safe(", ".join(each[key])) for key in ("agents", "versions"))
            mark = "abandoned" if each["abandoned"] else ""
            table.add_row(each["taken_at"], safe(each["region"]), *numbers, agents, version, mark)
        show_table(table)
    elif not ranges:
        say("no complete backups")
    if ranges:
        say("\nContinuous backups can restore any time in these periods:")
        table = Table("from", "to", "region", ">shards", "")
        for each in ranges:
            mark = "its end is abandoned" if each["abandoned"] else ""
            table.add_row(each["from"], each["to"], safe(each["region"]), str(each["shards"]), mark)
        show_table(table)


@backups.command(epilog="Example: tallyring backups verify s3://bucket/prefix latest --region eu")
@click.argument("url")
@click.argument("when", required=False)
@click.option(
    "--region",
    "regions",
    multiple=True,
    help="Require a backup of this region, and check only its backups. Repeat it for several.",
)
@ring_option
@credentials_option
@json_option
def verify(
    url: str,
    when: str | None,
    regions: tuple[str, ...],
    ring: str | None,
    as_json: bool,
) -> None:
    """Download backups and check their checksums.

    WHEN is 'latest' or a time, and selects one backup per region. Without it, all are checked, with
    every upload of continuous backups. Shows each one's age, and whether the ring's newest backup
    records its region as retired. Exits with 1 if one is damaged or incomplete, or there is none.
    A region that has never stored a backup is noticed only if --region names it.
    """
    from agent.backups.bucket import Bucket
    from agent.backups.catalog import complete_backups, ring_objects, select
    from agent.backups.download import parse_when, verify_backup
    from agent.backups.lineage import History
    from agent.entry import rfc3339
    from agent.errors import StoreError

    with file_errors():
        at_ms, bucket = None if when is None else parse_when(when), Bucket(url)
        objects = ring_objects(bucket, ring)
        history = History(bucket, objects)
        stored = select(url, history.around(at_ms), ring, None)
        if regions:
            _require_regions(url, stored, regions)
            stored = [each for each in stored if each.region in regions]
        chosen = _restored_backups(url, history, stored, at_ms)
        if when is None:
            places = {each.parts[0][:2] for each in stored}
            chosen = [each for each in complete_backups(objects) if each.parts[0][:2] in places]
            chosen += _chain_ends(history.chains, places)
        retired = _retired_regions(bucket, chosen, select(url, history.backups, ring, None)[-1])
    documents, intact = [], set[str]()
    with progress_bar() as report:
        for number, backup in enumerate(chosen):
            report("verify", number, len(chosen))
            age_ms = max(
                0, time.time_ns() // 1_000_000 - max(part.latest_ms for part in backup.parts)
            )
            state = {"age_ms": age_ms, "retired": backup.region in retired, "error": None}
            documents.append(_document(backup) | state)
            if when is None and (end := backup.parts[0]).number:
                since = rfc3339(end.chain_ms)
                documents[-1] |= {"shards": end.shards, "shard": end.shard, "since": since}
            try:
                verify_backup(bucket, backup, intact)
            except StoreError as error:
                documents[-1]["error"] = str(error)
    for each in () if as_json else documents:
        notes = f"{duration_of(each['age_ms'] / 1_000)} old"
        if "shard" in each:
            notes += f"; continuous backup of shard {each['shard']} since {each['since']}"
        if each["retired"]:
            notes += "; its region is retired and makes no more backups"
        say(safe(f"{each['taken_at']} {each['region']}: {each['error'] or 'ok'} ({notes})"))
    if failed := sum(each["error"] is not None for each in documents):
        detail = f"{failed:,} of {plural(len(documents), 'backup')} failed verification"
        hint = "restore from another time or region"
        raise CommandError(detail, hint, {"detail": detail, "hint": hint, "backups": documents})
    if as_json:
        click.echo(json.dumps({"backups": documents}))


def _require_regions(url: str, stored: list[Scheduled], regions: tuple[str, ...]) -> None:
    present = {each.region for each in stored}
    if missing := sorted(set(regions) - present):
        raise CommandError(
            f"{url}: has no complete backup of region {', '.join(map(repr, missing))}",
            f"it has backups of {', '.join(sorted(present)) or 'no region'}; check the name, and"
            " run 'tallyring status' in that region",
        )


def _restored_backups(
    url: str, history: History, stored: list[Scheduled], at_ms: int | None
) -> list[Scheduled]:
    """For each region, the backup that a restore to a time, or of the latest, would use."""
    from agent.backups.catalog import choose
    from agent.backups.restoring import choose_for_time

    chosen = []
    for region, newest in choose(url, stored, at_ms).items():
        backups = [each for each in stored if each.region == region]
        if at_ms is None:
            chosen.append(history.newest_kept(backups) or newest)
        else:
            chosen.append(choose_for_time(history, backups, newest, at_ms, lambda _warning: None))
    return chosen


def _chain_ends(chains: Chains, places: set[tuple[str, str]]) -> list[Scheduled]:
    """The last point of each chain in some rings and regions, as a backup of that shard alone."""
    from agent.backups.catalog import Scheduled

    return [
        Scheduled((end,))
        for chain in chains.all
        if chain[:2] in places
        for end in [piece for piece in chains.pieces(chain) if piece.copy_ms][-1:]
    ]


def _retired_regions(bucket: Bucket, stored: list[Scheduled], newest: Scheduled) -> set[str]:
    """The regions whose agents the ring's newest backup knows, but no longer replicates with."""
    from agent.backups.catalog import read_manifest
    from agent.errors import StoreError

    try:
        manifest = read_manifest(bucket, newest.parts[0])
    except StoreError:  # verifying that backup reports it
        return set()
    if manifest.lineage is None or not manifest.as_of:  # from an older version
        return set()
    known = {each.region for each in stored if each.parts[0].agent in manifest.lineage.started_ms}
    return known - manifest.as_of.keys()


def _versions(bucket: Bucket, backup: Scheduled) -> list[str]:
    """The distinct versions of a backup's agents, oldest first.

    An agent can be upgraded between the uploads of two shards, so its first and last are both read.
    """
    from agent.backups.catalog import read_manifest
    from agent.errors import StoreError

    parts = sorted(backup.parts, key=lambda part: part.taken_ms)
    first = {part.agent: part for part in reversed(parts)}
    last = {part.agent: part for part in parts}
    versions = set()
    for part in {*first.values(), *last.values()}:
        try:
            versions.add(read_manifest(bucket, part).version or "<=0.4.0")
        except StoreError:
            versions.add("unknown")
    return sorted(versions, key=_release_order)


def _release_order(version: str) -> tuple[list[int], bool, str]:
    """Sorts by number, and 0.11.0.dev0 before 0.11.0. Text order would do neither."""
    release, development, _ = version.partition(".dev")
    return [int(number) for number in re.findall(r"\d+", release)], not development, version


def _range_document(span: Range) -> dict[str, Any]:
    from agent.entry import rfc3339

    times = {"from": rfc3339(span.from_ms), "to": rfc3339(span.to_ms)}
    return times | {"region": span.region, "shards": span.shards}


def _document(backup: Scheduled) -> dict[str, Any]:
    from agent.entry import rfc3339

    return {
        "taken_at": rfc3339(backup.taken_ms),
        "scheduled_at": rfc3339(backup.scheduled_ms),
        "region": backup.region,
        "shards": len(backup.parts),
        "agents": sorted(backup.agents),
    }
