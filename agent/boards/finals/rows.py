"""Rows of a final: their order, hash and stored form.

A final is a list of rows, best first, in chunks of CHUNK_ROWS. Its hash goes over every row's rank,
score, time and the salted digest of its member, so that an erased member's name and salt can be
removed from a row without changing the hash, and anyone who has the rows can check it:

    member's digest   sha256(salt + name)
    row's digest      sha256(msgpack [rank, score, reached_ms or nil, member's digest])
    hash              sha256("tallyring final 1" + space + all rows' digests)

On a board with bands or groups, `sha256(Rewards.packed())` precedes the rows' digests, and a row
with groups adds the map of its groups as a fifth element, and any `vacant_seats` as a sixth. With
`band_totals`, the seventh, both are present even if empty. A list that was certified on a sharded
ring has *parts*, each hashed like that, and its hash is `hash_of_shards` over them. It has a single
part, unless it was converted from per-shard standings.

A chunk is a list of rows. The first one is a map that also holds the `ListHeader`, unless that is
empty.

A salt follows from the name and a key that only the ring has, so that all agents make the same rows
and a reader can not guess names from digests.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b, sha256
from typing import TYPE_CHECKING, Annotated, Any, Generic, NamedTuple, TypeAlias, TypeVar

import msgpack
import msgspec
import zstandard

from agent.boards.finals.rewards import Rewards
from agent.crdt.total import NEVER_MS

if TYPE_CHECKING:  # the rules, which a command that verifies a file does without
    from agent.boards.rules.base import Standing

CHUNK_ROWS = 1_000
_ARRAY_16 = b"\xdc"  # in MessagePack, an array whose length follows in two bytes
CHUNK_BYTES_MAX = 2**20  # unpacked: a row with the longest name and four groups has under 1 KB
SALT_BYTES = 16
SUM_MODULUS = 2**256  # of the sum over the digests of live standings
HASH_BYTES = 32
_HEADER = b"tallyring final 1"
_SHARDS_HEADER = b"tallyring final of shards 1"
_NUMBERS = struct.Struct(">qq")
_pack = msgspec.msgpack.Encoder().encode
_unpack_groups = msgspec.msgpack.Decoder(dict[str, str]).decode

Order: TypeAlias = tuple[str, bool, int, int, int]
"""The arguments of a ScoreEncoding."""

Ranked: TypeAlias = tuple[int, int, bytes, int, bytes | None]
"""A member's sort key (score, tie-break and name), the time of its score and its packed groups."""

NO_SCORE_MS = 2**63 - 1
"""As the time in a `Ranked`, marks a member that has a seat in a league but no score."""


class ListPart(NamedTuple):
    """One part of a list. One that is not hashed stands for a shard without entries."""

    is_hashed: bool
    rewards: Rewards | None


class ListHeader(NamedTuple):
    """What a list records besides its rows. `parts` is set on a sharded ring."""

    rewards: Rewards | None = None
    parts: tuple[ListPart, ...] = ()
    order: Order | None = None


NO_HEADER = ListHeader()


class PartPlace(NamedTuple):
    """Where a converted row was certified, and whether its overall rank depends on a guess."""

    shard: int
    rank: int
    is_uncertain: bool


