"""Names the objects of scheduled backups, and finds the complete backups among them.

    RING/REGION/SCHEDULED/K-of-N.TAKEN.AGENT.backup   shard K (see backup_format.py), no lists
    RING/REGION/SCHEDULED/K-of-N.TAKEN.AGENT.json     its manifest, written last
    RING/REGION/finals/NAME.SHA256                    a list of final standings (list_upload.py)
    _journal/RING/REGION/K-of-N.STARTED.AGENT/NUMBER.SCHEDULED.TAKEN.COPY   a piece of a chain

No ring can be named `_journal`, so listing full copies never lists pieces. All their times are in
ms. The rest of this text is about full copies.

SCHEDULED is a multiple of `backup.every`, and so the same on all machines. The backup after a
restore adds a second if that time is taken. None of these objects ever changes. timelines.py and
erasure_list.py name further objects; all others are ignored, and never deleted.
"""

from __future__ import annotations

import re
from collections import defaultdict
from collections.abc import Collection, Mapping, Sequence
from datetime import UTC, datetime
from typing import Annotated, NamedTuple

import msgspec

from agent.backups.bucket import Bucket
from agent.backups.object_store import Stored
from agent.backups.piece_format import read_piece
from agent.config import NAME
from agent.entry import rfc3339
from agent.errors import AccessDenied, StoreError
from agent.store.backup_format import AsOf
from agent.store.lists.folder import FILE_NAME

FORMAT = 1
LIST_KEY = re.compile(rf"[^/]+/[^/]+/finals/{FILE_NAME.pattern}\.[0-9a-f]{{64}}")
_PART_KEY = re.compile(
    r"([^/]+)/([^/]+)/(\d{8}T\d{6}Z)/(0|[1-9]\d?)-of-([1-9]\d?)\.([1-9]\d*)\.([^/]+)\.(backup|json)"
)
_CHAIN_NAME = re.compile(r"(0|[1-9]\d?)-of-([1-9]\d?)\.([1-9]\d*)\.(.+)")
_PIECE_NAME = re.compile(r"(\d+)\.(\d+)\.(\d+)\.(\d+)")


class Chain(NamedTuple):
    """The pieces that continue one full copy of a shard (chains.py)."""

    ring: str
    region: str
    shards: int
    shard: int
    agent: str
    started_ms: int

    @property
    def series(self) -> tuple[str, str, int, int, str]:
        """What all chains of one agent's shard have in common."""
        return self[:5]

    @property
    def folder(self) -> str:
        """The folder with its pieces."""
        name = f"{self.shard}-of-{self.shards}.{self.started_ms}.{self.agent}"
        return f"{chains_folder(self.ring, self.region)}/{name}"

    def piece(self, number: int, scheduled_ms: int, taken_ms: int, copy_ms: int) -> ShardBackup:
        """One of its pieces."""
        ring, region, shards, shard, agent, started_ms = self
        own = started_ms, number, copy_ms
        return ShardBackup(ring, region, scheduled_ms, shard, shards, taken_ms, agent, *own)


