"""Rows of a final: their order, hash and stored form.

A final is a list of rows, best first, in chunks of CHUNK_ROWS. Its hash goes over every row's rank,
score, time and the salted digest of its member, so that an erased member's name and salt can be
removed from a row without changing the hash, and anyone who has the rows can check it:

    member's digest   sha256(salt + name)
    row's digest      sha256(msgpack [rank, score, reached_ms or nil, member's digest])
    hash              sha256("tallyring final 1" + space + all rows' digests)

On a board with bands or groups, `sha256(Rewards.packed())` precedes the rows' digests, and a row
with groups adds the map of its groups as a fifth element. The first chunk is then a map that also
holds the `Rewards`; every other chunk is a list of rows. After a split, the rows' `origins` follow
in a second zstd frame, which older versions ignore, and then its length and a marker.

A salt follows from the name and a key that only the ring has, so that all agents make the same rows
and a reader can not guess names from digests.
"""

from __future__ import annotations

import struct
from collections.abc import Callable, Iterable, Iterator
from hashlib import blake2b, sha256
from typing import TYPE_CHECKING, Annotated, Any, Generic, NamedTuple, TypeVar

import msgpack
import msgspec
import zstandard

from agent.boards.final_rewards import Rewards
from agent.crdt.total import NEVER_MS

if TYPE_CHECKING:  # the rules, which a command that verifies a file does without
    from agent.boards.rules.base import Standing

CHUNK_ROWS = 1_000
CHUNK_BYTES_MAX = 2**20  # unpacked: a row with the longest name and four groups has under 900 bytes
SALT_BYTES = 16
SUM_MODULUS = 2**256  # of the sum over the digests of live standings
HASH_BYTES = 32
_HEADER = b"tallyring final 1"
_SHARDS_HEADER = b"tallyring final of shards 1"
_ORIGINS_MARKER = b"origins1"
_NUMBERS = struct.Struct(">qq")


class FinalRow(NamedTuple):
    """One member of a final.

    reached_ms: when its score was reached; None on boards that keep no time.
    member: its name; None once it was erased.
    proof: the salt of its name; the member's digest itself once it was erased.
    groups: its value in each grouping, sorted by name; None if it has none. An erasure keeps them.
    origins: by former shard count, the row's number before each split. Not hashed.
    """

    rank: int
    score: int
    reached_ms: int | None
    member: bytes | None
    proof: bytes
    groups: dict[str, str] | None = None
    origins: dict[int, int] | None = None

    @property
    def member_digest(self) -> bytes:
        """What of the member goes into the row's digest."""
        return self.proof if self.member is None else sha256(self.proof + self.member).digest()

    @property
    def digest(self) -> bytes:
        """The digest of the row."""
        fields = [self.rank, self.score, self.reached_ms, self.member_digest]
        return sha256(msgpack.packb([*fields, self.groups] if self.groups else fields)).digest()

    def erased(self) -> FinalRow:
        """The row without its name."""
        return self._replace(member=None, proof=self.member_digest)


RowT = TypeVar("RowT")
_Rows = Annotated[list[RowT], msgspec.Meta(max_length=CHUNK_ROWS)]


class _FirstChunk(msgspec.Struct, Generic[RowT]):
    rewards: Rewards
    rows: _Rows[RowT]


_decoded = msgspec.msgpack.Decoder(_Rows[FinalRow] | _FirstChunk[FinalRow])
_undecoded = msgspec.msgpack.Decoder(_Rows[msgspec.Raw] | _FirstChunk[msgspec.Raw])
_origins = msgspec.msgpack.Decoder(_Rows[dict[int, int] | None])
decode_row: Callable[[msgspec.Raw], FinalRow] = msgspec.msgpack.Decoder(FinalRow).decode
"""Decode one row of `split_chunk`, without `origins`, or raise ValueError."""


def standing_digest(
    member: bytes, standing: Standing | None, groups: dict[str, str] | None = None
) -> int:
    """What one member adds to a window's sum of standings, modulo SUM_MODULUS."""
    if standing is None:
        return 0
    content = _NUMBERS.pack(standing.score, standing.reached_ms) + member
    if groups:
        content += b"\0" + msgpack.packb(groups)
    return int.from_bytes(blake2b(content, digest_size=32).digest())


