"""Makes, fetches and deletes copies of final standings, and lists later changes.

Scans run on threads, and copies are stored in chunks, each an operation of its own, so that no
write waits long.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterator
from concurrent.futures import ThreadPoolExecutor
from functools import partial
from itertools import islice

import structlog

from agent.boards.bans import Bans
from agent.boards.catalog import BoardWindow
from agent.boards.erasures import Erasures
from agent.boards.final_rows import (
    CHUNK_ROWS,
    FinalHash,
    pack_chunk,
    split_chunk,
    unpack_chunk,
    without_names,
)
from agent.boards.finals import Certificate
from agent.boards.windows.retention_marks import window_fields
from agent.finals.standings import (
    LateList,
    Ordered,
    Paced,
    Summed,
    differences,
    entry_writers,
    summed,
)
from agent.finals.steps import Copied, CopyStandings
from agent.replica.final_marks import DeleteFinalChunks, StoreFinalChunks
from agent.replica.state import State
from agent.store.commit_queue import CommitQueue
from agent.store.final_copy import CopyReader
from agent.store.finals import Held, chunk_of, final_in, hashes_of, held_late, held_of, rows_of
from agent.store.pace import Pace
from agent.store.readers import Readers
from agent.store.snapshot import SqliteSnapshot

logger = structlog.get_logger()

CHUNKS_AT_ONCE = 2  # of a final's standings, in one transaction
REST_S = 0.02  # between two such transactions

Fetch = Callable[[bytes, bytes, int], Awaitable[bytes | None]]
"""(space, hash, number) -> a chunk of a final from a peer, unchecked; None if none has it."""


class Copies:
    """Makes, fetches and deletes copies of standings.

    Args:
        queue: stores them.
        readers: of the certifier alone.
        fetch: gets chunks from peers.
    """

    def __init__(self, queue: CommitQueue, readers: Readers, fetch: Fetch) -> None:
        self._queue = queue
        self._readers = readers
        self._fetch = fetch
        self.scans = 0
        self.late: dict[bytes, LateList] = {}
        # By window, at the comparison: hash of its final, `hidden_sum`, number of erased names.
        self._listed: dict[bytes, tuple[bytes, int, int]] = {}
        self._bans = Bans()  # at the last comparison
        self.unreadable: set[Held] = set()  # found since `drop_unreadable`

    async def sum_of(self, placed: BoardWindow, state: State) -> Summed:
        """Read the sum over the digests of a window's standings.

        Raises:
            StoreError: the file can't be read.
        """
        self.scans += 1
        return await self._readers.read(lambda snapshot: summed(snapshot, placed, state, Pace()))

    async def make(self, copy: CopyStandings) -> Copied | None:
        """Copy standings; None, and nothing is stored, where they have another digest by now.

        Raises:
            Refused, Indefinite: a part was not stored.
            StoreError: the file can't be read.
        """
        self.scans += 1
        ordered = await self._readers.read(
            lambda snapshot: Ordered(snapshot, copy.window, copy.state, Pace())
        )
        # Cancellation does not stop a running step, and closing SQLite under it crashes the
        # process. One thread therefore runs the steps and then the close.
        thread = ThreadPoolExecutor(1, "tallyring-copy")
        run = partial(asyncio.get_running_loop().run_in_executor, thread)
        try:
            if not copy.fits(ordered.summed.total):
                return None
            hash_ = await run(ordered.hash, copy.key, Pace())
            parts = copied_parts(copy, ordered, hash_, pace=Pace())
            while (part := await run(next, parts, None)) is not None:
                await self._queue.submit(part)
                await asyncio.sleep(REST_S if part.members is None else 0)
        finally:
            thread.submit(ordered.close)
            thread.shutdown(wait=False)
        return Copied(hash_, ordered.summed.lsn)

    async def get(self, space: bytes, certificate: Certificate) -> bool:
        """Fetch the rows of a certificate from peers; returns whether all of them are here.

        Raises:
            Refused, Indefinite: a part was not stored.
        """
        fetched = Fetched(space, certificate, self._queue.state.erased)
        for number in range(fetched.last + 1):
            here = partial(chunk_of, space=space, hash_=certificate.hash, number=number)
            chunk = await self._readers.read(here)  # of a fetch that was cut
            chunk = chunk or await self._fetch(space, certificate.hash, number)
            if chunk is None:
                return False
            try:
                kept = await asyncio.to_thread(fetched.take, number, chunk)
            except ValueError as error:
                logger.warning("final_refused", **window_fields(space), error=str(error))
                await self._discard_parts(space)
                return False
            await self._queue.submit(kept)
        return True

    async def _discard_parts(self, space: bytes, *unreadable: Held) -> None:
        """Delete copies of which rows are missing, or can't be read."""
        held = await self._readers.read(lambda snapshot: held_of(snapshot, space))
        await self.discard(space, {copy.hash for copy in held if copy not in unreadable})

    async def drop_unreadable(self) -> list[bytes]:
        """Delete damaged copies whose rows are to be fetched again; returns their windows.

        Rows are fetched of finals in force, and from others: else the rest of a copy is all there
        is.

        Raises:
            Refused, Indefinite: a copy was not removed.
            StoreError: the file can't be read.
        """
        dropped = []
        for held in sorted(self.unreadable):
            in_force = await self._readers.read(partial(_in_force, held=held))
            if in_force and len(self._queue.state.ring.names()) > 1:
                await self._discard_parts(held.space, held)
                dropped.append(held.space)
            self.unreadable.discard(held)
        return dropped

    async def discard(self, space: bytes, kept: Collection[bytes]) -> None:
        """Delete copies that became no final: all but those of these hashes.

        Raises:
            Refused, Indefinite: nothing was removed.
        """
        hashes = await self._readers.read(lambda snapshot: hashes_of(snapshot.connection, space))
        if hashes - set(kept):
            await self._queue.submit(DeleteFinalChunks(space, tuple(sorted(kept))))

    def compared_hash(self, space: bytes) -> bytes:
        """The hash of the final standings that `late[space]` was computed from."""
        return self._listed[space][0]

    async def list_late(self) -> None:
        """Compare live standings with their finals, where they have changed since.

        Raises:
            StoreError: the file can't be read.
        """
        state = self._queue.state
        if state.bans is not self._bans:  # the tables say which finals a lifted ban makes late
            await self._readers.flush()
            self._bans = state.bans
        listed = await self._readers.read(
            lambda snapshot: [
                held
                for held in held_late(snapshot)
                if not state.marks.collects(held.space) and _in_force(snapshot, held)
            ]
        )
        for space in self.late.keys() - {held.space for held in listed}:
            del self.late[space]  # another version is in force now
        for held in listed:
            space, known = held.space, self.late.get(held.space)
            touched = max(state.touched.get(space, 0), state.touched_floor)
            placed = state.catalog.placed(space)
            if placed is None or state.marks.collects(space):
                self.late.pop(space, None)
                continue
            of = held.hash, state.bans.hidden_sum(placed.board.name), len(state.erased)
            if known is not None and known.lsn >= touched and self._listed[space] == of:
                continue
            try:
                late = await self._readers.read(
                    partial(_read_late, held=held, placed=placed, state=state)
                )
            except ValueError as error:
                logger.warning("final_unreadable", **window_fields(space), error=str(error))
                self.unreadable.add(held)
                continue
            self.scans += late is not None
            if late is not None:
                self.late[space], self._listed[space] = late, of


