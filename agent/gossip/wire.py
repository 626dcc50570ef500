"""Packs and validates the messages of exchanges, confirmations and snapshots.

    confirm      = []
    confirmation = [sender, seen, boot number, boot nonce, newest inc, read to, status, other url,
                    now_ms]
    request = [digest, base, vv, known, cursor, push, to_boot, root]
              | alarms     at the end, if there are any: [message, ...]
              | zones      after alarms, when new to the peer: [period, [[zone, checksum], ...]]
              | chunks     after zones or nil, unless it is 1
              | true       after chunks, if a request waits for the called agent to project
    reply   = [sender, digest, base, vv, chunk, cursor, now_ms, need_vv, root, behind]
              | more       at the end, if the request allowed it: [chunk, ...]
    vv      = [inc, seq, inc, seq, ...]: with a base only what is new since it
    cursor  = [log, lsn]     to_boot = [number, nonce]
    times   = [agent, ms, agent, ms, ...]            behind = [agent, rows, agent, rows, ...]
    chunk   = [start, to, head, spaces, incs, rows, times]      (its log is the sender's)
              | newest     at the end, if the log has more entries
    row     = [index of space, member, slot, major, minor, body, index of inc, seq]

    snapshot = [want, id]             offer = [sender, cells, lsn, vv, id, bytes]
    part     = [id, offset, length]   reply = [total size, bytes of the part]

`want` 0 requests the amount of data that an agent has. `want` 1 requests a snapshot, and is
repeated until the offer has an id, which is the snapshot's SHA-256. `vv` is set only for `want` 0.
A part may start at any byte offset. A total size of 0 means that the snapshot was removed.

Well-formed data that this version cannot interpret (an unknown kind of cell, an unreadable space or
body) is not an error: it is stored and forwarded, so that third agents miss no row.
"""

from __future__ import annotations

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import Any

import msgspec

from agent.crdt.cell import Row
from agent.crdt.member_status import Status
from agent.crdt.space import PROFILES_SPACE
from agent.gossip.frame import (
    Call,
    Frame,
    array,
    boolean,
    integer,
    octets,
    pack,
    pack_sender,
    read_boot,
    read_sender,
    refuse,
    text,
    unpack,
)
from agent.gossip.zone_check import PERIOD_MAX, ZoneReport
from agent.limits import (
    BODY_BYTES_MAX,
    INT64_MAX,
    INT64_MIN,
    PROFILE_BYTES_MAX,
    SLOT_BYTES_MAX,
    SPACE_BYTES_MAX,
    STORED_MEMBER_BYTES_MAX,
)
from agent.replica.exchange import Boot, Chunk, Cursor, Reply, Request, Sender, Times, VersionVector
from agent.replica.membership import Confirmation

URL_BYTES_MAX = 1024
SNAPSHOT_ID_BYTES = 32
PART_BYTES_MAX = 2**20  # of a snapshot
LOOK, WANT = 0, 1
ALARMS_MAX = 10
ALARM_LENGTH_MAX = 2_000


def pack_request(
    request: Request, zones: ZoneReport | None = None, *, wants_turn: bool = False
) -> list[Any]:
    """Pack the body of an exchange's call. For `wants_turn`, see `read_wants_turn`."""
    parts = [
        request.digest,
        request.base,
        None if request.vv is None else pack_pairs(request.vv),
        request.known,
        request.cursor,
        None if request.push is None else pack_chunk(request.push),
        request.to_boot,
        request.root,
    ]
    if wants_turn:
        return [*parts, list(request.alarms), zones, request.chunks, True]
    if request.chunks != 1:
        return [*parts, list(request.alarms), zones, request.chunks]
    if zones is not None:
        return [*parts, list(request.alarms), zones]
    return [*parts, list(request.alarms)] if request.alarms else parts


def read_request(call: Call) -> Request:
    """Validate and build the request in an exchange's call.

    Raises:
        ExchangeRefused: malformed or too_large; the field is named.
    """
    digest, base, vv, known, cursor, push, to_boot, root = array(call.body, "request", 8)
    return Request(
        sender=call.sender,
        digest=octets(digest, "digest", 8),
        base=octets(base, "base", 8),
        vv=None if vv is None else read_vv(vv),
        known=octets(known, "known", 8),
        cursor=read_cursor(cursor),
        push=None if push is None else read_chunk(push, call.sender.log),
        to_boot=None if to_boot is None else read_boot(array(to_boot, "to_boot", 2)),
        root=integer(root, "root", INT64_MIN),
        alarms=read_alarms(call.body[8]) if len(call.body) > 8 else (),
        chunks=integer(call.body[10], "chunks", 0) if len(call.body) > 10 else 1,
    )


def read_zones(call: Call) -> ZoneReport | None:
    """Return a request's zone report, if it has a valid one. It never fails an exchange."""
    try:
        report = msgspec.convert(call.body[9], ZoneReport)
    except (IndexError, msgspec.ValidationError):
        return None
    return report if 0 <= report.period <= PERIOD_MAX else None


