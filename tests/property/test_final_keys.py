"""Converted ranks break ties by name, regardless of which names were erased and when."""

from functools import cached_property
from random import Random

import msgpack
import pytest
import zstandard

from agent.boards.finals.protocol import Certificate
from agent.boards.finals.rows import FinalRow, hash_of_shards, pack_chunk
from agent.finals.conversion.certificates import OldShard, OldVersion, OldWindow
from agent.finals.conversion.rows import OldRows, merged_rows
from agent.shards import shard_of

GUESSED, EXACT = 1, 2


class OldRing:
    """The rows of all shards and their position cells, as version 0.3 stored them.

    Each row's `rank` is its true overall rank. A row is paired with its index before each split.
    """

    def __init__(self, rows, shards, low):
        self.order = ("member", low, 0, 0, 1)
        self.cells = {}
        self.copies = [
            [(row, {}) for row in rows if shard_of(row.member, shards) == shard]
            for shard in range(shards)
        ]

    @property
    def version(self):
        shards = [OldShard(OldWindow([], True, {}, {}, {})) for _ in self.copies]
        hash_ = bytes([len(shards)]) * 32
        return OldVersion(0, shards, [Certificate(0, hash_, len(rows), 1) for rows in self.copies])

    def read(self, shard, _hash, _number):
        rows, origins = zip(*self.copies[shard], strict=True)
        chunk = pack_chunk(rows)
        if any(origins):
            trailer = zstandard.compress(msgpack.packb(origins))
            chunk += trailer + len(trailer).to_bytes(4) + b"origins1"
        return OldRows(chunk, self.cells)

    @cached_property
    def merged(self):
        return [*merged_rows(self.version, self.order, self.read)[1]]

    def erase(self, true_rank, *, records):
        merged = self.merged
        row = next(row for row in merged if row.part.rank == true_rank)
        shards = [each.part.shard for each in merged[: row.rank - 1]]
        ahead = [shards.count(shard) for shard in range(len(self.copies))]
        if records and row.member is not None:
            slot = b"Z" + bytes(4) + hash_of_shards(self.version.hashes)[:8]
            value = GUESSED if row.part.is_uncertain else EXACT, 0, msgpack.packb(ahead)
            self.cells[row.member_digest] = [(slot, value)]
        rows, number = self.copies[row.part.shard], ahead[row.part.shard]
        rows[number] = rows[number][0].erased(), rows[number][1]
        del self.merged

    def split(self):
        shards = len(self.copies)
        former, self.copies = self.copies, [[] for _ in range(2 * shards)]
        for shard, rows in enumerate(former):
            for number, (row, origins) in enumerate(rows):
                new = shard if row.member is None else shard_of(row.member, 2 * shards)
                self.copies[new].append((row, {**origins, shards: number}))
        vars(self).pop("merged", None)


@pytest.mark.parametrize("lost", [0, 0.3])
@pytest.mark.parametrize("seed", range(24))
def test_every_rank_is_right_or_marked_uncertain(seed, lost):
    rng, low = Random(seed), seed % 2 == 1
    members = sorted((rng.randrange(3), rng.randbytes(3).hex()) for _ in range(30))
    rows = [
        FinalRow(rank, score, None, name.encode(), b"salt")
        for rank, (score, name) in enumerate(members if low else members[::-1], 1)
    ]
    ring = OldRing(rows, rng.choice((1, 2, 4)), low)
    for step in range(20):
        if step % 7 == 6 and rng.random() < 0.6:
            ring.split()
        else:
            ring.erase(rng.choice(rows).rank, records=rng.random() >= lost)
        merged = ring.merged
        assert [row.rank for row in merged] == [row.rank for row in rows]
        for row in merged:
            _, true_rank, is_uncertain = row.part
            assert lost or (row.rank, is_uncertain) == (true_rank, False)
            assert row.member is None or is_uncertain or row.rank == true_rank


@pytest.mark.parametrize("seed", range(12))
def test_erasure_moves_nobody_in_a_tie_with_lost_positions(seed):
    rng = Random(seed)
    names = sorted((rng.randbytes(3).hex().encode() for _ in range(30)), reverse=True)
    rows = [FinalRow(rank, 1, None, name, b"salt") for rank, name in enumerate(names, 1)]
    ring = OldRing(rows, 4, False)
    rng.shuffle(rows)
    for row in rows[:8]:
        ring.erase(row.rank, records=False)
    before = [row.part.rank for row in ring.merged]
    for row in rows[8:]:
        ring.erase(row.rank, records=True)
        assert [row.part.rank for row in ring.merged] == before
