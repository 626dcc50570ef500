"""What a shard has stored last, and the check that the store still has all of it."""

from __future__ import annotations

from typing import NamedTuple

from agent.backups.bucket import Bucket
from agent.backups.catalog import ShardBackup, list_name, list_pieces, newest_lists, read_manifest


class Position(NamedTuple):
    """A full copy, the last point of its chain, and the keys of the lists that its pieces added."""

    copy: ShardBackup
    point: ShardBackup | None = None
    list_keys: tuple[str, ...] = ()


def missing_objects(bucket: Bucket, position: Position, *, with_lists: bool = True) -> list[str]:
    """What a restore to a position would need and not find. Raises StoreError."""
    copy, point, list_keys = position
    missing = {copy.data_key, copy.manifest_key} - bucket.objects(copy.folder).keys()
    if point is not None:
        numbers = {piece.number for piece in list_pieces(bucket, point.chain)}
        missing |= {f"{point.folder}/{n:06}.*" for n in {*range(1, point.number + 1)} - numbers}
    if with_lists and not missing:
        needed = {*list_keys, *map(copy.list_key, read_manifest(bucket, copy).lists)}
        stored = newest_lists(bucket.objects(f"{copy.ring}/{copy.region}/finals"))
        missing = {key for key in needed if list_name(key) not in stored}
    return sorted(missing)
