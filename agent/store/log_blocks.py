"""Log blocks: the keys of the stored cells, in the order of their lsns.

    log_blocks   one row per BLOCK_LSNS consecutive lsns, with the key of each cell that got one
    log_stale    for such a block, a bitmap of the entries whose cell has changed or is deleted

Whatever changes `cells` calls `update_log` afterwards, in the same transaction. A flush thus
appends a few large rows, where an index on `lsn` would change two random pages for each cell. A
block is compacted once half of its entries are stale, so the log holds fewer than two entries per
cell. Stale entries still contain names: `purge_log` removes them all.

Both tables are derived from `cells` and have checksums. A corrupt block is read from `cells`
instead, by a full scan. A corrupt bitmap counts as empty, so readers must compare each entry's lsn
with that of its cell, as stored_log.py does.
"""

from __future__ import annotations

import sqlite3
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from itertools import groupby
from operator import itemgetter
from typing import TypeAlias
from zlib import crc32

import msgspec

from agent.store.backup_format import Progress, no_progress

BLOCK_LSNS = 1_024  # part of the file format
_CHECKSUM_BYTES = 4
_DIGEST_MODULUS = 1_000_003  # keeps a sum over all cells within 64 bits

Entry: TypeAlias = tuple[int, int, bytes, bytes]
"""(lsn, run, member, slot)"""

_encode = msgspec.msgpack.Encoder().encode
_decode = msgspec.msgpack.Decoder(list[Entry]).decode
_BLOCKS = "FROM log_blocks LEFT JOIN log_stale USING (number)"
_BITMAP = "CAST(bitmap AS BLOB)"
# Corrupt cells may hold any type. Without an lsn they are in no block until they are repaired.
_LOGGED_CELLS = "FROM cells WHERE typeof(lsn) = 'integer' AND lsn > 0"
_CELL_ENTRIES = (
    f"SELECT lsn, CAST(space AS INTEGER), CAST(member AS BLOB), CAST(slot AS BLOB) {_LOGGED_CELLS}"
)


def blocks_after(db: sqlite3.Connection, lsn: int) -> Iterator[list[Entry]]:
    """Yield the entries above an lsn that are not marked stale, in non-empty blocks."""
    number = (lsn + 1) // BLOCK_LSNS
    query = (
        f"SELECT number, CAST(entries AS BLOB), {_BITMAP} {_BLOCKS}"
        " WHERE number >= ? ORDER BY number LIMIT 1"
    )
    while row := db.execute(query, (number,)).fetchone():
        number, sealed, bitmap = row
        entries = _stored_entries(number, sealed, _stale_bits(number, bitmap))
        if entries is None:
            entries = _scanned_entries(db, number)
        if entries and entries[0][0] <= lsn:
            entries = [entry for entry in entries if entry[0] > lsn]
        if entries:
            yield entries
        number += 1


def scan_for(db: sqlite3.Connection, lsns: Sequence[int]) -> list[Entry]:
    """The entries of the cells that have these lsns, by a full scan."""
    query = f"{_CELL_ENTRIES} AND lsn IN ({', '.join('?' * len(lsns))})"
    return db.execute(query, lsns).fetchall()


