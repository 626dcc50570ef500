"""Payout jobs that follow the feed of final standings through any agents, and their oracle.

The feed, its cursors and the index of groups are the product's own, on tables in memory. The
service that calls them is asynchronous, so `_update_feed` stands in for it.
"""

from __future__ import annotations

import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing, contextmanager
from typing import Any

import msgpack
import msgspec

from agent.boards.finals.rows import FinalRow
from agent.crdt.slot import Kind
from agent.finals.feed_cursor import parse_feed_cursor, read_feed
from agent.finals.steps import CopyStandings
from agent.store.lists.feed import FeedEntry, append, feed_id, is_listed
from agent.store.lists.marks import final_in, released_versions
from agent.store.schema import DERIVED
from tests.oracles.rewards import band_totals, expected_rewards
from tests.simulator import lists, plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.events import ReadFeed

Version = tuple[bytes, int]
"""A window's space, and a version of its final standings."""
LAST_PAGE = 1_000


class Payouts:
    """The payout jobs of a run. Each is named by the board that it reads, or None."""

    def __init__(self, seen: Counter[str]) -> None:
        self._seen = seen
        self._cursors: dict[str | None, tuple[str, str]] = {}  # with the agent that issued it
        self._received: defaultdict[str | None, set[Version]] = defaultdict(set)
        self._ids: dict[Version, bytes] = {}
        self._definitions: dict[tuple[bytes, bytes], dict[str, Any]] = {}  # by list
        self._totals: dict[tuple[bytes, bytes], dict[str, int]] = {}
        self._expected: dict[tuple[bytes, bytes], list[dict[str, Any]]] = {}

    def copied(self, copy: CopyStandings, hash_: bytes, rows: list[FinalRow]) -> None:
        """Note which bands and places a new copy must have. A revision keeps the definition."""
        space, definition = copy.window.space, msgspec.to_builtins(copy.window.definition)
        if copy.base is not None and not copy.final.current_rules:
            certified = self._definitions[space, copy.base.hash]
            self._seen["revision keeps changed bands"] += certified.get("bands") != definition.get(
                "bands"
            )
            definition = certified
        self._definitions[space, hash_] = definition
        replaced = self._totals[space, copy.base.hash] if copy.base else {}
        totals = band_totals(definition, [row.groups or {} for row in rows], replaced)
        self._totals[space, hash_] = totals
        if definition.get("groups") and not definition.get("bands"):
            return
        ranks = {str(number): row.rank for number, row in enumerate(rows)}
        groups = {str(number): row.groups or {} for number, row in enumerate(rows)}
        expected = expected_rewards(definition, ranks, groups, totals)
        self._expected[space, hash_] = [*expected.values()]

    def read(self, agent: SimulatedAgent, event: ReadFeed) -> list[str]:
        """Play a `ReadFeed`; returns what is wrong with the page."""
        if agent.closed:
            return []
        board, seen = event.board, self._seen
        text, issuer = self._cursors.get(board, (None, agent.name))
        with _tables() as db:
            _update_feed(db, agent)
            bodies, cursor = read_feed(db, parse_feed_cursor(text, board), board, event.limit)
        problems, received = [], self._received[board].copy()
        certified, released = _certified(agent, board), _released(agent, board)
        seen["held version omitted"] += len(certified - released)
        for id_, space, number in map(msgpack.unpackb, bodies):
            version = space, number
            seen["feed item repeated" if version in received else "feed item"] += 1
            seen["revision in the feed"] += number > 0
            received.add(version)
            if version not in released and version in certified:
                problems.append(f"{agent.name}: the feed lists the held {_text(version)}")
            problems += self._id_problems(agent, version, id_)
            problems += self._band_problems(agent, version)
        seen["cursor used in another region"] += issuer != agent.name
        if len(bodies) < event.limit:
            skipped = released - received
            problems += [
                f"{agent.name}: the feed skipped {_text(each)}" for each in sorted(skipped)
            ]
        if event.saves:
            self._cursors[board], self._received[board] = (cursor.text(board), agent.name), received
        return problems

    def poll(self, agent: SimulatedAgent) -> list[str]:
        """While the ring heals, every job that has started reads one item at each agent in turn."""
        reads = [ReadFeed(0, 0, board, 1, saves=True) for board in self._cursors]
        return [problem for read in reads for problem in self.read(agent, read)]

    def problems(self, agent: SimulatedAgent) -> list[str]:
        """After healing, each job reads the rest at an agent, and all its versions are checked."""
        problems = []
        for board in self._cursors:
            problems += self.read(agent, ReadFeed(0, 0, board, LAST_PAGE, saves=False))
        for version in sorted(_certified(agent, None)) if self._cursors else ():
            problems += self._band_problems(agent, version)
        for id_, space, number in (msgpack.unpackb(entry.body) for entry in agent.disk.feed):
            problems += self._id_problems(agent, (space, number), id_)
        return problems

    def _id_problems(self, agent: SimulatedAgent, version: Version, id_: bytes) -> list[str]:
        is_equal = self._ids.setdefault(version, id_) == id_
        return [] if is_equal else [f"{agent.name} lists {_text(version)} under another ID"]

    def _band_problems(self, agent: SimulatedAgent, version: Version) -> list[str]:
        space, number = version
        certificate = final_in(agent.disk.snapshot(), space).certificate(number)
        database = None if certificate is None else agent.disk.list_of(space, certificate.hash)
        if certificate is None or database is None:
            return []
        served = _rewards_of(database)
        expected = self._expected[space, certificate.hash]
        self._seen["certified band checked"] += sum(bool(row.get("band")) for row in served)
        if served != expected:
            return [f"{agent.name}: {_text(version)} has the rewards {served}, not {expected}"]
        return []


