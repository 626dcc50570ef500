"""`tallyring restore` makes an agent's database from a backup, or previews it."""

from __future__ import annotations

import json
import shlex
import shutil
import time
from collections.abc import Iterator
from contextlib import ExitStack, suppress
from pathlib import Path
from typing import IO, TYPE_CHECKING

import click

from cluster.commands.common.terminal import (
    CommandError,
    Table,
    config_option,
    file_errors,
    json_option,
    plural,
    progress_bar,
    safe,
    say,
    show_table,
    typed,
)
from cluster.commands.operations.backup import backup_document

if TYPE_CHECKING:
    from agent.backups.catalog import Scheduled
    from agent.backups.erasure_list import ErasureList
    from agent.backups.restoring import RestoreNote
    from agent.config import Config
    from agent.store.backup import Adopted
    from cluster.commands.operations.restore_preview import RestorePreview

BEFORE_SPLIT = (
    "to restore a backup taken before a split: move the agent's files aside, restore with the"
    " previous ring.shards, then double ring.shards and run 'tallyring ring split'"
)


@click.command(
    short_help="Restore an agent's database from a backup.",
    epilog="Example: tallyring restore eu.backup --config eu.toml --dry-run",
)
@click.argument("source")
@click.argument("when", required=False)
@config_option
@click.option("--region", help="With WHEN, use this region's backups instead of the agent's own.")
@click.option("--dry-run", is_flag=True, help="Preview the change without applying it.")
@click.option("--url", help="With --dry-run, query only this agent instead of all known peers.")
@json_option
def restore(
    source: str,
    when: str | None,
    config_file: Path,
    region: str | None,
    dry_run: bool,
    url: str | None,
    as_json: bool,
) -> None:
    """Restore a stopped agent's database from a backup.

    SOURCE is a backup file, or the S3 URL or folder of scheduled backups. For those, WHEN is
    'latest' or a time, which selects the newest backup without later writes. 'latest' skips
    backups that an earlier restore has abandoned. With shards, a backup file stands for SOURCE.0,
    SOURCE.1 and so on. AWS variables that are not set are read from backup.env beside --config.

    The agent gets a new identity and fetches newer data from its peers. It repeats the erasures
    that are recorded with the scheduled backups. After 'latest' without --region, it also merges
    the other agents' latest backups at backup.to. An existing database is moved aside.
    """
    from agent.backups.download import parse_when
    from agent.backups.restoring import RestoreNote
    from agent.config import load
    from agent.limits import TIME_MS_MAX
    from agent.ranks.saved_files import delete_copies
    from agent.shards import config_of, url_of
    from agent.store.lock import locked
    from cluster.commands.common.backup_env import backup_environment
    from cluster.commands.common.file_owner import acting_as, data_owner

    with file_errors(), ExitStack() as stack:
        machine = load(config_file)
        stack.enter_context(backup_environment(config_file))
        configs = [config_of(machine, shard) for shard in machine.served]
        files = _local_files(machine, source, region) if when is None else []
        contents = [_open(stack, file) for file in files]
        stack.enter_context(acting_as(data_owner(machine)))
        for config in configs:
            held = f"agent {config.name} is running on this folder: stop it first"
            stack.enter_context(locked(config.agent.data_dir, held))
        backup, at_ms = None, None
        merges = when is not None and region is None and bool(machine.backup.to)
        if when is None:
            files = [_readable(stack, *each) for each in zip(configs, files, contents, strict=True)]
        else:
            at_ms, region = parse_when(when), region or machine.agent.region
            backup, files = _download(stack, machine, source, at_ms, region)
            merges = _plan_merge(machine, source, backup, at_ms, may_merge=merges)
        if dry_run:
            for config, file in zip(configs, files, strict=True):
                asked = url_of(url, config.served[0]) if url and config.ring.shards > 1 else url
                _preview(config, file, asked, as_json)
            return
        erasures = _stored_erasures(machine, None if when is None else source)
        now_ms = time.time_ns() // 1_000_000 + machine.agent.clock_shift_ms
        until_ms = TIME_MS_MAX if at_ms is None else min(at_ms, now_ms - 1)
        note = RestoreNote(now_ms, erasures, until_ms if merges else 0)
        delete_copies(machine.agent.data_dir)
        shards = [
            _restore(config, file, note, as_json)
            for config, file in zip(configs, files, strict=True)
        ]
        if backup is None:
            taken_ms = min(each.backup.taken_ms for each in shards)
            _record(machine, now_ms, taken_ms, taken_ms, shards)
        elif at_ms is not None:  # `latest` abandons no backup
            _record(machine, now_ms, backup.scheduled_ms, at_ms, shards)


def _warn(text: str) -> None:
    say(f"warning: {safe(text)}", err=True)


