"""Previews a restore: what the ring has beyond a backup, and what only the present database has.

It asks the ring's agents as a starting agent does; they store nothing of it.
"""

from __future__ import annotations

import time
from collections.abc import Mapping
from dataclasses import asdict, dataclass, field
from pathlib import Path
from typing import Any

from agent.config import Config
from agent.crdt.space import RING_SPACE
from agent.errors import ExchangeRefused, StoreError
from agent.gossip.frame import Call, Kind, pack_call
from agent.gossip.ring_secret import read_secrets
from agent.gossip.wire import LOOK, Offer, unpack_offer
from agent.replica.exchange import Boot, Sender, VersionVector
from agent.replica.membership import Ring
from agent.store.backup import before_restore_path, opened
from agent.store.backup_format import Backup, verify
from agent.store.identity import new_identity, random_id
from agent.store.tables import Tables
from agent.tls import tls_of
from cluster.commands.common.peer_client import call_peer

SCAN_ROWS = 2_000


@dataclass(frozen=True, slots=True)
class UnreplicatedData:
    """The commits and cells that only the replaced database has.

    commits, cells: of whichever incarnation.
    """

    commits: int
    cells: int


@dataclass(slots=True)
class RestorePreview:
    """A preview of a restore.

    newest_inc: the newest incarnation of this agent that is known: the new one is above it.
    moved_to: where the present database would go; None where there is none.
    asked: by member's URL, how many cells it has, or why it could not be asked.
    removed: the URL of an agent that says this agent was removed from the ring; else empty.
    beyond: by region, how many commits the ring knows that the backup has not.
    cells_beyond: how many cells more than the backup the largest member has; None if unknown.
    only_here: see OnlyHere; None without a database, or without a member that could be asked.
    unreadable: why the present database can't be read; empty if it can, or there is none.
    """

    backup: Backup
    newest_inc: int
    moved_to: Path | None
    asked: dict[str, int | str] = field(default_factory=dict)
    removed: str = ""
    beyond: dict[str, int] = field(default_factory=dict)
    cells_beyond: int | None = None
    only_here: UnreplicatedData | None = None
    unreadable: str = ""

    @property
    def to_import(self) -> bool:
        """Whether the replaced database has cells that an operator should import."""
        return self.only_here is not None and bool(self.only_here.commits or self.only_here.cells)

    def document(self) -> dict[str, Any]:
        """The preview as JSON."""
        document = asdict(self)
        document["backup"]["inc"] = f"{self.backup.inc:x}"
        document["backup"]["log"] = f"{self.backup.log:x}"
        document["newest_inc"] = f"{self.newest_inc:x}"
        document["moved_to"] = None if self.moved_to is None else str(self.moved_to)
        return document


def preview(config: Config, path: Path, database: Path, member_url: str | None) -> RestorePreview:
    """Preview what `tallyring restore` would do; nothing is changed.

    Args:
        member_url: which member to ask; None: all that the backup names, and the seeds.

    Raises:
        StoreError: the backup can't be used, or is another ring's.
        ConfigError: the ring's secret can't be read.
    """
    verify(path)  # a database can be opened too, but not restored from
    with opened(path) as (backup, snapshot):
        vv, ring = snapshot.vv, Ring().with_rows(snapshot.rows_in(RING_SPACE))
    if backup.ring != config.ring.name:
        raise StoreError(
            f"{path}: backup is from ring {backup.ring!r}, but this agent belongs to"
            f" {config.ring.name!r}"
        )
    mine = backup.inc if backup.agent == config.name else 0
    outlook = RestorePreview(
        backup=backup,
        newest_inc=max(ring.newest_inc(config.name), mine),
        moved_to=before_restore_path(database) if database.exists() else None,
    )
    urls = [member_url.rstrip("/")] if member_url else _urls(config, ring)
    offers = _ask(config, urls, outlook)
    _compare(outlook, offers, vv, ring)
    if outlook.moved_to is not None:
        try:
            with opened(database) as (_, present):
                if offers:
                    outlook.only_here = _only_here(present, [vv, *(offer.vv for offer in offers)])
        except StoreError as error:
            outlook.unreadable = str(error)
    return outlook


def _urls(config: Config, ring: Ring) -> list[str]:
    members = [member.url for member in ring.active() if member.name != config.name]
    seeds = [seed.rstrip("/") for seed in config.ring.seeds]
    return [url for url in dict.fromkeys(members + seeds) if url != config.advertise]


def _ask(config: Config, urls: list[str], outlook: RestorePreview) -> list[Offer]:
    """Ask the agents what they have; records why an agent could not be asked."""
    secrets = read_secrets(config.ring.secret_file)
    now_ms = time.time_ns() // 1_000_000 + config.agent.clock_shift_ms
    me = Sender(config.name, *new_identity(now_ms, outlook.newest_inc), Boot(1, random_id()))
    shard, tls = config.served[0], tls_of(config.tls).client()
    offers = []
    for number, url in enumerate(urls, 1):  # two of them may lead to one agent
        call = pack_call(Call(Kind.SNAPSHOT, config.ring.name, number, me, (LOOK, b"")))
        silence_s, source = config.ring.confirm_s, config.gossip.source_address
        try:
            reply = call_peer(url, secrets, call, silence_s, source, shard=shard, tls=tls)
            offer = unpack_offer(reply)
        except ExchangeRefused as error:
            outlook.asked[url] = str(error)
            if error.reason == "removed" and error.proven:
                outlook.removed = url
            continue
        outlook.asked[url] = offer.cells
        offers.append(offer)
    return offers


def _compare(outlook: RestorePreview, offers: list[Offer], vv: VersionVector, ring: Ring) -> None:
    """Record which commits the ring has beyond the backup, by region."""
    known = _joined([offer.vv for offer in offers])
    for inc, seq in known.items():
        missing = seq - vv.get(inc, 0)
        if missing > 0:
            member = ring.agents.get(ring.agent_of.get(inc, ""))
            region = member.region if member is not None else "not in the backup"
            outlook.beyond[region] = outlook.beyond.get(region, 0) + missing
    if offers:
        most = max(offer.cells for offer in offers)
        outlook.cells_beyond = max(0, most - outlook.backup.cells)


def _only_here(present: Tables, others: list[VersionVector]) -> UnreplicatedData:
    known = _joined(others)
    commits = sum(max(0, seq - known.get(inc, 0)) for inc, seq in present.vv.items())
    cells = 0
    for space in present.spaces():
        member = slot = b""
        while rows := present.cells_after(space, member, slot, SCAN_ROWS):
            cells += sum(row.seq > known.get(row.inc, 0) for row, _ in rows)
            member, slot = rows[-1][0].member, rows[-1][0].slot
    return UnreplicatedData(commits, cells)


def _joined(vectors: list[VersionVector]) -> Mapping[int, int]:
    joined: dict[int, int] = {}
    for vector in vectors:
        for inc, seq in vector.items():
            joined[inc] = max(seq, joined.get(inc, 0))
    return joined
