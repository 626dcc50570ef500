"""Disk of a simulated agent: a store in memory that can fail.

Its whole content is an `Image`: what a backup, a copy or a snapshot of the machine would hold, the
identity token included. It also checks each commit: no cell goes back, every change gets a place of
its own at the end of the log (I4), and totals are the sums of their slots.
"""

from __future__ import annotations

import sqlite3
from collections import deque
from collections.abc import Collection, Sequence
from dataclasses import dataclass, field, replace

from agent.boards.erasures import Erasures
from agent.boards.possible import is_possible
from agent.crdt.cell import Key, MemberKey, Row, Value
from agent.crdt.fingerprint import fingerprint
from agent.crdt.group import DIVISIONS_MEMBER
from agent.crdt.slot import Kind
from agent.crdt.space import is_own
from agent.crdt.total import Total
from agent.errors import StoreError
from agent.replica.checkpoints import Checkpoint
from agent.replica.exchange import NO_BOOT, Cursor, Reading
from agent.replica.final_marks import MarkUnchanged
from agent.replica.received import SumsFix
from agent.replica.state import Outcome, State
from agent.shards import shard_in, shard_of
from agent.store.identity import Identity
from agent.store.lists.feed import FeedEntry
from agent.store.lists.list_file import StoredList
from agent.store.token import Token
from tests.simulator import lists, plain
from tests.simulator.file_steps import Files
from tests.simulator.memory_store import MemoryStore

UNDO_MAX = 3
SHARDED_KINDS = bytes.maketrans(b"oZ", b"wW")


@dataclass(frozen=True, slots=True)
class Image:
    """Everything that is on a disk at one moment."""

    rows: dict[Key, Row]
    lsns: dict[Key, int]
    prints: dict[Key, int]
    totals: dict[MemberKey, Total]
    state: State
    clean: bool
    token: Token | None
    lists: dict[StoredList, bytes]
    unchanged: frozenset[tuple[bytes, bytes]]
    feed: tuple[FeedEntry, ...]
    damaged: dict[Key, Row] = field(default_factory=dict)
    files: Files = field(default_factory=dict)  # see SqliteDisk