def salt_of(space: bytes, member: bytes, key: bytes) -> bytes:
    """The salt of a member in a window's final."""
    return blake2b(space + b"\0" + member, digest_size=SALT_BYTES, key=key).digest()


def ranked_rows(
    ordered: Iterable[tuple[int, int, bytes] | tuple[int, int, bytes, bytes | None]],
    space: bytes,
    key: bytes,
    *,
    shared: bool,
) -> Iterator[FinalRow]:
    """The rows of a final.

    Args:
        ordered: (score, time reached, member) and optionally its packed groups, best first.
        shared: whether equal scores share the best of their ranks.
    """
    rank, before = 0, None
    for place, (score, reached_ms, member, *packed) in enumerate(ordered, 1):
        if not shared or score != before:
            rank = place
        before = score
        reached = None if reached_ms == NEVER_MS else reached_ms
        groups = msgpack.unpackb(packed[0]) if packed and packed[0] else None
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


def pack_chunk(rows: Iterable[FinalRow], rewards: Rewards | None = None) -> bytes:
    """The bytes under which rows are kept and sent. Only the first chunk takes `rewards`."""
    rows = list(rows)
    content: object = [row[:6] if row.groups else row[:5] for row in rows]  # older versions read 5
    if rewards is not None:
        content = {"rewards": msgspec.to_builtins(rewards), "rows": content}
    compress = zstandard.ZstdCompressor(level=3, write_checksum=True).compress
    data = compress(msgpack.packb(content))
    if any(row.origins for row in rows):
        origins = compress(msgpack.packb([row.origins for row in rows]))
        data += origins + len(origins).to_bytes(4) + _ORIGINS_MARKER
    return data


def unpack_chunk(data: bytes) -> list[FinalRow]:
    """The rows in a chunk.

    Raises:
        ValueError: it is no chunk of rows.
    """
    rows = _unpack(data, _decoded)[1]
    if origins := origins_in(data):
        return [row._replace(origins=each) for row, each in zip(rows, origins, strict=True)]
    return rows


def origins_in(data: bytes) -> list[dict[int, int] | None]:
    """The `origins` of each row in a chunk; empty if it has none. ValueError if corrupt."""
    if not data.endswith(_ORIGINS_MARKER):
        return []
    end = len(data) - len(_ORIGINS_MARKER) - 4
    origins: list[dict[int, int] | None]
    origins = _decode(data[end - int.from_bytes(data[end : end + 4]) : end], _origins)
    return origins


def split_chunk(data: bytes) -> tuple[Rewards | None, list[msgspec.Raw]]:
    """The rewards in a chunk and its undecoded rows, which is much faster than `unpack_chunk`.

    Raises:
        ValueError: it is no chunk of rows.
    """
    return _unpack(data, _undecoded)


def _unpack(data: bytes, decoder: msgspec.msgpack.Decoder[Any]) -> tuple[Rewards | None, list[Any]]:
    content = _decode(data, decoder)
    return (None, content) if isinstance(content, list) else (content.rewards, content.rows)


def _decode(frame: bytes, decoder: msgspec.msgpack.Decoder[Any]) -> Any:
    try:
        packed = zstandard.ZstdDecompressor().decompress(frame, max_output_size=CHUNK_BYTES_MAX)
        return decoder.decode(packed)
    except (zstandard.ZstdError, ValueError) as error:
        raise ValueError(f"cannot read a chunk of the final standings: {error}") from error


def without_names(data: bytes, erased: Callable[[bytes], bool]) -> bytes | None:
    """A chunk without the names that were erased; None where it holds none of them.

    Raises:
        ValueError: it is no chunk of rows.
    """
    rows = unpack_chunk(data)
    kept = [row.erased() if row.member is not None and erased(row.member) else row for row in rows]
    return None if kept == rows else pack_chunk(kept, split_chunk(data)[0])
