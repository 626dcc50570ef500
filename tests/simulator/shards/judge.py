"""Checks the final standings that each region serves, after every step of a sharded run.

Invariant: a version that a region has served never disappears or changes, except for erased names.
It equals the oracle's standings, without the agents that a deadline or an override excluded. A list
is replaced without a conflict only by a later version whose makers knew of it.

For example, during a partition the operators of `eu` and `us` each certify version 1 without the
other region. If the two lists differ, each region must show a conflict once it has both. The
conflict may end only with version 2. Showing none, or one between equal lists, is a failure.

Shard 0 must also be the first to let a window expire, and only after all regions have certified it.
"""

from __future__ import annotations

from collections import Counter, defaultdict
from collections.abc import Iterator
from dataclasses import dataclass, field

from agent.boards.finals.protocol import Certificate, Final
from agent.boards.finals.rows import FinalRow
from agent.crdt.cell import Row
from agent.finals.steps import CopyStandings
from agent.store.lists.marks import final_in
from tests.oracles.scores import Ranked
from tests.simulator import lists, plain
from tests.simulator.events import HOUR_MS
from tests.simulator.shard_events import DEADLINE_MS
from tests.simulator.shards.oracle import Oracle
from tests.simulator.shards.ring import Node, ShardedRing

Version = tuple[int, bytes]
"""A version's number and hash."""


@dataclass(slots=True)
class _Served:
    """What one region has served of a window.

    versions: all that it has served.
    readable: for each version whose rows it has had, the list's file as it was last checked.
    conflict: the certificates of the current list when the region last showed a conflict.
    """

    versions: set[Version] = field(default_factory=set)
    readable: dict[Version, bytes] = field(default_factory=dict)
    conflict: set[Certificate] = field(default_factory=set)


@dataclass(slots=True)
class _Window:
    """What has happened to a window in any region.

    copies: by hash, the rows of each list when it was made.
    overrides: by version, the agents that each override excluded, and the hashes of the lists that
        its operator could see.
    informed: by certificate, the hashes of the lists that its agents had served before making it.
        The key is not the version, because both sides of a partition can certify the same one.
    """

    copies: dict[bytes, list[FinalRow]] = field(default_factory=dict)
    overrides: defaultdict[int, list[tuple[set[str], set[bytes]]]] = field(
        default_factory=lambda: defaultdict(list)
    )
    informed: dict[Certificate, set[bytes]] = field(default_factory=dict)
    served: defaultdict[str, _Served] = field(default_factory=lambda: defaultdict(_Served))
    has_expired: bool = False


def end_ms(space: bytes) -> int:
    """When a window closes."""
    return plain.start_of(plain.split(space)[1]) + HOUR_MS