class FinalRow(NamedTuple):
    """One member of a final.

    reached_ms: when its score was reached; None on boards that keep no time.
    member: its name; None once it was erased.
    proof: the salt of its name; the member's digest itself once it was erased.
    groups: its value in each grouping, sorted by name; None if it has none. An erasure keeps them.
    part: only in a converted list, whose hash covers the rank in the part instead of `rank`.
    vacant_seats: by league, how many members of its division have no row; None if there are none.
    band_totals: by grouping or OVERALL, the total for bands where a revision has fewer rows.
    """

    rank: int
    score: int
    reached_ms: int | None
    member: bytes | None
    proof: bytes
    groups: dict[str, str] | None = None
    part: PartPlace | None = None
    vacant_seats: dict[str, int] | None = None
    band_totals: dict[str, int] | None = None

    @property
    def member_digest(self) -> bytes:
        """What of the member goes into the row's digest."""
        return self.proof if self.member is None else sha256(self.proof + self.member).digest()

    @property
    def digest(self) -> bytes:
        """The digest of the row."""
        rank = self.rank if self.part is None else self.part.rank
        fields: list[object] = [rank, self.score, self.reached_ms, self.member_digest]
        if self.band_totals:
            fields += self.groups or {}, self.vacant_seats or {}, self.band_totals
        elif self.groups:
            fields += (self.groups, self.vacant_seats) if self.vacant_seats else (self.groups,)
        return sha256(_pack(fields)).digest()

    def erased(self) -> FinalRow:
        """The row without its name."""
        return self._replace(member=None, proof=self.member_digest)


RowT = TypeVar("RowT")
_Rows = Annotated[list[RowT], msgspec.Meta(max_length=CHUNK_ROWS)]


class _FirstChunk(msgspec.Struct, Generic[RowT]):
    rewards: Rewards | None
    rows: _Rows[RowT]
    parts: tuple[ListPart, ...] = ()
    order: Order | None = None


_decoded = msgspec.msgpack.Decoder(_Rows[FinalRow] | _FirstChunk[FinalRow])
_undecoded = msgspec.msgpack.Decoder(_Rows[msgspec.Raw] | _FirstChunk[msgspec.Raw])
decode_row: Callable[[msgspec.Raw], FinalRow] = msgspec.msgpack.Decoder(FinalRow).decode
"""Decode one row of `split_chunk`, or raise ValueError."""


def standing_digest(
    member: bytes, standing: Standing | None, groups: dict[str, str] | None = None
) -> int:
    """What one member adds to a window's sum of standings, modulo SUM_MODULUS."""
    if standing is None:
        return 0
    content = _NUMBERS.pack(standing.score, standing.reached_ms) + member
    if groups:
        content += b"\0" + _pack(groups)
    return int.from_bytes(blake2b(content, digest_size=32).digest())


def salt_of(space: bytes, member: bytes, key: bytes) -> bytes:
    """The salt of a member in a window's final."""
    return blake2b(space + b"\0" + member, digest_size=SALT_BYTES, key=key).digest()


def ranked_rows(
    ordered: Iterable[Ranked], space: bytes, key: bytes, *, shared: bool
) -> Iterator[FinalRow]:
    """The rows of a final, from members that are sorted best first.

    Args:
        shared: whether equal scores share the best of their ranks.
    """
    rank, before = 0, None
    for place, (score, _, member, reached_ms, packed) in enumerate(ordered, 1):
        if not shared or score != before:
            rank = place
        before = score
        reached = None if reached_ms == NEVER_MS else reached_ms
        groups = _unpack_groups(packed) if packed else None
        yield FinalRow(rank, score, reached, member, salt_of(space, member, key), groups)


class FinalHash:
    """The hash of a final, row by row."""

    def __init__(self, space: bytes, rewards: Rewards | None = None) -> None:
        self._hash = sha256(_HEADER + space)
        if rewards is not None:
            self._hash.update(sha256(rewards.packed()).digest())
        self.members = 0

    def add(self, row: FinalRow) -> None:
        """Add the next row."""
        self._hash.update(row.digest)
        self.members += 1

    def digest(self) -> bytes:
        """The hash of all rows so far: 32 bytes."""
        return self._hash.digest()


def hash_of_shards(hashes: Iterable[bytes | None]) -> bytes:
    """The hash over the finals of all shards; None for one in which nothing was counted."""
    parts = (hash_ or bytes(HASH_BYTES) for hash_ in hashes)
    return sha256(_SHARDS_HEADER + b"".join(parts)).digest()