def _plan_merge(
    machine: Config, url: str, chosen: Scheduled, at_ms: int | None, *, may_merge: bool
) -> bool:
    """Name the backups that may have writes that the chosen one lacks; return whether to merge."""
    from agent.backups.bucket import Bucket
    from agent.backups.lineage import History
    from agent.backups.merge_plan import age_problem, lacking_parts, lacks_own_region
    from agent.entry import rfc3339
    from agent.limits import TIME_MS_MAX

    bucket, until_ms = Bucket(url), TIME_MS_MAX if at_ms is None else at_ms
    history = History(bucket, bucket.objects(machine.ring.name)).at(until_ms)
    merges = may_merge and (at_ms is None or lacks_own_region(history, chosen))
    for part in {part.agent: part for part in reversed(lacking_parts(history, chosen))}.values():
        fits = part.shards <= machine.ring.shards
        if merges and fits and not age_problem(history, part, machine.backup.keep_ms):
            effect = "the agent merges them when it starts, or raises the 'backup' alarm"
        elif part.region == chosen.region:
            effect = "a restore at startup (backup.restore) merges them"
        else:
            effect = "restore that region too to keep them"
        where = f"region {part.region} from {rfc3339(part.taken_ms)} (agent {part.agent})"
        _warn(f"the backup of {where} may have writes that this one lacks; {effect}")
    return merges


def _stored_erasures(machine: Config, url: str | None) -> ErasureList:
    """Those at the source of a scheduled backup. For a file, those at `backup.to` if possible."""
    from agent.backups.bucket import Bucket
    from agent.backups.erasure_list import ErasureList, download_erasures
    from agent.errors import StoreError

    if url or machine.backup.to:
        try:
            bucket = Bucket(url or machine.backup.to)
            return download_erasures(bucket, bucket.objects(machine.ring.name), machine.ring.name)
        except StoreError as error:
            if url:
                raise
            _warn(f"erasures after the backup are repeated only if a peer has them: {error}")
    return ErasureList()


def _record(
    machine: Config, restored_ms: int, base_ms: int, until_ms: int, shards: list[Adopted]
) -> None:
    from agent.backups.restoring import record_restore
    from agent.errors import StoreError
    from cluster.commands.common.file_owner import acting_as, data_owner, owner_of

    if machine.backup.to:
        owner, store = data_owner(machine), Path(machine.backup.to)
        if owner is None and store.is_absolute():  # the service has never started on this machine
            owner = owner_of(store / machine.ring.name)
        vectors = [each.vv for each in shards]
        try:
            with acting_as(owner):
                record_restore(machine, restored_ms, base_ms, until_ms, vectors)
        except StoreError as error:
            _warn(f"later backups are not marked as abandoned: {error}")


def _local_files(machine: Config, source: str, region: str | None) -> list[Path]:
    from agent.shards import files_of

    if "://" in source or Path(source).is_dir() or region is not None:
        raise CommandError(
            "WHEN is required for scheduled backups",
            "add 'latest', or a time from 'tallyring backups list'",
        )
    files = [file for _, file in files_of(machine, Path(source))]
    if missing := [file for file in files if not file.is_file()]:
        hint = BEFORE_SPLIT if Path(source).is_file() else ""
        raise CommandError(f"{missing[0]} does not exist", hint)
    return files


def _open(stack: ExitStack, file: Path) -> IO[bytes]:
    try:
        return stack.enter_context(file.open("rb"))
    except OSError as error:
        raise CommandError(f"{file}: cannot be read: {error.strerror}") from None


def _readable(stack: ExitStack, config: Config, file: Path, content: IO[bytes]) -> Path:
    """The file, or else a copy of what root has opened: NFS ignores root's capabilities."""
    with suppress(PermissionError), file.open("rb"):
        return file
    copy = _download_path(stack, config)
    try:
        copy.parent.mkdir(exist_ok=True)
        with copy.open("wb") as output:
            shutil.copyfileobj(content, output)
    except OSError as error:
        raise CommandError(f"cannot copy {file} to {copy}: {error.strerror}") from None
    return copy


def _download_path(stack: ExitStack, config: Config) -> Path:
    from agent.store.backup import SCHEDULED_FOLDER

    folder = config.agent.data_dir / SCHEDULED_FOLDER
    stack.callback(shutil.rmtree, folder, ignore_errors=True)
    return folder / "download"