def update_log(db: sqlite3.Connection, added: Iterable[Entry], stale_lsns: Iterable[int]) -> None:
    """Record changes that were just made to `cells`.

    Args:
        added: an entry for each cell that was written, with an lsn above all earlier ones.
        stale_lsns: the previous lsns of the cells that were overwritten or deleted.
    """
    stale, appended = defaultdict[int, int](int), defaultdict[int, list[Entry]](list)
    for lsn in stale_lsns:
        stale[lsn // BLOCK_LSNS] |= 1 << lsn % BLOCK_LSNS
    for entry in added:
        appended[entry[0] // BLOCK_LSNS].append(entry)
    query, bitmaps = f"SELECT CAST(size AS INTEGER), {_BITMAP} {_BLOCKS} WHERE number = ?", []
    for number in sorted(stale.keys() | appended.keys()):
        size, bitmap = db.execute(query, (number,)).fetchone() or (0, None)
        bits = stale[number] | _stale_bits(number, bitmap)
        if number in appended or 2 * bits.bit_count() >= (size or 0):
            _rewrite(db, number, bits, sorted(appended.pop(number, ()), key=itemgetter(0)))
        else:
            bitmaps.append((number, _sealed(number, bits.to_bytes(BLOCK_LSNS // 8, "little"))))
    db.executemany("REPLACE INTO log_stale VALUES (?, ?)", bitmaps)


def purge_log(db: sqlite3.Connection, progress: Progress = no_progress) -> None:
    """Leave exactly one entry for each cell, and so no name of a deleted one. In a transaction."""
    count = digest = 0
    query = f"SELECT CAST(entries AS BLOB), {_BITMAP} {_BLOCKS} WHERE number = ?"
    (listed,) = db.execute("SELECT json_group_array(number) FROM log_blocks").fetchone()
    numbers = msgspec.json.decode(listed, type=list[int])
    for done, number in enumerate(numbers):
        progress("log_blocks", done, len(numbers))
        sealed, bitmap = db.execute(query, (number,)).fetchone()
        entries = _stored_entries(number, sealed, _stale_bits(number, bitmap))
        if entries is None or bitmap is not None:
            entries = entries or []
            _store(db, number, entries)
        count += len(entries)
        digest += sum([entry[0] % _DIGEST_MODULUS for entry in entries])
    query = f"SELECT count(*), ifnull(sum(lsn % {_DIGEST_MODULUS}), 0) {_LOGGED_CELLS}"
    if db.execute(query).fetchone() != (count, digest):  # a block, bitmap or cell was corrupt
        rebuild_log(db, progress)


def rebuild_log(db: sqlite3.Connection, progress: Progress = no_progress) -> None:
    """Write the whole log from `cells`. In a transaction."""
    (cells,) = db.execute("SELECT ifnull(max(cells + 0), 0) FROM state").fetchone()
    db.execute("DELETE FROM log_blocks")
    db.execute("DELETE FROM log_stale")
    done, in_order = 0, db.execute(f"{_CELL_ENTRIES} ORDER BY lsn")
    for number, block in groupby(in_order, lambda entry: entry[0] // BLOCK_LSNS):
        entries = [*block]
        _store(db, number, entries)
        done += len(entries)
        progress("log_blocks", done, max(cells, done) + 1)


def _rewrite(db: sqlite3.Connection, number: int, stale_bits: int, added: list[Entry]) -> None:
    query = "SELECT CAST(entries AS BLOB) FROM log_blocks WHERE number = ?"
    row = db.execute(query, (number,)).fetchone()
    kept = [] if row is None else _stored_entries(number, row[0], stale_bits)
    _store(db, number, _scanned_entries(db, number) if kept is None else kept + added)


def _store(db: sqlite3.Connection, number: int, entries: Sequence[Entry]) -> None:
    db.execute("DELETE FROM log_stale WHERE number = ?", (number,))
    if entries:
        row = (number, len(entries), _sealed(number, _encode(entries)))
        db.execute("REPLACE INTO log_blocks VALUES (?, ?, ?)", row)
    else:
        db.execute("DELETE FROM log_blocks WHERE number = ?", (number,))


def _stored_entries(number: int, sealed: bytes | None, stale_bits: int) -> list[Entry] | None:
    """A block's entries without the stale ones; None if it is corrupt."""
    if (data := _unsealed(number, sealed)) is None:
        return None
    if not stale_bits:
        return _decode(data)
    digits, first = f"{stale_bits:0{BLOCK_LSNS}b}"[::-1], number * BLOCK_LSNS
    return [entry for entry in _decode(data) if digits[entry[0] - first] == "0"]


def _scanned_entries(db: sqlite3.Connection, number: int) -> list[Entry]:
    query = f"{_CELL_ENTRIES} AND lsn / {BLOCK_LSNS} = ? ORDER BY lsn"
    return db.execute(query, (number,)).fetchall()


def _stale_bits(number: int, bitmap: bytes | None) -> int:
    return int.from_bytes(_unsealed(number, bitmap) or b"", "little")


def _sealed(number: int, data: bytes) -> bytes:
    """Prefix data with a checksum that also covers its block's number."""
    return crc32(data, number).to_bytes(_CHECKSUM_BYTES) + data


def _unsealed(number: int, sealed: bytes | None) -> bytes | None:
    data = (sealed or b"")[_CHECKSUM_BYTES:]
    return data if data and sealed == _sealed(number, data) else None