@contextmanager
def _tables() -> Iterator[sqlite3.Connection]:
    with closing(sqlite3.connect(":memory:")) as db:
        db.executescript(DERIVED)
        yield db


def _update_feed(db: sqlite3.Connection, agent: SimulatedAgent) -> None:
    """Load an agent's feed, and append what has been certified since its process last looked."""
    process, snapshot = agent.certifying, agent.disk.snapshot()
    append(db, agent.disk.feed)
    changed = process.changes.since(process.feed_revision)
    spaces = snapshot.marked([Kind.CERTIFICATE]) if changed is None else changed
    versions = released_versions(snapshot, spaces)
    entries = [
        FeedEntry(id_, _board_of(version[0]), msgpack.packb([id_, *version]))
        for version in sorted(versions, key=lambda version: (versions[version], version))
        if not is_listed(db, id_ := feed_id(*version))
    ]
    append(db, entries)
    agent.disk.feed += tuple(entries)
    process.feed_revision = process.changes.revision


def _rewards_of(database: bytes) -> list[dict[str, Any]]:
    """The band and groups of each row, as an agent derives them from its list."""
    (rewards, *_), rows = lists.content_of(database)
    if rewards is None:
        return [{} for _ in rows]
    with lists.opened(database) as reader:
        return [
            {
                "band": rewards.band(row, len(rows)),
                "groups": msgspec.to_builtins(reader.places(row, rewards)),
            }
            for row in rows
        ]


def _certified(agent: SimulatedAgent, board: str | None) -> set[Version]:
    """The versions that an agent has a certificate for, by its cells alone."""
    return {
        (member, int.from_bytes(slot[1:5]))
        for (space, member, slot), value in agent.disk.values().items()
        if space == plain.MARKS and slot[:1] == b"Z" and value[2]
        if board in (None, _board_of(member))
    }


def _released(agent: SimulatedAgent, board: str | None) -> set[Version]:
    """Those of a window with a certificate without `review`, or from an approved version on."""
    first: dict[bytes, int] = {}
    for (space, member, slot), value in agent.disk.values().items():
        if space == plain.MARKS and slot[:1] == b"Z":
            if slot[5:] == b"+":
                version = int.from_bytes(slot[1:5])
                first[member] = min(version, first.get(member, version))
            elif value[2] and not msgpack.unpackb(value[2])[6:]:
                first[member] = 0
    return {each for each in _certified(agent, board) if each[1] >= first.get(each[0], each[1] + 1)}


def _board_of(space: bytes) -> str:
    return space[1 : 1 + space[0]].decode()


def _text(version: Version) -> str:
    return f"version {version[1]} of {_board_of(version[0])} {plain.split(version[0])[1]}"
