"""Combines the certificates of single shards into those of whole lists. Pure.

A version was served if every shard had either certified it or was known to have no entries.
"""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from itertools import chain
from typing import NamedTuple

import msgspec

from agent.boards.finals.protocol import (
    OMITTED,
    Certificate,
    final_of,
    override_body,
    versioned_key,
)
from agent.boards.finals.rewards import Rewards
from agent.boards.finals.rows import Order, hash_of_shards
from agent.crdt import body
from agent.crdt.cell import Key, Value
from agent.crdt.slot import Kind
from agent.replica.final_marks import omission_cell

_DISCARDED = versioned_key(Kind.OVERRIDE, b"", 0, OMITTED)[2]  # the shard expired uncertified


class OldWindow(NamedTuple):
    """What one shard has of a window.

    slots: its marks.
    unsettled: the agents that may still send entries, each with the time up to which it has them.
    regions: of every agent that it ever had.
    rewards: by hash, those of its copies.
    """

    slots: list[tuple[bytes, Value]]
    has_entries: bool
    unsettled: dict[str, int]
    regions: dict[str, str]
    rewards: dict[bytes, Rewards | None]


class OldShard:
    """The decoded marks of one shard."""

    def __init__(self, window: OldWindow) -> None:
        self.window = window
        self.final = final_of(window.slots)
        self.orders: dict[bytes, Order] = {}  # by hash
        self.listed: list[tuple[int, list[int]]] = []  # by override, the version of each shard
        for slot, value in window.slots:
            match slot[0], body.unpack(value[2]):
                case Kind.CERTIFICATE, [bytes(hash_), _, _, list(order), *_]:
                    self.orders[hash_] = msgspec.convert(order, Order)
                case Kind.OVERRIDE, [_, _, _, [_, *_] as versions, *_]:
                    self.listed.append((int.from_bytes(slot[1:5]), versions))

    @property
    def had_entries(self) -> bool:
        """Whether anything shows that the shard was not empty."""
        was_discarded = any(slot == _DISCARDED for slot, _ in self.window.slots)
        return self.window.has_entries or was_discarded or bool(self.final.certificates)

    @property
    def certified_ms(self) -> int:
        """When the first agent certified any version; 0 if none has."""
        return min((ms for ms, _ in self.final.certificates.values()), default=0)

    def exclusions(self, certificate: Certificate) -> tuple[str, ...]:
        """The agents that one of its certificates leaves out."""
        overrides = [each for each in self.final.overrides.values() if each[0] == certificate[0]]
        return certificate.absent or (max(overrides).without if overrides else ())

    def covers_empty_shards(self, certificate: Certificate) -> bool:
        """Whether a shard without entries also certified that version."""
        if certificate.version:
            return any(version == certificate.version for version, _ in self.listed)
        return certificate.absent is not None