def _download(
    stack: ExitStack, machine: Config, url: str, at_ms: int | None, region: str
) -> tuple[Scheduled, list[Path]]:
    """Download and check all shards of this machine, before any database is replaced."""
    from agent.backups.bucket import Bucket
    from agent.backups.catalog import ring_objects
    from agent.backups.download import download_part
    from agent.backups.restoring import choose_backup
    from agent.shards import config_of

    bucket, ring = Bucket(url), machine.ring.name
    backup = choose_backup(bucket, ring_objects(bucket, ring), ring, region, at_ms, _warn)
    parts = backup.parts
    if len(parts) != machine.ring.shards:
        raise CommandError(
            f"the backup has {plural(len(parts), 'shard')}, but ring.shards is"
            f" {machine.ring.shards}",
            BEFORE_SPLIT if len(parts) < machine.ring.shards else "correct ring.shards",
        )
    files = []
    for shard in machine.served:
        files.append(_download_path(stack, config_of(machine, shard)))
        with progress_bar() as report:
            download_part(bucket, parts[shard], files[-1], progress=report)
    return backup, files


def _preview(config: Config, file: Path, url: str | None, as_json: bool) -> None:
    from agent.store.lock import DATABASE
    from cluster.commands.operations.restore_preview import preview

    _show_outlook(preview(config, file, config.agent.data_dir / DATABASE, url), config, as_json)


def _restore(config: Config, file: Path, note: RestoreNote, as_json: bool) -> Adopted:
    from agent.backups.restoring import restore_shard
    from agent.entry import rfc3339

    with progress_bar() as report:
        done = restore_shard(config, file, note, report)
    moved_to = None if done.moved_to is None else str(done.moved_to)
    document = {
        "backup": backup_document(done.backup),
        "incarnation": f"{done.identity.inc:x}",
        "moved_to": moved_to,
    }
    taken_at = rfc3339(done.backup.taken_ms)
    lines = [
        (
            f"agent {done.identity.agent}: {plural(done.backup.cells, 'cell')} restored from the"
            f" backup taken at {taken_at}"
        ),
        "the agent will write as a new incarnation",
    ]
    if moved_to is not None:
        lines.append(f"the previous database is now {moved_to}")
        lines.append(
            "after starting the agent, import any unreplicated data from the replaced database:"
        )
        lines.append(_import_command(moved_to))
    click.echo(json.dumps(document) if as_json else "\n".join(lines))
    return done


def _show_outlook(outlook: RestorePreview, config: Config, as_json: bool) -> None:
    if as_json:
        click.echo(json.dumps(outlook.document()))
        return
    made = Table("item", "preview")
    for what, how in _outlook_lines(outlook, config):
        made.add_row(what, safe(how))
    show_table(made)
    if outlook.to_import:
        click.echo(
            "after starting the agent, import any unreplicated data from the replaced database:"
        )
        click.echo(_import_command(outlook.moved_to))
    click.echo("nothing was changed (--dry-run)")


def _import_command(file: object) -> str:
    return f"{typed('tallyring')} import --quarantine {shlex.quote(str(file))}"


def _outlook_lines(outlook: RestorePreview, config: Config) -> Iterator[tuple[str, str]]:
    from agent.entry import rfc3339

    taken = outlook.backup
    yield "backup", f"agent {taken.agent}, region {taken.region}, {rfc3339(taken.taken_ms)}"
    yield "cells", f"{taken.cells:,}"
    yield (
        "identity",
        f"a new incarnation of {config.name}"
        + (f", above {outlook.newest_inc:x}" if outlook.newest_inc else "")
        + ", and a new log",
    )
    yield "moved aside", "nothing" if outlook.moved_to is None else str(outlook.moved_to)
    for url, result in outlook.asked.items():
        yield f"peer {url}", result if isinstance(result, str) else plural(result, "cell")
    if outlook.removed:
        yield (
            "rejected",
            (
                f"agent {config.name} was removed from the ring and cannot rejoin; use"
                " 'tallyring import --quarantine'"
            ),
        )
    if outlook.unreadable:
        yield (
            "the existing database",
            f"unreadable; its unreplicated data would be lost: {outlook.unreadable}",
        )
    if outlook.cells_beyond is None:
        yield "newer in the ring", "unknown: no agent responded (specify one with --url)"
        return
    for region, commits in sorted(outlook.beyond.items()):
        yield (
            f"newer in the ring, {region}",
            f"{plural(commits, 'commit')}, which the agent will fetch",
        )
    if not outlook.beyond:
        yield "newer in the ring", "nothing"
    if outlook.cells_beyond:
        yield "more cells in the ring", f"{outlook.cells_beyond:,}"
    if outlook.only_here is not None and outlook.to_import:
        yield (
            "only in the existing database",
            (
                f"{plural(outlook.only_here.commits, 'commit')},"
                f" {plural(outlook.only_here.cells, 'cell')}: lost unless imported afterwards"
            ),
        )
    elif outlook.only_here is not None:
        yield "only in the existing database", "nothing"