class ShardBackup(NamedTuple):
    """One agent's backup of one shard: a full copy, or a piece with all that precedes it.

    It has every write that its agent had at `scheduled_ms`, and none from after `taken_ms`. The
    empty piece of an idle shard is therefore scheduled later than it is taken.

    chain_ms, number: when a piece's chain started, and its place there from 1; 0 for a full copy.
    copy_ms: the `taken_ms` of a piece's full copy; 0 if the piece is not a point to restore to.
    """

    ring: str
    region: str
    scheduled_ms: int
    shard: int
    shards: int
    taken_ms: int
    agent: str
    chain_ms: int = 0
    number: int = 0
    copy_ms: int = 0

    @property
    def chain(self) -> Chain:
        """That of a piece. For a full copy, only its `series` has a meaning."""
        return Chain(self.ring, self.region, self.shards, self.shard, self.agent, self.chain_ms)

    @property
    def series(self) -> tuple[str, str, int, int, str]:
        """What all parts of one agent's shard have in common."""
        return self.ring, self.region, self.shards, self.shard, self.agent

    @property
    def latest_ms(self) -> int:
        """The last time at which the shard is known to have had this state."""
        return max(self.scheduled_ms, self.taken_ms)

    @property
    def folder(self) -> str:
        """The folder with all parts of its backup, or with the pieces of its chain."""
        if self.number:
            return self.chain.folder
        scheduled = datetime.fromtimestamp(self.scheduled_ms // 1_000, UTC)
        return f"{self.ring}/{self.region}/{scheduled:%Y%m%dT%H%M%SZ}"

    @property
    def data_key(self) -> str:
        """The key of its database, or of the piece."""
        if self.number:
            times = f"{self.scheduled_ms}.{self.taken_ms}.{self.copy_ms}"
            return f"{self.folder}/{self.number:06}.{times}"
        return f"{self.folder}/{self.shard}-of-{self.shards}.{self.taken_ms}.{self.agent}.backup"

    @property
    def manifest_key(self) -> str:
        """The key of its manifest. A piece contains its own."""
        return self.data_key if self.number else self.data_key.removesuffix("backup") + "json"

    def list_key(self, listed: ListFile) -> str:
        """The key of one of its lists."""
        return f"{self.ring}/{self.region}/finals/{listed.name}.{listed.sha256}"


class ListFile(msgspec.Struct, frozen=True):
    """A list of final standings. Its file is hashed again only if size or time have changed.

    `modified_ns` is 0 for a stored version that may have more names than the agent's file.
    """

    name: Annotated[str, msgspec.Meta(pattern=f"^{FILE_NAME.pattern}$")]
    size_bytes: int
    modified_ns: int
    sha256: str


class Lineage(msgspec.Struct, frozen=True):
    """Where a database comes from.

    writes: its version vector.
    started_ms: by agent, when its newest known incarnation began.
    received: by incarnation, the newest commit of any row beyond that vector. Such rows come over
        the bridge or from an unfinished transfer.
    """

    writes: dict[int, int]
    started_ms: dict[str, int]
    received: dict[int, int] = {}

    def is_within(self, writes: Mapping[int, int]) -> bool:
        """Whether a version vector covers all of its writes."""
        return all(writes.get(inc, 0) >= seq for inc, seq in self.writes.items())


class Manifest(msgspec.Struct, frozen=True):
    """What belongs to a part. `sha256` is that of its `.backup` object; empty for a piece.

    `version` is that of the agent. Older manifests lack it, `lineage` and `as_of`.
    `starts_chain` tells whether pieces continue a full copy; versions before 0.8.0 omit it.
    `unpurged` names the deleted lists whose stored version may still have erased names. Versions
    that omit it can restore only the exact objects in `lists`.
    """

    format: int
    sha256: str
    lists: list[ListFile]
    lineage: Lineage | None = None
    as_of: AsOf | None = None
    version: str | None = None
    starts_chain: bool = False
    unpurged: list[str] | None = None


class Scheduled(NamedTuple):
    """A complete backup of one region: one part per shard, in their order."""

    parts: tuple[ShardBackup, ...]

    @property
    def region(self) -> str:
        """Where it was taken."""
        return self.parts[0].region

    @property
    def agents(self) -> set[str]:
        """The agents that took it."""
        return {part.agent for part in self.parts}

    @property
    def scheduled_ms(self) -> int:
        """Each part has every write that its agent had at this time."""
        return min(part.scheduled_ms for part in self.parts)

    @property
    def taken_ms(self) -> int:
        """The time of the backup. It has no later write."""
        return max(part.taken_ms for part in self.parts)


def part_of(key: str) -> ShardBackup | None:
    """The part to which a database or a manifest belongs; None for any other object."""
    if (match := _PART_KEY.fullmatch(key)) is None:
        return None
    ring, region, scheduled, shard, shards, taken, agent, _ = match.groups()
    try:
        scheduled_ms = int(datetime.fromisoformat(scheduled).timestamp()) * 1_000
    except ValueError:
        return None
    return ShardBackup(ring, region, scheduled_ms, int(shard), int(shards), int(taken), agent)


def finished_parts(keys: Collection[str]) -> list[ShardBackup]:
    """The parts that have a database and a manifest, oldest first."""
    parts = {part for part in map(part_of, keys) if part is not None}
    finished = (part for part in parts if part.data_key in keys and part.manifest_key in keys)
    return sorted(finished, key=lambda part: (part.taken_ms, part))


def complete_backups(keys: Collection[str]) -> list[Scheduled]:
    """The backups that cover all shards, oldest first. Of two parts for a shard the older wins."""
    groups: dict[tuple[str, int], dict[int, ShardBackup]] = defaultdict(dict)
    for part in finished_parts(keys):
        groups[part.folder, part.shards].setdefault(part.shard, part)
    backups = (
        Scheduled(tuple(parts[shard] for shard in range(shards)))
        for (_, shards), parts in groups.items()
        if parts.keys() == set(range(shards))
    )
    return sorted(backups, key=lambda backup: (backup.taken_ms, backup))


def list_name(key: str) -> str:
    """The file name of the list in an object."""
    return key.rpartition("/")[2].rpartition(".")[0]


def newest_lists(objects: Mapping[str, Stored]) -> dict[str, ListFile]:
    """By name, the version of each of a region's lists that replaces the others."""
    keys = sorted(filter(LIST_KEY.fullmatch, objects), key=lambda it: (objects[it].written_ms, it))
    lists = (ListFile(list_name(key), objects[key].size_bytes, 0, key[-64:]) for key in keys)
    return {each.name: each for each in lists}


def chains_folder(ring: str, region: str) -> str:
    """The folder with a region's chains."""
    return f"_journal/{ring}/{region}"


def list_chains(bucket: Bucket, ring: str, region: str) -> list[Chain]:
    """A region's chains, in no particular order."""
    names = filter(None, map(_CHAIN_NAME.fullmatch, bucket.folders(chains_folder(ring, region))))
    return [Chain(ring, region, int(it[2]), int(it[1]), it[4], int(it[3])) for it in names]


def list_pieces(bucket: Bucket, chain: Chain) -> list[ShardBackup]:
    """A chain's pieces, in their order."""
    names = (key.rpartition("/")[2] for key in bucket.objects(chain.folder))
    numbers = (tuple(map(int, it.groups())) for it in map(_PIECE_NAME.fullmatch, names) if it)
    return [chain.piece(*each) for each in sorted(numbers) if each[0]]


def read_manifest(bucket: Bucket, part: ShardBackup) -> Manifest:
    """A part's manifest; StoreError if it is missing, corrupt or from a newer version."""
    key = part.manifest_key
    content = read_piece(bucket, key).manifest if part.number else b"".join(bucket.read(key))
    return parse_manifest(bucket, part, content)


def lineage_of(bucket: Bucket, part: ShardBackup) -> Lineage | None:
    """None if an older version wrote the manifest, or it cannot be read."""
    try:
        return read_manifest(bucket, part).lineage
    except StoreError:
        return None


def parse_manifest(bucket: Bucket, part: ShardBackup, content: bytes) -> Manifest:
    """As `read_manifest`, given its JSON."""
    where = f"{bucket.url}: {part.manifest_key}"
    try:
        manifest = msgspec.json.decode(content, type=Manifest)
    except ValueError as error:
        raise StoreError(f"{where} is corrupt: {error}") from None
    if manifest.format > FORMAT:
        raise StoreError(f"{where} was written by a newer version; upgrade first")
    return manifest


def choose(url: str, backups: Sequence[Scheduled], at_ms: int | None) -> dict[str, Scheduled]:
    """By region, the newest of some ordered backups that has no write from after `at_ms`."""
    if chosen := {each.region: each for each in backups if at_ms is None or each.taken_ms <= at_ms}:
        return chosen
    if at_ms is None or not backups:
        raise StoreError(f"{url}: has no complete backup")
    raise StoreError(
        f"{url}: has no backup from {rfc3339(at_ms)} or before; the oldest is from"
        f" {rfc3339(backups[0].taken_ms)}"
    )


def ring_objects(bucket: Bucket, ring: str | None) -> dict[str, Stored]:
    """The objects of a ring, or else of all rings, without top-level folders that cannot be read.

    Raises:
        StoreError: the ring's folder cannot be read, or the only backups could be in such a folder.
    """
    objects = bucket.objects(ring) if ring and NAME.fullmatch(ring) else {}
    failures = []
    try:
        folders = [] if objects else bucket.folders()
    except AccessDenied as error:
        if ring:
            return objects
        raise AccessDenied(f"{error}; if only one ring is allowed, name it with --ring") from None
    for folder in filter(NAME.fullmatch, folders):
        try:
            objects |= bucket.objects(folder)
        except StoreError as error:
            failures.append(error)
    if failures and not complete_backups(objects):
        raise failures[0]
    return objects


def select(
    url: str, backups: Sequence[Scheduled], ring: str | None, region: str | None
) -> list[Scheduled]:
    """The backups of one ring and, if given, one region.

    Raises:
        StoreError: the store has backups but none of these, or `ring` is needed to choose.
    """
    rings = sorted({backup.parts[0].ring for backup in backups})
    if rings and (len(rings) > 1 if ring is None else ring not in rings):
        problem = "has several rings" if ring is None else f"has no backup of ring {ring!r}"
        raise StoreError(f"{url}: {problem}; its rings are {', '.join(rings)}")
    backups = [backup for backup in backups if ring in (None, backup.parts[0].ring)]
    regions = sorted({backup.region for backup in backups})
    if regions and region not in (None, *regions):
        raise StoreError(
            f"{url}: has no complete backup of region {region!r}; choose one of"
            f" {', '.join(regions)} with --region"
        )
    return [backup for backup in backups if region in (None, backup.region)]