class Disk(MemoryStore):
    """A store that records what its agent wrote, and fails when told to.

    identity: that it was made with.
    omit: the rules that are left out (tests/simulator/rules.py).
    file: which file it is: a copy is another one.
    token: the identity token beside the database.
    system: which running system it is in: another one after whatever stops the whole machine.
    fails: what the next commit does: see events.Writes.
    own_rows, changed: what this agent wrote itself, and all changes, since they were last taken.
    damaged: the cells that were damaged in place, as they were.
    lists: its lists of final standings (lists.py).
    feed: the entries of its feed of final standings, in order.
    last_clean: the image at the last clean end.
    problems: what commits did that no commit may do.
    """

    def __init__(self, identity: Identity, file: str, omit: frozenset[str] = frozenset()) -> None:
        super().__init__(identity)
        self.identity = identity
        self.omit = omit
        self.file = file
        self.token: Token | None = None
        self.system = file
        self.fails = "works"
        self.own_rows: list[Row] = []
        self.changed: list[Row] = []
        self.damaged: dict[Key, Row] = {}
        self.lists: dict[StoredList, bytes] = {}
        self.feed: tuple[FeedEntry, ...] = ()
        self.last_clean: Image | None = None
        self.problems: list[str] = []
        self._undo: deque[tuple[Image, bool]] = deque(maxlen=UNDO_MAX)
        self._values: dict[Key, Value] = {}
        self._values_of: tuple[dict[Key, int], dict[Key, Row]] = {}, {}

    # --- images ----------------------------------------------------------------------------

    def image(self) -> Image:
        """All that is on this disk."""
        return Image(
            rows=self._rows.copy(),
            lsns=self._lsns.copy(),
            prints=self._prints.copy(),
            totals=self._totals.copy(),
            state=self._state.updated(times={}),
            clean=self.clean,
            token=self.token,
            lists=dict(self.lists),
            unchanged=frozenset(self.unchanged),
            feed=self.feed,
            damaged=dict(self.damaged),
        )

    def put(self, image: Image) -> None:
        """Put an image in the place of all that is on this disk."""
        self._rows, self._lsns = dict(image.rows), dict(image.lsns)
        self._prints, self._totals = dict(image.prints), dict(image.totals)
        self._state, self.clean = image.state, image.clean
        self.flush()
        self.token = image.token
        self.lists, self.unchanged = dict(image.lists), set(image.unchanged)
        self.feed, self.damaged = image.feed, dict(image.damaged)
        self.changed.clear()  # of what is not here any more
        self._undo.clear()

    def backup(self, *, with_lists: bool = True) -> Image:
        """A backup or, without the lists, the snapshot for an agent that joins."""
        return self.image() if with_lists else replace(self.image(), lists={})

    def restore(self, backup: Image, identity: Identity, former_ring: str = "") -> None:  # noqa: ARG002 -- see SqliteDisk
        """Begin with what a backup holds, of this agent or another, under a new identity."""
        token, old = self.token, backup.state
        self.put(replace(backup, lists={**self.lists, **backup.lists}))
        cursors = dict(old.cursors)
        if old.agent != identity.agent:
            cursors[old.log] = Reading(old.agent, old.lsn)
        self._state = replace(
            old,
            agent=identity.agent,
            inc=identity.inc,
            log=identity.log,
            seq=0,
            cursors=cursors,
            retired_because=None,
            boot=NO_BOOT,
            caught_up=False,
            shard=shard_in(identity.ring),
        )
        self.token, self.clean = token, False

    def keep_shard(self, parent: Cursor, shard: int, shards: int) -> None:
        """Keep one shard's part of a restored backup that has no sketches or profiles."""
        state, rows = self._state, self.rows()
        ends = {Checkpoint.PARENT_LOG: parent.log, Checkpoint.PARENT_LSN: parent.lsn}
        cursors = {log: at for log, at in state.cursors.items() if log not in ends}
        cursors |= {int(key): Reading(state.agent, value) for key, value in ends.items()}
        self._state = replace(state, cursors=cursors)
        self._rows, self._lsns, self._prints = {}, {}, {}
        for lsn, row in rows:
            is_final_mark = row.space == plain.MARKS and row.slot[:1] in b"dfoZwW"
            is_shared = is_own(row.space) or row.member == DIVISIONS_MEMBER
            is_mine = is_shared or shard_of(row.member, shards) == shard
            if is_mine and not (is_final_mark and shard):
                kind = row.slot[:1].translate(SHARDED_KINDS) if is_final_mark else row.slot[:1]
                kept = row._replace(slot=kind + row.slot[1:])
                self._rows[kept.key], self._lsns[kept.key] = kept, lsn
                self._prints[kept.key] = fingerprint(kept)
        records = [key[2][0] for key in self._rows].count(Kind.RECORD)
        self._state = replace(self._state, records=records)
        owners = {key[:2] for key in self._rows}
        self._totals = {owner: total for owner, total in self._totals.items() if owner in owners}
        self.flush()

    def open(self, chance: int) -> None:  # noqa: ARG002 -- see SqliteDisk
        """A process begins: it flushes what the last one has left."""
        self.reread()

    def begun(self) -> None:
        """A process has begun: what it found is durable."""
        self._undo.clear()

    def note(self, token: Token) -> None:
        """Write the identity token."""
        self.token = token

    def died(self, chance: int) -> None:
        """The process has ended, whatever it was doing."""

    def end(self) -> None:
        """A clean end."""
        self.clean = True
        self.last_clean = self.image()

    def lose_tail(self, commits: int) -> int:
        """Lose up to so many commits of this process; returns how many were lost."""
        lost = 0
        while self._undo and lost < commits:
            image = self._undo.pop()[0]
            rest = list(self._undo)
            self.put(image)
            self._undo.extend(rest)
            lost += 1
        return lost

    def tear(self) -> bool:
        """Undo the rows of the last commit, if it was a merge."""
        if not self._undo or not self._undo[-1][1]:
            return False
        image, state = self._undo[-1][0], self._state
        self.put(image)
        self._state = state
        return True

    # --- commits ---------------------------------------------------------------------------

    def commit(self, before: State, outcome: Outcome) -> None:
        """Make an outcome durable, or fail as told."""
        fails, self.fails = self.fails, "works"
        if fails == "refuses":
            raise sqlite3.OperationalError("database or disk is full")
        if fails == "fails":
            raise StoreError("the disk fails")
        outcome = outcome.expanded()
        old = {row.key: self.value(row.key) for row in outcome.rows}
        now = outcome.state
        # Records have numbers of their own, below that of the commit.
        least = before.seq if now.inc == before.inc else 0
        own = [r for r in outcome.rows if r.inc == now.inc and least < r.seq <= now.seq]
        self._undo.append((self.image(), not own and bool(outcome.rows)))
        newest = max(self._lsns.values(), default=0)
        super().commit(before, outcome)
        for row in outcome.rows:
            self.damaged.pop(row.key, None)
        self._check(outcome, old, newest)
        self.own_rows += own
        self.changed += outcome.rows
        if fails == "stores and fails":
            raise StoreError("the disk fails")

    def _check(self, outcome: Outcome, old: dict[Key, Value | None], newest: int) -> None:
        for number, row in enumerate(outcome.rows, 1):
            was = old[row.key]
            if not is_possible(row):
                self.problems.append(f"{row.key} holds {row.value}, which no correct agent writes")
            if was is not None and row.value < was:
                self.problems.append(f"{row.key} went back from {was} to {row.value}")
            lsn = outcome.state.lsn - len(outcome.rows) + number
            if lsn <= newest or self._lsns[row.key] != lsn:
                self.problems.append(f"I4: {row.key} changed and got lsn {lsn} after {newest}")
        if [key[2][0] for key in self._rows].count(Kind.RECORD) != self._state.records:
            self.problems.append("the number of records is not that of the cells")
        self._check_totals(outcome)

    def _check_totals(self, outcome: Outcome) -> None:
        slots: dict[MemberKey, dict[bytes, Value]] = {owner: {} for owner in outcome.totals}
        for key in self._keys_of(slots):
            slots[key[:2]][key[2]] = (self.damaged.get(key) or self._rows[key]).value
        for owner, total in outcome.totals.items():
            wanted = plain.total(slots[owner])
            if total is not None and total.score != wanted:
                self.problems.append(f"total of {owner[1]!r} is {total.score}, not {wanted}")

    def mark_unchanged(self, mark: MarkUnchanged) -> bool:
        """Record that the live standings are those of a list, in a transaction of its own."""
        self._undo.append((self.image(), False))
        return super().mark_unchanged(mark)

    def drop_spaces(self, spaces: Sequence[bytes]) -> int:
        """Remove whole spaces, in a commit of its own."""
        self._undo.append((self.image(), False))
        self.damaged = {key: row for key, row in self.damaged.items() if key[0] not in spaces}
        return super().drop_spaces(spaces)

    def repair(self, rows: Sequence[Row], correction: SumsFix | None = None) -> int:
        """Put rows in the place of damaged cells."""
        changed = super().repair(rows, correction)
        for key in (*(row.key for row in rows), *(correction.dropped if correction else ())):
            self.damaged.pop(key, None)
        return changed

    def write_tables(self, how: str) -> None:
        """Do what events.Flush says."""
        if how != "seal":
            self.flush()

    # --- lists of final standings: see ListFolder ------------------------------------------

    def lists_of(self, space: bytes) -> dict[bytes, int]:
        """By hash, the number of rows in each of a window's lists."""
        return {held.hash: held.members for held in self.lists if held.space == space}

    def list_of(self, space: bytes, hash_: bytes) -> bytes | None:
        """The database of a list, if it is here."""
        return next((data for held, data in self.lists.items() if held[:2] == (space, hash_)), None)

    def add_list(self, held: StoredList, database: bytes) -> None:
        """Store a list."""
        self._undo.append((self.image(), False))
        self.lists[held] = database

    def keep_lists(self, space: bytes, hashes: Collection[bytes]) -> None:
        """Delete a window's other lists."""
        for held in [each for each in self.lists if each.space == space]:
            if held.hash not in hashes:
                del self.lists[held]

    def purge_lists(self, erased: Erasures) -> int:
        """Remove erased names from all lists; returns how many lists had one."""
        before = self.lists
        self.lists = {held: lists.without_erased(data, erased) for held, data in before.items()}
        return sum(self.lists[held] is not data for held, data in before.items())

    # --- what is on it ---------------------------------------------------------------------

    def decay(self, key: Key) -> None:
        """Change two bytes of a cell in place. (One alone follows from the fingerprint.)"""
        self.flush()
        row = self._rows[key]
        self.damaged[key] = row
        self._rows[key] = row._replace(major=row.major ^ 0x4040)

    def value(self, key: Key) -> Value | None:
        """The durable value of a cell; of a damaged one, what was written."""
        row = self.damaged.get(key) or self._rows.get(key)
        return None if row is None else row.value

    def rows(self) -> list[tuple[int, Row]]:
        """Every cell as it was written with its lsn, in the order of the log."""
        written = self._rows | self.damaged
        return [*zip(self._lsns.values(), map(written.__getitem__, self._lsns), strict=True)]

    def values(self) -> dict[Key, Value]:
        """Every cell's value, as it was written."""
        written = self._rows | self.damaged
        if (self._lsns, written) != self._values_of:  # comparing is much cheaper than slicing
            self._values_of = self._lsns.copy(), written
            self._values = {key: written[key][3:6] for key in self._lsns}
        return self._values.copy()