class OldVersion(NamedTuple):
    """One version, assuming that the shards without a certificate for it are empty."""

    version: int
    shards: Sequence[OldShard]
    parts: list[Certificate | None]

    @property
    def certified(self) -> list[tuple[OldShard, Certificate]]:
        """The shards with a certificate."""
        return [(shard, part) for shard, part in zip(self.shards, self.parts, strict=True) if part]

    @property
    def hashes(self) -> list[bytes | None]:
        """What each shard contributes to the hash."""
        return [
            part.hash if part and (part.members or not shard.covers_empty_shards(part)) else None
            for shard, part in zip(self.shards, self.parts, strict=True)
        ]

    @property
    def order(self) -> Order | None:
        """The order of the first shard with rows that recorded one."""
        with_rows_first = sorted(self.certified, key=lambda each: not each[1].members)
        orders = (shard.orders.get(part.hash) for shard, part in with_rows_first)
        return next(filter(None, orders), None)

    def certificate(self) -> Certificate:
        """The certificate of the whole list."""
        parts = [part for _, part in self.certified]
        names = [part.agents for part in parts if isinstance(part.agents, tuple)]
        newest = max(parts, key=lambda part: part.version)
        # An empty shard that has expired stays at its version, but excludes nobody's entries.
        exclusions = (
            shard.exclusions(part)
            for shard, part in self.certified
            if part.members or part.version == self.version
        )
        return Certificate(
            self.version,
            hash_of_shards(self.hashes),
            sum(part.members for part in parts),
            tuple(sorted({*chain(*names)})) if len(names) == len(parts) else newest.agents,
            newest.score_format,
            tuple(sorted({*chain(*exclusions)})) or None,
        )

    def signers(self) -> dict[str, int]:
        """When each agent had certified all of its parts."""
        by_shard = [
            {
                name: ms
                for (_, name), (ms, its) in shard.final.certificates.items()
                if its[:2] == part[:2]
            }
            for shard, part in self.certified
        ]
        names = set.intersection(*map(set, by_shard)) or {*chain(*by_shard)}
        return {name: max(times.get(name, 0) for times in by_shard) for name in names}

    def has_conflict(self) -> bool:
        """Whether a shard has one, or they differ in their orders, rewards or regions."""
        with_rows = [(shard, part) for shard, part in self.certified if part.members]
        orders = {shard.orders.get(part.hash) for shard, part in with_rows} - {None}
        rewards = [
            shard.window.rewards[part.hash]
            for shard, part in with_rows
            if part.hash in shard.window.rewards
        ]
        differ = len(orders) > 1 or any(each != rewards[0] for each in rewards)
        return differ or self._gained_region() or any(each.final.conflict for each in self.shards)

    def _gained_region(self) -> bool:
        """Whether a shard was certified with a region that an earlier shard did not know."""
        certified = [
            (shard.certified_ms, {shard.window.regions.get(name) for name in part.agents})
            for shard, part in self.certified
            if not part.absent and isinstance(part.agents, tuple)
        ]
        certified.sort(key=lambda each: (each[0], len(each[1])))
        return not self.version and any(its - certified[0][1] - {None} for _, its in certified)


def old_versions(shards: Sequence[OldShard]) -> list[OldVersion]:
    """Every version that some shard has certified, oldest first."""
    versions = sorted({version for shard in shards for version, _ in shard.final.certificates})
    return [
        OldVersion(version, shards, [_part_of(shards, at, version) for at in range(len(shards))])
        for version in versions
    ]


def _part_of(shards: Sequence[OldShard], at: int, version: int) -> Certificate | None:
    """A shard's part of a version: the newest that it is known to have started, once certified."""
    final = shards[at].final
    listed = (
        versions[at % len(versions)]  # the ring may have been split since
        for shard in shards
        for number, versions in shard.listed
        if number <= version
    )
    known = (*(number for number, _ in (*final.certificates, *final.overrides)), *listed)
    return final.certificate(max((each for each in known if each <= version), default=0))


def is_emptiness_unknown(shards: Sequence[OldShard]) -> bool:
    """Whether a shard that seems empty may lack entries from before the first certificate."""
    first = next((shard for shard in shards if shard.final.certificates), None)
    if first is None:
        return False
    certificate = first.final.lists[-1]
    excluded = () if first.covers_empty_shards(certificate) else first.exclusions(certificate)
    return any(
        name not in excluded and upto_ms < first.certified_ms
        for shard in shards
        if not shard.had_entries
        for name, upto_ms in shard.window.unsettled.items()
    )


def finished_key(space: bytes) -> Key:
    """The mark that ends a window's conversion. Once its cells expire, any shard seems empty."""
    return versioned_key(Kind.SHARDED_OVERRIDE, space, 0, OMITTED)


def converted_marks(space: bytes, shards: Sequence[OldShard]) -> Iterator[tuple[Key, Value]]:
    """The marks of shard 0 for a window: all overrides, and the versions that were served."""
    for shard in shards:
        for (number, agent), override in shard.final.overrides.items():
            content = override_body(override.without, override.reason, override.by, None)
            key = versioned_key(Kind.SHARDED_OVERRIDE, space, number, agent)
            yield key, (1, override.at_ms, content)
    served = [
        version
        for version in old_versions(shards)
        if all(part or not shard.had_entries for shard, part in zip(*version[1:], strict=True))
    ]
    converted = final_of(shards[0].window.slots, shard=0)
    for version in served:
        if converted.certificate(version.version) is not None:
            continue
        content = version.certificate().packed()
        for agent, at_ms in version.signers().items():
            key = versioned_key(Kind.SHARDED_CERTIFICATE, space, version.version, agent)
            yield key, (1, at_ms, content)
    if served and served[-1].has_conflict():
        yield omission_cell(0, space, served[-1].version, "")
