"""Lists the ring's agents for an operator's command that knows the secret.

    roster = []
    reply  = [sender, cells, [[name, region, url, status, contact], ...], split, uploads]

`contact` is the responding agent's connection state for that agent: self, ok, suspect, down or
unmet. `split` names the peers that have another shard count, and `uploads` what any agent stores at
`backup.to`. The command requests the roster before it writes a new agent's configuration, and
before an agent moves.
"""

from __future__ import annotations

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from agent.crdt.member_status import Status
from agent.gossip.frame import (
    Call,
    Frame,
    Kind,
    array,
    integer,
    pack,
    pack_call,
    pack_sender,
    read_sender,
    refuse,
    text,
    unpack,
)
from agent.replica.exchange import Sender

if TYPE_CHECKING:  # imports the store, which the command does not need
    from agent.gossip.peers import Peers

CONTACTS = ("self", "ok", "suspect", "down", "unmet")
URL_CHARACTERS_MAX = 1024


@dataclass(frozen=True, slots=True)
class Seat:
    """One agent of the ring, as another sees it; `contact`: see CONTACTS."""

    name: str
    region: str
    url: str
    status: Status
    contact: str


@dataclass(frozen=True, slots=True)
class Roster:
    """The ring as one agent sees it, and how many cells it has."""

    sender: Sender
    cells: int
    seats: tuple[Seat, ...]
    split_peers: tuple[str, ...]
    uploads: tuple[str, ...]


def roster_handler(peers: Peers) -> Callable[[Call], Awaitable[bytes]]:
    """Build the handler of calls of Kind.ROSTER."""

    async def handle(_call: Call) -> bytes:
        state = peers.state
        contacts = {status.name: status.state for status in peers.status()}
        seats = [
            [
                agent.name,
                agent.region,
                agent.url,
                int(agent.status),
                "self" if agent.name == state.agent else contacts.get(agent.name, "unmet"),
            ]
            for agent in state.ring.agents.values()
        ]
        uploads = sorted({each for agent in state.ring.active() for each in agent.uploads or ()})
        return pack(
            [pack_sender(peers.me()), peers.queue.cells, seats, peers.split_peers(), uploads]
        )

    return handle


def roster_call(ring: str, number: int, me: Sender) -> bytes:
    """The payload of a roster call."""
    return pack_call(Call(Kind.ROSTER, ring, number, me, []))


def unpack_roster(parts: Frame) -> Roster:
    """Unpack the reply to a roster call.

    Raises:
        ExchangeRefused: malformed, truncated or too_large; the field is named.
    """
    sender, cells, seats, split, uploads = array(unpack(parts), "roster", 5)
    return Roster(
        read_sender(sender),
        integer(cells, "cells", 0),
        tuple(_seat(seat) for seat in array(seats, "seats")),
        tuple(text(name, "split") for name in array(split, "split")),
        tuple(text(name, "uploads") for name in array(uploads, "uploads")),
    )


def _seat(value: object) -> Seat:
    name, region, url, status, contact = array(value, "seat", 5)
    if status not in tuple(Status):
        refuse("malformed", f"status: {status!r} is unknown")
    if contact not in CONTACTS:
        refuse("malformed", f"contact: {contact!r} is unknown")
    if type(url) is not str or len(url) > URL_CHARACTERS_MAX:
        refuse("malformed", "url: must be a short string")
    return Seat(text(name, "name"), text(region, "region"), url, Status(status), contact)
