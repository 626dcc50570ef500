"""Merged ranks equal the plain order by name, whichever rows lose their names and when."""

from random import Random
from types import SimpleNamespace

import pytest

from agent.boards.final_order import Doubts, RowOrder
from agent.boards.final_rows import FinalRow
from agent.boards.score_encoding import ScoreEncoding
from agent.boards.tie_positions import TiePosition, position_cell
from agent.shards import shard_of
from agent.store.final_keys import KeyReader, Merge


class Ring:
    """The copies of all shards, with the position cells that they have written."""

    def __init__(self, rows, shards, low):
        self.merge = Merge(("member", low, 0, 0, 1), 0, b"%d" % shards)
        self.order = RowOrder(ScoreEncoding(*self.merge.order))
        self.cells = {}
        self.copies = [
            [row for row in rows if shard_of(row.member, shards) == shard]
            for shard in range(shards)
        ]

    def reader(self, shard):
        rows = self.copies[shard]
        copy = SimpleNamespace(
            row=rows.__getitem__,
            stored_row=rows.__getitem__,
            origins=lambda number: rows[number].origins or {},
            copy=SimpleNamespace(members=len(rows)),
            snapshot=SimpleNamespace(slots_of=lambda _, digest: self.cells.get(digest, ())),
        )
        return KeyReader(copy, self.merge, shard, len(self.copies), {})

    def cuts(self, key):
        return [self.reader(shard).cut(key) for shard in range(len(self.copies))]

    def erase(self, shard, number, *, records):
        row = self.copies[shard][number]
        if records and row.member is not None:
            ahead, guesses = zip(*self.cuts(self.reader(shard).key(number)), strict=True)
            position = TiePosition(ahead, any(guesses))
            key, value = position_cell(row.member_digest, 0, self.merge.hash, position)
            self.cells[key[1]] = [(key[2], value)]
        self.copies[shard][number] = row.erased()

    def split(self):
        shards = len(self.copies)
        former, self.copies = self.copies, [[] for _ in range(2 * shards)]
        self.merge = self.merge._replace(hash=b"%d" % (2 * shards))
        for shard, rows in enumerate(former):
            for number, row in enumerate(rows):
                origins = {**(row.origins or {}), shards: number}
                new = shard if row.member is None else shard_of(row.member, 2 * shards)
                self.copies[new].append(row._replace(origins=origins))

    def merged(self):
        """Each row with its key and whether its rank is uncertain, as on a page."""
        keys = [
            [*map(self.reader(shard).key, range(len(rows)))]
            for shard, rows in enumerate(self.copies)
        ]
        doubts = Doubts(self.order)
        return [
            (self.copies[key.shard][key.number], key, doubts.add(key))
            for key in self.order.merged(keys)
        ]


@pytest.mark.parametrize("lost", [0, 0.3])
@pytest.mark.parametrize("seed", range(24))
def test_every_rank_is_right_or_marked_uncertain(seed, lost):
    chance, low = Random(seed), seed % 2 == 1
    members = sorted((chance.randrange(3), chance.randbytes(3).hex()) for _ in range(30))
    rows = [
        FinalRow(rank, score, None, name.encode(), b"salt")
        for rank, (score, name) in enumerate(members if low else members[::-1], 1)
    ]
    ring = Ring(rows, chance.choice((1, 2, 4)), low)
    for step in range(20):
        _, key, _ = chance.choice(ring.merged())
        records, is_split = chance.random() >= lost, step % 7 == 6 and chance.random() < 0.6
        if is_split:
            ring.split()
        else:
            ring.erase(key.shard, key.number, records=records)
        merged = ring.merged()
        for rank, (row, key, is_uncertain) in enumerate(merged, 1):
            assert lost or (row.rank, is_uncertain) == (rank, False)
            if row.member is not None:
                ahead, guesses = zip(*ring.cuts(key), strict=True)
                assert is_uncertain or row.rank == rank
                assert any(guesses) or row.rank == 1 + sum(ahead)


@pytest.mark.parametrize("seed", range(12))
def test_erasure_moves_nobody_in_a_tie_with_lost_positions(seed):
    chance = Random(seed)
    names = sorted((chance.randbytes(3).hex().encode() for _ in range(30)), reverse=True)
    ring = Ring(
        [FinalRow(rank, 1, None, name, b"salt") for rank, name in enumerate(names)], 4, False
    )
    keys = [key for _, key, _ in ring.merged()]
    chance.shuffle(keys)
    for key in keys[:8]:
        ring.erase(key.shard, key.number, records=False)
    before = [row.rank for row, _, _ in ring.merged()]
    for key in keys[8:]:
        ring.erase(key.shard, key.number, records=True)
        assert [row.rank for row, _, _ in ring.merged()] == before