def read_wants_turn(call: Call) -> bool:
    """Return whether the caller asks this agent to project its commits before it replies."""
    return len(call.body) > 11 and call.body[11] is True


def pack_reply(reply: Reply) -> bytes:
    """Pack the payload of a reply."""
    return pack(
        [
            pack_sender(reply.sender),
            reply.digest,
            reply.base,
            None if reply.vv is None else pack_pairs(reply.vv),
            None if reply.chunk is None else pack_chunk(reply.chunk),
            reply.cursor,
            reply.now_ms,
            reply.need_vv,
            reply.root,
            None if reply.behind is None else pack_pairs(reply.behind),
            *([[*map(pack_chunk, reply.more)]] if reply.more else ()),
        ]
    )


def unpack_reply(parts: Frame) -> Reply:
    """Validate and build the reply in a frame.

    Raises:
        ExchangeRefused: malformed, truncated or too_large; the field is named.
    """
    fields = array(unpack(parts), "reply")
    sender, digest, base, vv, chunk, cursor, now_ms, need_vv, root, behind = array(
        fields, "reply", 10
    )
    more = fields[10] if len(fields) > 10 and type(fields[10]) is tuple else ()
    sender_info = read_sender(sender)
    return Reply(
        sender=sender_info,
        digest=octets(digest, "digest", 8),
        base=octets(base, "base", 8),
        vv=None if vv is None else read_vv(vv),
        chunk=None if chunk is None else read_chunk(chunk, sender_info.log),
        cursor=read_cursor(cursor),
        now_ms=integer(now_ms, "now_ms", INT64_MIN),
        need_vv=boolean(need_vv, "need_vv"),
        root=integer(root, "root", INT64_MIN),
        behind=None if behind is None else _read_times(behind),
        more=tuple(read_chunk(each, sender_info.log) for each in more),
    )


def pack_confirmation(me: Sender, known: Confirmation) -> bytes:
    """Pack the payload of the reply to a confirm call."""
    return pack(
        [
            pack_sender(me),
            known.seen,
            *known.boot,
            known.newest_inc,
            known.read_to,
            -1 if known.status is None else int(known.status),
            known.other_url,
            known.now_ms,
        ]
    )


def unpack_confirmation(parts: Frame) -> tuple[Sender, Confirmation]:
    """Unpack a confirmation, and the agent that sends it.

    Raises:
        ExchangeRefused: malformed, truncated or too_large; the field is named.
    """
    fields = array(unpack(parts), "confirmation", 9)
    sender, seen, number, nonce, newest_inc, read_to, status, url, now_ms = fields
    if status not in (-1, *Status):
        refuse("malformed", f"status: {status!r} is unknown")
    if type(url) is not str or len(url) > URL_BYTES_MAX:
        refuse("malformed", f"other_url: must be a string of at most {URL_BYTES_MAX} bytes")
    boot: Boot = read_boot((number, nonce))
    return read_sender(sender), Confirmation(
        seen=integer(seen, "seen", 0),
        boot=boot,
        newest_inc=integer(newest_inc, "newest_inc", 0),
        read_to=integer(read_to, "read_to", 0),
        status=None if status == -1 else Status(status),
        other_url=url,
        now_ms=integer(now_ms, "now_ms", INT64_MIN),
    )


@dataclass(frozen=True, slots=True)
class Offer:
    """The amount of data that a seed has, and its snapshot if one exists.

    id: the snapshot's ID; empty until it exists.
    size: the snapshot's size in bytes. Until it exists, a number that changes with each step of its
        creation.
    """

    sender: Sender
    cells: int
    lsn: int
    vv: VersionVector
    id: bytes
    size: int


def pack_offer(offer: Offer) -> bytes:
    """Pack the payload of the reply to a snapshot call."""
    sender, vv = pack_sender(offer.sender), pack_pairs(offer.vv)
    return pack([sender, offer.cells, offer.lsn, vv, offer.id, offer.size])


def unpack_offer(parts: Frame) -> Offer:
    """Unpack the reply to a snapshot call.

    Raises:
        ExchangeRefused: malformed, truncated or too_large; the field is named.
    """
    sender, cells, lsn, vv, id_, size = array(unpack(parts), "offer", 6)
    return Offer(
        read_sender(sender),
        integer(cells, "offer.cells", 0),
        integer(lsn, "offer.lsn", 0),
        read_vv(vv),
        octets(id_, "offer.id", SNAPSHOT_ID_BYTES),
        integer(size, "offer.bytes", 0),
    )


def unpack_part(parts: Frame) -> tuple[int, bytes]:
    """Unpack the reply to a part call: (total size, the part's bytes).

    Raises:
        ExchangeRefused: malformed, truncated or too_large; the field is named.
    """
    size, data = array(unpack(parts), "part", 2)
    return integer(size, "part.bytes", 0), octets(data, "part.data", PART_BYTES_MAX)


