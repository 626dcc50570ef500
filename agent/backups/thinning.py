"""Decides which of a region's backups to delete. Agents that do so concurrently agree."""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping

from agent.backups.bucket import Bucket
from agent.backups.catalog import (
    LIST_KEY,
    Chain,
    ShardBackup,
    chains_folder,
    complete_backups,
    finished_parts,
    list_name,
    newest_lists,
    part_of,
    read_manifest,
)
from agent.backups.chains import Chains
from agent.backups.kept_times import ALL_MS, HOUR_MS, PIECES_MS, kept_times
from agent.backups.object_store import Stored
from agent.backups.timelines import restores_in
from agent.limits import TIME_MS_MAX


def expired_keys(keys: Collection[str], now_ms: int, keep_ms: int) -> list[str]:
    """The databases and manifests to delete, manifests first.

    A partial backup may still be completed if it is recent or the newest, and no complete one is
    newer.
    """
    scheduled_ms = {key: part.scheduled_ms for key in keys if (part := part_of(key))}
    times_ms = {each.scheduled_ms for each in complete_backups(keys) if each.scheduled_ms <= now_ms}
    kept = kept_times(times_ms, now_ms, keep_ms) if times_ms else set()
    pending_ms = max([min(now_ms - ALL_MS, max(scheduled_ms.values(), default=0)), *times_ms])
    expired = (key for key, ms in scheduled_ms.items() if ms < pending_ms and ms not in kept)
    return sorted(expired, key=lambda key: (not key.endswith(".json"), key))


def thin(bucket: Bucket, prefix: str, now_ms: int, keep_ms: int) -> None:
    """Delete a region's expired backups and chains, their own lists, and older restores."""
    objects = bucket.objects(prefix)
    # An agent whose clock is far ahead must not expire everything.
    now_ms = min(now_ms, max((each.written_ms for each in objects.values()), default=0))
    chains, pieces_ms = Chains(bucket, objects), now_ms - min(keep_ms, PIECES_MS)
    expired = [*expired_keys(objects, now_ms, keep_ms), *_extra_copies(objects, pieces_ms)]
    ended = _ended_chains(chains, objects, now_ms, pieces_ms)
    last = _last_folders(bucket, chains, objects, {*expired}, keep_ms) if expired or ended else ()
    kept = [chain for chain in chains.all if chain not in ended or chain.folder in last]
    for chain in ended.difference(kept):  # newest first, so an interruption leaves a shorter chain
        bucket.delete_concurrently([each.data_key for each in reversed(chains.pieces(chain))])
    needed = {_copy_of(chains, chain) for chain in kept} if expired else ()
    recent_ms = now_ms - min(keep_ms, HOUR_MS)  # its chain may have no piece yet
    bucket.delete([
        key
        for key in expired
        if (part := part_of(key))
        and not (part in needed or part.folder in last or (kept and part.taken_ms > recent_ms))
    ])  # fmt: skip
    lists_ms = min([now_ms - keep_ms, *(chain.started_ms for chain in kept)])
    bucket.delete(_unused_lists(bucket, bucket.objects(prefix), lists_ms))
    if backups := complete_backups(objects):
        before_ms = min(now_ms - keep_ms, backups[0].taken_ms)
        for restore in restores_in(objects):
            if restore.restored_ms < before_ms:
                bucket.delete([restore.key, *restore.decision_keys(objects)])
    bucket.delete_unfinished(prefix, now_ms - keep_ms)
    bucket.delete_unfinished(chains_folder(*prefix.split("/")), pieces_ms)


def _ended_chains(chains: Chains, keys: Collection[str], now_ms: int, before_ms: int) -> set[Chain]:
    """The chains that ended before a time and a complete backup."""
    times_ms = (each.scheduled_ms for each in complete_backups(keys) if each.scheduled_ms <= now_ms)
    before_ms = min(before_ms, max(times_ms, default=0))
    return {
        chain
        for chain in chains.all
        if chain.started_ms < before_ms
        and all(piece.latest_ms < before_ms for piece in chains.pieces(chain))
    }


def _last_folders(
    bucket: Bucket, chains: Chains, objects: Mapping[str, Stored], expired: set[str], keep_ms: int
) -> set[str]:
    """The folders with each agent's newest parts, which may have writes that no other has.

    They expire `keep_ms` after they were written, if both the agent's and the store's clock say so.
    """
    copies, folders = finished_parts(objects), set()
    before_ms = max(each.written_ms for each in objects.values()) - keep_ms
    remaining = {it.series: it for it in copies if it.data_key not in expired}
    rivals = [*remaining.values(), *(it for it in copies if it.data_key in expired)]
    for part in chains.ends(TIME_MS_MAX, rivals):
        if part.latest_ms >= before_ms or any(
            each.written_ms >= before_ms for each in bucket.objects(part.folder).values()
        ):
            folders.add(part.folder)
    return folders


def _copy_of(chains: Chains, chain: Chain) -> ShardBackup | None:
    """The full copy that a chain continues or, before its first point, is about to."""
    copies = (chains.copy_of(piece) for piece in chains.pieces(chain) if piece.copy_ms)
    return next(copies, None) or next(iter(chains.copies_since(chain)), None)


def _extra_copies(keys: Collection[str], before_ms: int) -> Iterator[str]:
    """The keys of the old full copies that an agent made only to start another chain."""
    first: dict[object, ShardBackup] = {}
    for part in finished_parts(keys):
        is_first = first.setdefault((part.folder, part.series), part) == part
        if not is_first and part.taken_ms < before_ms:
            yield from (part.manifest_key, part.data_key)


def _unused_lists(bucket: Bucket, objects: Mapping[str, Stored], before_ms: int) -> list[str]:
    """Replaced versions, and old lists that no backup names. A new one may await its manifest."""
    newest = newest_lists(objects)
    keys = {*filter(LIST_KEY.fullmatch, objects)}
    replaced = {key for key in keys if not key.endswith(newest[list_name(key)].sha256)}
    unused = replaced | {key for key in keys if objects[key].written_ms < before_ms}
    for part in reversed(finished_parts(objects)):
        if unused and part.shard == 0:
            manifest = read_manifest(bucket, part)
            unused -= {part.list_key(newest.get(each.name, each)) for each in manifest.lists}
            if manifest.unpurged is None:  # for a rollback to the release that wrote it
                unused -= {*map(part.list_key, manifest.lists)}
    return sorted(unused)
