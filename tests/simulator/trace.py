"""Trace: says in words what a message between simulated agents holds."""

from __future__ import annotations

from agent.crdt.cell import Row
from agent.crdt.slot import Kind
from agent.crdt.space import decode_space
from agent.replica.exchange import Chunk, Reply, Request
from agent.replica.membership import Ring


def message_text(message: Request | Reply, ring: Ring) -> str:
    """The rows and the version vector of a message. `ring` names the writers."""
    chunks = [message.push] if isinstance(message, Request) else message.chunks
    rows = ", ".join(_chunk_text(chunk) for chunk in chunks if chunk is not None) or "no rows"
    if message.vv is None:
        return f"{rows}, no vector"
    # An agent may have had several incarnations: the last digits tell them apart.
    commits = [
        f"{ring.agent_of.get(inc, 'unknown')}-{inc & 0xFFFF:04x}: {seq}"
        for inc, seq in sorted(message.vv.items())
    ]
    return f"{rows}, vector {{{', '.join(commits)}}}"


def _chunk_text(chunk: Chunk) -> str:
    head = " (head)" if chunk.head else ""
    return f"rows {chunk.start}..{chunk.to}{head} [{', '.join(map(row_text, chunk.rows))}]"


def row_text(row: Row) -> str:
    """A row as board and window, member, kind of cell, and its first number."""
    kind = Kind(row.slot[0]).name.lower() if row.slot[0] in set(Kind) else "unknown"
    return f"{_space_text(row.space)}/{_name(row.member)} {kind} {row.major}"


def _space_text(space: bytes) -> str:
    decoded = decode_space(space)
    return space.hex() if decoded is None else f"{decoded.board} {decoded.window}".strip()


def _name(member: bytes) -> str:
    """A member's name; of a mark the series, of a tombstone its id."""
    if decode_space(member) is not None:
        return _space_text(member)
    name = member.decode(errors="replace")
    return name if name.isprintable() and "\ufffd" not in name else member.hex()