def pack_pairs(mapping: VersionVector | Times | Mapping[str, int]) -> list[Any]:
    """Pack a mapping as a flat list of keys and values."""
    return [part for pair in sorted(mapping.items()) for part in pair]


def pack_rows(rows: Iterable[Row]) -> tuple[list[bytes], list[int], list[tuple[Any, ...]]]:
    """Return (spaces, incarnations, rows), where the rows hold indexes into the first two."""
    spaces: dict[bytes, int] = {}
    incs: dict[int, int] = {}
    packed = [
        (
            spaces.setdefault(space, len(spaces)),
            member,
            slot,
            major,
            minor,
            body,
            incs.setdefault(inc, len(incs)),
            seq,
        )
        for space, member, slot, major, minor, body, inc, seq in rows
    ]
    return list(spaces), list(incs), packed


def pack_chunk(chunk: Chunk) -> list[Any]:
    """Pack a chunk, without its log ID."""
    times = None if chunk.times is None else pack_pairs(chunk.times)
    parts = [chunk.start, chunk.to, chunk.head, *pack_rows(chunk.rows), times]
    return [*parts, chunk.newest] if chunk.newest else parts


def read_chunk(value: Any, log: int) -> Chunk:
    """Validate and build a chunk of a log."""
    start, to, head, spaces, incs, rows, times = array(value, "chunk", 7)
    start = integer(start, "chunk.start", 0)
    check_tables(spaces, incs)
    return Chunk(
        log=log,
        start=start,
        to=integer(to, "chunk.to", start),
        head=boolean(head, "chunk.head"),
        rows=tuple([read_row(row, spaces, incs) for row in array(rows, "chunk.rows")]),
        times=None if times is None else _read_times(times),
        newest=integer(value[7], "chunk.newest", 0) if len(value) > 7 else 0,
    )


def check_tables(spaces: Any, incs: Any) -> None:
    """Validate the tables of spaces and incarnations that rows refer to by index."""
    for space in array(spaces, "spaces"):
        octets(space, "spaces", SPACE_BYTES_MAX)
    for inc in array(incs, "incs"):
        integer(inc, "incs", 1)


def read_row(value: Any, spaces: Sequence[bytes], incs: Sequence[int]) -> Row:
    """Validate and build a row; its space and incarnation are indexes into these tables."""
    if type(value) is not tuple or len(value) < 8:
        refuse("malformed", "row: must be an array of 8")
    space, member, slot, major, minor, body, inc, seq = value[:8]
    if not (
        type(space) is type(major) is type(minor) is type(inc) is type(seq) is int
        and type(member) is type(slot) is type(body) is bytes
    ):
        refuse("malformed", "row: a field has the wrong type")
    if not (0 <= space < len(spaces) and 0 <= inc < len(incs)):
        refuse("malformed", "row: an index points outside its table")
    if len(member) > STORED_MEMBER_BYTES_MAX or (
        len(body) > BODY_BYTES_MAX
        and (spaces[space] != PROFILES_SPACE or len(body) > PROFILE_BYTES_MAX)
    ):
        refuse("too_large", f"row: member of {len(member)} or body of {len(body)} bytes")
    if not 0 < len(slot) <= SLOT_BYTES_MAX:
        refuse("malformed", f"row: slot is {len(slot)} bytes; expected 1 to {SLOT_BYTES_MAX}")
    if not (INT64_MIN <= major <= INT64_MAX and INT64_MIN <= minor <= INT64_MAX):
        refuse("malformed", "row: major or minor is outside 64 bits")
    if not 0 < seq <= INT64_MAX:
        refuse("malformed", "row: seq is outside 1..2**63-1")
    return Row(spaces[space], member, slot, major, minor, body, incs[inc], seq)


def read_alarms(value: Any) -> tuple[str, ...]:
    """Read alarm messages for operators. Invalid ones are dropped and never fail an exchange."""
    alarms = value[:ALARMS_MAX] if type(value) is tuple else ()
    return tuple(alarm[:ALARM_LENGTH_MAX] for alarm in alarms if type(alarm) is str)


def read_cursor(value: Any) -> Cursor | None:
    """Validate and build an optional cursor."""
    if value is None:
        return None
    log, lsn = array(value, "cursor", 2)
    return Cursor(integer(log, "cursor.log", 1), integer(lsn, "cursor.lsn", 0))


def read_vv(value: Any) -> VersionVector:
    """Validate and build a version vector."""
    pairs = _read_pairs(value, "vv")
    return {integer(inc, "vv", 1): integer(seq, "vv", 1) for inc, seq in pairs}


def _read_times(value: Any) -> Times:
    pairs = _read_pairs(value, "times")
    return {text(agent, "times"): integer(ms, "times", INT64_MIN) for agent, ms in pairs}


def _read_pairs(value: Any, field: str) -> Iterable[tuple[Any, Any]]:
    parts = array(value, field)
    if len(parts) % 2:
        refuse("malformed", f"{field}: must consist of pairs")
    return zip(parts[::2], parts[1::2], strict=True)