def _in_force(snapshot: SqliteSnapshot, held: Held) -> bool:
    """Whether a copy is the one of its window's final."""
    certificate = final_in(snapshot, held.space).in_force
    return certificate is not None and certificate.hash == held.hash


def _read_late(
    snapshot: SqliteSnapshot, held: Held, placed: BoardWindow, state: State
) -> LateList | None:
    if not _in_force(snapshot, held):
        return None
    rows = rows_of(snapshot, held.space, held.hash)
    writers_of = partial(entry_writers, snapshot, held.space)
    rewards = CopyReader(snapshot, held).rewards()
    groupings = () if rewards is None else rewards.groups
    return differences(snapshot, placed, state, rows, Pace(), writers_of, groupings)


def last_chunk(members: int, chunk_rows: int) -> int:
    """The number of a final's last chunk, from 0: without rows it has an empty one."""
    return max(0, -(-members // chunk_rows) - 1)


def copied_parts(
    copy: CopyStandings,
    ordered: Ordered,
    hash_: bytes,
    *,
    chunk_rows: int = CHUNK_ROWS,
    at_once: int = CHUNKS_AT_ONCE,
    pace: Paced = lambda: None,
) -> Iterator[StoreFinalChunks]:
    """The operations that store sorted standings, `at_once` chunks each."""
    space, erased = copy.window.space, copy.state.erased
    rows, (_, members, lsn) = ordered.rows(copy.key, pace), ordered.summed
    numbers = range(last_chunk(members, chunk_rows) + 1)
    for start in numbers[::at_once]:
        part = numbers[start : start + at_once]
        chunks = tuple(
            (number, pack_chunk(islice(rows, chunk_rows), None if number else ordered.rewards))
            for number in part
        )
        whole = members if part[-1] == numbers[-1] else None
        yield StoreFinalChunks(space, hash_, chunks, erased, whole, lsn=lsn, bans=copy.state.bans)


class Fetched:
    """Checks the rows of a certificate as they come: `take` each chunk from 0 to `last`.

    Args:
        erased: their names are not kept.
        chunk_rows: how many rows a chunk has.
    """

    def __init__(
        self,
        space: bytes,
        certificate: Certificate,
        erased: Erasures,
        chunk_rows: int = CHUNK_ROWS,
    ) -> None:
        self._space = space
        self._certificate = certificate
        self._erased = erased
        self._checking = FinalHash(space)
        self.last = last_chunk(certificate.members, chunk_rows)

    def take(self, number: int, chunk: bytes) -> StoreFinalChunks:
        """Check the next chunk and return the operation that stores it.

        Raises:
            ValueError: it can't be read, or the rows are not those of the certificate.
        """
        certificate = self._certificate
        rows = unpack_chunk(chunk)
        kept = without_names(chunk, self._erased.closed) or chunk
        if not number:
            self._checking = FinalHash(self._space, split_chunk(chunk)[0])
        for row in rows:
            self._checking.add(row)
        members = None if number < self.last else certificate.members
        checked = self._checking.digest(), self._checking.members
        if members is not None and checked != (certificate.hash, members):
            raise ValueError("the rows do not match the certificate")
        return StoreFinalChunks(
            self._space, certificate.hash, ((number, kept),), self._erased, members, late=True
        )