class ListHash:
    """The hash of a list with any number of parts, row by row."""

    def __init__(self, space: bytes, header: ListHeader) -> None:
        self._header = header
        parts = header.parts or [ListPart(is_hashed=True, rewards=header.rewards)]
        self._hashes = [FinalHash(space, part.rewards) for part in parts]

    def add(self, row: FinalRow) -> None:
        """Add the next row; ValueError if the list lacks its part."""
        shard = 0 if row.part is None else row.part.shard
        if not 0 <= shard < len(self._hashes):
            raise ValueError(f"the list has no part {shard}")
        self._hashes[shard].add(row)

    def of_parts(self) -> list[bytes | None]:
        """The hash of each part; empty if the list was certified without shards."""
        return [
            each.digest() if part.is_hashed or each.members else None
            for part, each in zip(self._header.parts, self._hashes, strict=False)
        ]

    def digest(self) -> bytes:
        """The hash of all rows so far."""
        return hash_of_shards(self.of_parts()) if self._header.parts else self._hashes[0].digest()


def pack_chunk(rows: Iterable[FinalRow], header: ListHeader = NO_HEADER) -> bytes:
    """The bytes under which rows are stored and sent. Only the first chunk takes a header."""
    # Trailing defaults are omitted, as in the lists that are already stored.
    content: object = [
        row
        if row.band_totals
        else row[: 8 if row.vacant_seats else 7 if row.part else 6 if row.groups else 5]
        for row in rows
    ]
    if header != NO_HEADER:
        content = {**header._asdict(), "rows": content}
    return zstandard.ZstdCompressor(level=3, write_checksum=True).compress(_pack(content))


def unpack_chunk(data: bytes) -> list[FinalRow]:
    """The rows in a chunk.

    Raises:
        ValueError: it is no chunk of rows.
    """
    return _unpack(data, _decoded)[1]


def split_chunk(data: bytes) -> tuple[ListHeader, list[msgspec.Raw]]:
    """The header in a chunk and its undecoded rows, which is much faster than `unpack_chunk`.

    Raises:
        ValueError: it is no chunk of rows.
    """
    return _unpack(data, _undecoded)


def row_in(data: bytes, position: int) -> FinalRow:
    """One row of a chunk without a header, faster than by `split_chunk`. Raises ValueError."""
    packed, unpacker = _decompressed(data), msgpack.Unpacker()
    unpacker.feed(_ARRAY_16 + position.to_bytes(2))  # of the preceding rows, to skip them at once
    unpacker.feed(memoryview(packed)[3 if packed[:1] == _ARRAY_16 else 1 :])
    try:
        unpacker.skip()
        return msgspec.convert(unpacker.unpack(), FinalRow)
    except msgpack.UnpackException as error:
        raise ValueError(f"row {position} of a chunk of the final standings is missing") from error


def _decompressed(data: bytes) -> bytes:
    try:
        return zstandard.ZstdDecompressor().decompress(data, max_output_size=CHUNK_BYTES_MAX)
    except (zstandard.ZstdError, TypeError) as error:
        raise ValueError(f"cannot read a chunk of the final standings: {error}") from error


def _unpack(data: bytes, decoder: msgspec.msgpack.Decoder[Any]) -> tuple[ListHeader, list[Any]]:
    packed = _decompressed(data)
    try:
        content = decoder.decode(packed)
    except ValueError as error:
        raise ValueError(f"cannot read a chunk of the final standings: {error}") from error
    if isinstance(content, list):
        return NO_HEADER, content
    return ListHeader(content.rewards, content.parts, content.order), content.rows


def without_names(data: bytes, erased: Callable[[bytes], bool]) -> bytes | None:
    """A chunk without the names that were erased; None where it holds none of them.

    Raises:
        ValueError: it is no chunk of rows.
    """
    header, rows = _unpack(data, _decoded)
    kept = [row.erased() if row.member is not None and erased(row.member) else row for row in rows]
    return None if kept == rows else pack_chunk(kept, header)
