"""Range calls: compare pages of cells with a peer, fetch cells, offer cells.

    compare = [0, space, after, upto, cells, sum, log, read to]
              -> [sender, same, upto, following, read to, damaged, incs, rows]
    fetch   = [1, [[space, member, slot, inc, seq], ...]]
              -> [sender, spaces, incs, [[covered, row], ...]]
    offer   = [2, spaces, incs, rows]
              -> [sender, changed]
    place   = [member, slot]: after, upto (null: the end of the space), each of damaged
    row     = as in an exchange (agent/gossip/wire.py); a response to compare adds one part:
              whether the caller has read the log beyond it

They are calls of Kind.RANGE; agent/repair/page_compare.py explains them. A corrupt cell is never
sent.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Collection, Sequence
from typing import Any

from agent.boards.erasures import KEY_MEMBER, Erasures, id_of, tombstone_cell
from agent.crdt.cell import Row
from agent.crdt.fingerprint import fits
from agent.crdt.space import ERASED_SPACE
from agent.gossip.client import Client, call_peer
from agent.gossip.frame import (
    Call,
    Kind,
    array,
    boolean,
    integer,
    octets,
    pack,
    pack_sender,
    refuse,
)
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.peers import Peers
from agent.gossip.wire import check_tables, pack_rows, read_row
from agent.limits import INT64_MIN, SLOT_BYTES_MAX, SPACE_BYTES_MAX, STORED_MEMBER_BYTES_MAX
from agent.repair.page_compare import Page, PageAnswer, PeerRow, Position, answer_page
from agent.repair.verdict import PeerCell, Wanted, peer_cell
from agent.replica.membership import Ring, RingAgent, agent_key
from agent.replica.received import RepairMissing
from agent.store.async_store import AsyncStore
from agent.store.snapshot import SqliteSnapshot

COMPARE, FETCH, OFFER = 0, 1, 2
CELLS_MAX = 5_000  # per call


class Ranges:
    """Makes and serves range calls.

    Args:
        async_store: separate from those of exchanges, so that it never delays them.

    `repaired` is called when a peer's offer has changed cells.
    """

    def __init__(self, peers: Peers, client: Client, async_store: AsyncStore) -> None:
        self._peers = peers
        self._client = client
        self._async_store = async_store
        self.repaired: Callable[[], None] = lambda: None

    # --- client ----------------------------------------------------------------------------

    async def compare(self, link: PeerConnection, page: Page) -> PageAnswer:
        """A peer's cells within the bounds of a page.

        Raises:
            ExchangeRefused: the peer is unreachable, or either side rejected the call.
        """
        upto = None if page.upto is None else list(page.upto)
        body = [COMPARE, page.space, list(page.after), upto, len(page.cells), page.sum]
        fields = await self._call(link, [*body, link.log, page.read_to], 7)
        return await asyncio.to_thread(_read_compared, fields, page.space)

    async def fetch(self, link: PeerConnection, corrupt_cells: Sequence[Wanted]) -> list[PeerCell]:
        """A peer's values of cells that are corrupt locally.

        Raises:
            ExchangeRefused: the peer is unreachable, or either side rejected the call.
        """
        items = [[*key, inc, seq] for key, inc, seq in corrupt_cells]
        spaces, incs, items = await self._call(link, [FETCH, items], 3)
        check_tables(spaces, incs)
        cells = []
        for item in array(items, "cells"):
            covered, row = array(item, "cell", 2)
            cells.append(
                PeerCell(
                    boolean(covered, "covered"),
                    None if row is None else read_row(row, spaces, incs),
                )
            )
        if len(cells) != len(corrupt_cells):
            refuse("malformed", f"cells: {len(cells)}, expected {len(corrupt_cells)}")
        for (key, _, _), (_, row) in zip(corrupt_cells, cells, strict=True):
            if row is not None and row.key != key:
                refuse("malformed", "cells: not the requested cell")
        return cells

    async def own_record(self, link: PeerConnection) -> RingAgent | None:
        """A peer's current membership record, which may not have arrived here yet.

        Raises:
            ExchangeRefused: the peer is unreachable, or either side rejected the call.
        """
        (cell,) = await self.fetch(link, [Wanted(agent_key(link.name), 0, 0)])
        return None if cell.row is None else Ring().with_rows([cell.row]).agents.get(link.name)

    async def erasures(self, link: PeerConnection, names: Collection[bytes]) -> Erasures:
        """A peer's erasures of these names, which may not have arrived here yet.

        Raises:
            ExchangeRefused: the peer is unreachable, or either side rejected the call.
        """
        no_keys = Page(ERASED_SPACE, (KEY_MEMBER, b""), (KEY_MEMBER, b"\xff"), (), (), 0)
        rows = [cell.row for cell in (await self.compare(link, no_keys)).cells]
        ids = [id_of(name, key) for key in Erasures().with_rows(rows).keys for name in names]
        tombstones = [Wanted(tombstone_cell(id_), 0, 0) for id_ in ids]
        for start in range(0, len(tombstones), CELLS_MAX):
            cells = await self.fetch(link, tombstones[start : start + CELLS_MAX])
            rows += [cell.row for cell in cells if cell.row is not None]
        return Erasures().with_rows(rows)

    async def offer(self, link: PeerConnection, rows: Sequence[Row]) -> int:
        """Send a peer cells that are missing or corrupt there; returns how many it changed.

        Raises:
            ExchangeRefused: the peer is unreachable, or either side rejected the call.
        """
        (changed,) = await self._call(link, [OFFER, *pack_rows(rows)], 1)
        return integer(changed, "changed", 0)

    async def _call(self, link: PeerConnection, body: list[Any], parts: int) -> tuple[Any, ...]:
        return await call_peer(self._peers, self._client, link, Kind.RANGE, body, parts)

    # --- server ----------------------------------------------------------------------------

    async def answer(self, call: Call) -> bytes:
        """Handle a call of Kind.RANGE.

        Raises:
            ExchangeRefused: malformed or too_large.
            Refused: the writer is busy.
        """
        operation, *parts = call.body or (None,)
        if operation == COMPARE:
            return await self._handle_compare(call, array(tuple(parts), "compare", 7))
        if operation == FETCH:
            return await self._handle_fetch(array(tuple(parts), "fetch", 1)[0])
        if operation != OFFER:
            refuse("malformed", "range: must be compare, fetch or offer")
        return await self._handle_offer(call, *array(tuple(parts), "offer", 3))

    async def _handle_compare(self, call: Call, fields: tuple[Any, ...]) -> bytes:
        space, after, upto, count, total, log, read_to = fields
        me = self._peers.me()
        requested_page = Page(
            space=octets(space, "space", SPACE_BYTES_MAX),
            after=_read_position(after, "after"),
            upto=None if upto is None else _read_position(upto, "upto"),
            cells=(),
            damaged=(),
            sum=integer(total, "sum", INT64_MIN),
            read_to=integer(read_to, "read_to", 0) if log == me.log else 0,
        )
        if integer(count, "cells", 0) > CELLS_MAX:
            refuse("too_large", f"cells: {count}, at most {CELLS_MAX}")

        def build(snapshot: SqliteSnapshot) -> bytes:
            compared = answer_page(snapshot, requested_page, count, call.sender.log)
            _, incs, packed = pack_rows(sent.row for sent in compared.cells)
            rows = [(*row, sent.settled) for row, sent in zip(packed, compared.cells, strict=True)]
            upto = None if compared.upto is None else list(compared.upto)
            head = [pack_sender(me), compared.same, upto, compared.following, compared.read_to]
            return pack([*head, [list(position) for position in compared.damaged], incs, rows])

        return await self._async_store.read(build)

    async def _handle_fetch(self, items: Any) -> bytes:
        corrupt_cells = []
        for item in _bounded(items, "cells"):
            space, member, slot, inc, seq = array(item, "cell", 5)
            key = (octets(space, "space", SPACE_BYTES_MAX), *_read_position((member, slot), "cell"))
            corrupt_cells.append(
                Wanted(key, integer(inc, "inc", INT64_MIN), integer(seq, "seq", INT64_MIN))
            )
        me = self._peers.me()

        def build(snapshot: SqliteSnapshot) -> bytes:
            vv = snapshot.vv
            own = [peer_cell(snapshot.cell(each.key), vv, each) for each in corrupt_cells]
            spaces, incs, rows = pack_rows(row for _, row in own if row is not None)
            rest = iter(rows)
            cells = [[covered, None if row is None else next(rest)] for covered, row in own]
            return pack([pack_sender(me), spaces, incs, cells])

        return await self._async_store.read(build)

    async def _handle_offer(self, call: Call, spaces: Any, incs: Any, rows: Any) -> bytes:
        check_tables(spaces, incs)
        offered = [read_row(row, spaces, incs) for row in _bounded(rows, "rows")]

        def find_corrupt(snapshot: SqliteSnapshot) -> set[tuple[bytes, bytes, bytes]]:
            cells = ((row.key, snapshot.cell(row.key)) for row in offered)
            return {key for key, cell in cells if cell is not None and not fits(*cell)}

        corrupt_keys = await self._async_store.read(find_corrupt)
        for key in corrupt_keys:
            self._peers.found_damage(key)
        intact_rows = tuple(row for row in offered if row.key not in corrupt_keys)
        changed = 0
        if intact_rows:
            changed = (
                await self._peers.queue.submit(RepairMissing(intact_rows, call.sender.agent))
            ).changed
            if changed:
                self.repaired()
        return pack([pack_sender(self._peers.me()), changed])


def _read_compared(fields: tuple[Any, ...], space: bytes) -> PageAnswer:
    same, upto, following, read_to, damaged, incs, rows = fields
    check_tables((), incs)
    cells = []
    for row in array(rows, "rows"):
        read = read_row(row, (space,), incs)
        cells.append(PeerRow(read, boolean(row[8] if len(row) > 8 else None, "settled")))
    return PageAnswer(
        same=boolean(same, "same"),
        upto=None if upto is None else _read_position(upto, "upto"),
        cells=tuple(cells),
        damaged=tuple(_read_position(each, "damaged") for each in array(damaged, "damaged")),
        read_to=integer(read_to, "read_to", 0),
        following=None if following is None else octets(following, "following", SPACE_BYTES_MAX),
    )


def _read_position(value: Any, field: str) -> Position:
    member, slot = array(value, field, 2)
    return octets(member, field, STORED_MEMBER_BYTES_MAX), octets(slot, field, SLOT_BYTES_MAX)


def _bounded(value: Any, field: str) -> tuple[Any, ...]:
    items = array(value, field)
    if len(items) > CELLS_MAX:
        refuse("too_large", f"{field}: {len(items)}, at most {CELLS_MAX}")
    return items