class Judge:
    """Checks the invariant. `seen` counts the cases that occurred, to show a run's coverage."""

    def __init__(self, ring: ShardedRing, oracle: Oracle, seen: Counter[str]) -> None:
        self._ring, self._oracle, self._seen = ring, oracle, seen
        self._windows: defaultdict[bytes, _Window] = defaultdict(_Window)

    def copied(self, copy: CopyStandings, hash_: bytes, rows: list[FinalRow]) -> None:
        """Record the rows of a new list."""
        self._windows[copy.window.space].copies.setdefault(hash_, rows)

    def overridden(self, space: bytes, version: int, without: set[str], final: Final) -> None:
        """Record an override, and the lists that its operator could see."""
        self._windows[space].overrides[version].append((without, {*final.hashes}))

    def has_expired(self, space: bytes) -> bool:
        """Whether any region has let a window expire."""
        return self._windows[space].has_expired

    def problems(self, node: Node, own: list[Row]) -> Iterator[str]:
        """Yield the violations after a node has changed. `own` are the rows that it has written."""
        # A mark `g` names the newest hour that the node has let expire.
        marks = (row.body for row in own if row.slot[:1] == b"g" and row.member.endswith(b"hour"))
        collected = max(marks, default=b"").decode()
        for space in sorted(self._oracle.results):
            name = plain.split(space)[1]
            window = self._windows[space]
            problems: list[str] = []
            if not node.shard and end_ms(space) <= self._ring.now_ms:
                final = final_in(node.disk.snapshot(), space)
                problems += self._served_problems(node, space, final)
                problems += self._conflict_problems(window, window.served[node.region], final)
            if name <= collected and not window.has_expired:
                problems += self._expiry_problems(node, space)
            yield from (f"{node}: {name}: {problem}" for problem in problems)

    def _served_problems(self, node: Node, space: bytes, final: Final) -> Iterator[str]:
        """Check that no version has disappeared or changed, and check the new certificates."""
        window = self._windows[space]
        served = window.served[node.region]
        for number, _ in sorted(served.versions - {each[:2] for each in final.lists}):
            yield f"version {number} has disappeared"
        for _, certificate in final.certificates.values():
            if certificate not in window.informed:
                yield from self._new_problems(node, space, certificate)
        for certificate in final.lists:
            version, database = certificate[:2], node.disk.list_of(space, certificate.hash)
            served.versions.add(version)
            if database is None:
                if version in served.readable or (version[0], node.name) in {
                    key for key, (_, its) in final.certificates.items() if its[:2] == version
                }:
                    yield f"the rows of version {certificate.version} have disappeared"
            elif served.readable.get(version) is not database:
                served.readable[version] = database
                if not self._is_unchanged(window.copies[certificate.hash], database):
                    yield f"the rows of version {certificate.version} have changed"

    def _is_unchanged(self, copy: list[FinalRow], database: bytes) -> bool:
        rows = lists.content_of(database)[1]
        return len(rows) == len(copy) and all(
            row == was or (was.member in self._oracle.erased and row == was.erased())
            for row, was in zip(rows, copy, strict=True)
        )

    def _new_problems(self, node: Node, space: bytes, certificate: Certificate) -> Iterator[str]:
        """Check a certificate when its first agent makes it."""
        window, ring, number = self._windows[space], self._ring, certificate.version
        assert isinstance(certificate.agents, tuple)
        excluded = {each.name for each in ring} - {*certificate.agents}
        if number:
            if not any(excluded == without for without, _ in window.overrides[number]):
                yield f"version {number} excludes {sorted(excluded)}, unlike its override"
        elif any(each.version == 0 and each.hash != certificate.hash for each in window.informed):
            yield "version 0 was certified with two different lists"
        elif excluded != {*(certificate.absent or ())}:
            yield f"version 0 excludes {sorted(excluded)} without saying so"
        elif excluded and not self._may_exclude(space, excluded):
            yield f"version 0 excludes {sorted(excluded)} without a deadline or a majority"
        window.informed[certificate] = {
            hash_
            for region, nodes in ring.regions.items()
            if nodes[0].name in certificate.agents
            for _, hash_ in window.served[region].versions
        }
        copy = window.copies[certificate.hash]
        rows = [Ranked(row.rank, (row.member or b"").decode(), row.score) for row in copy]
        for problem in self._oracle.problems(space, rows, excluded):
            yield f"version {number} {problem}"
        mode = "by override" if number else "by deadline" if excluded else "unanimously"
        shards = len(ring.regions[node.region])
        self._seen[f"certified with shards = {shards}"] += 1
        self._seen[f"shards certified {mode}"] += shards > 1
        self._seen["second agent of a region excluded"] += bool(excluded - ring.regions.keys())
        self._seen["member hidden from a list"] += any(
            result.member in self._oracle.hidden.get(space, ())
            for result in self._oracle.results[space]
        )

    def _may_exclude(self, space: bytes, excluded: set[str]) -> bool:
        regions = {each.region for each in self._ring if each.name in excluded}
        is_due = self._ring.now_ms >= end_ms(space) + DEADLINE_MS
        return is_due and self._oracle.has_deadline and len(regions) == 1

    def _conflict_problems(self, window: _Window, served: _Served, final: Final) -> Iterator[str]:
        """Check that a conflict is shown exactly while the current list ignores another."""
        if (current := final.in_force) is None:
            return
        others = [each for each in final.lists if each.hash != current.hash]
        certificates = {each for _, each in final.certificates.values() if each[:2] == current[:2]}
        informed = {hash_ for each in certificates for hash_ in window.informed[each]}
        overrides = window.overrides[current.version]
        if final.conflict:
            self._seen["conflict shown"] += served.conflict != certificates
            served.conflict = certificates
            if all(
                each.version < current.version and all(each.hash in saw for _, saw in overrides)
                for each in others
            ):
                yield f"version {current.version} shows a conflict, although it knew all lists"
        elif served.conflict == certificates:
            yield f"the conflict of version {current.version} has vanished without a revision"
        elif any(each.version == current.version or each.hash not in informed for each in others):
            yield f"version {current.version} replaces a list that it did not know, and no conflict"
        elif served.conflict:
            self._seen["conflict ended by a revision"] += 1
            served.conflict = set()

    def _expiry_problems(self, node: Node, space: bytes) -> Iterator[str]:
        """Check the first node that lets a window expire."""
        if node.shard:
            yield "expires before shard 0"
            return
        self._windows[space].has_expired = True
        self._seen["window expired"] += 1
        final = final_in(node.disk.snapshot(), space)
        newest = max((number for number, _ in (*final.overrides, *final.certificates)), default=0)
        names = (nodes[0].name for nodes in self._ring.regions.values())
        is_certified = all((newest, name) in final.certificates for name in names)
        if self._oracle.has_members(space) and not is_certified:
            yield f"expires before all regions have certified version {newest}"
