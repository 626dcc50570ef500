"""After kill -9 in the middle of commits, every acknowledged write is stored once."""

from __future__ import annotations

import os
import signal
import sqlite3
import subprocess
import sys
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import closing
from pathlib import Path
from random import Random
from subprocess import PIPE

import pytest

from agent.boards.definition import COUNTERS
from agent.crdt.cell import Row
from agent.crdt.fingerprint import fingerprint
from agent.crdt.slot import Kind
from agent.crdt.total import total_of
from agent.store.identity import Identity
from agent.store.runs import Runs, Sums, stored_sums
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore

ROUNDS = 12
FILE = "tallyring.db"
ROOT = Path(__file__).parents[3]
INC, PEER = 7, 99


@pytest.fixture
def child(tmp_path: Path) -> Iterator[subprocess.Popen]:
    command = [sys.executable, ROOT / "tests/integration/fixtures/commit_child.py", tmp_path / FILE]
    environment = {"PYTHONPATH": str(ROOT)}
    with subprocess.Popen(command, stdin=PIPE, stdout=PIPE, env=environment) as process:
        yield process


def killed_after(child, seed: int, lines: int) -> tuple[Counter[str], Counter[str]]:
    """Run a writer until it has said so many lines, kill it; (acknowledged, asked) by member."""
    child.stdin.write(b"%d\n" % seed)
    child.stdin.flush()
    pid, said = int(child.stdout.readline()), []
    while not (line := child.stdout.readline()).startswith(b"exit"):
        said.append(line)
        if len(said) == lines:
            os.kill(pid, signal.SIGKILL)
    assert int(line.split()[1]) == -signal.SIGKILL
    acknowledged: Counter[str] = Counter()
    asked: Counter[str] = Counter()
    for line in said:
        verb, member, amount = line.decode().split()
        (acknowledged if verb == "ack" else asked)[f"{member} {amount}"] += 1
    return acknowledged, asked


def plain(entries: Counter[str], member: str, *, up: bool) -> int:
    """What these entries add to one member's `+` or `-` slot."""
    amounts = [(int(e.split()[1]), n) for e, n in entries.items() if e.split()[0] == member]
    return sum(abs(amount) * n for amount, n in amounts if (amount > 0) == up)


def check_fingerprints(db: sqlite3.Connection, rows: list[Row]) -> None:
    """The stored sums of each space, and the root, are those of the cells."""
    sums, root = defaultdict(Sums), 0
    for row in rows:
        sums[row.space] = sums[row.space].plus((fingerprint(row), 1, row.slot[0] == Kind.RECORD))
        root ^= fingerprint(row)
    snapshot = SqliteSnapshot(db)
    assert snapshot.root == root
    assert {space: stored_sums(db, Runs(db)[space]) for space in snapshot.spaces()} == sums


def check_file(path: Path, boot: int) -> dict[bytes, dict[int, int]]:
    """Everything in the file fits together; returns the counter slots by member and kind."""
    store = SqliteStore(path, Identity("ring", "eu", "eu", 1234, 1234))
    try:
        assert store.life.boot == boot
        state = store.state()
        space = state.catalog.board(COUNTERS).space
    finally:
        store.close()
    with closing(sqlite3.connect(path, isolation_level=None)) as db:
        assert db.execute("PRAGMA integrity_check").fetchone() == ("ok",)
        db.execute("BEGIN")
        snapshot = SqliteSnapshot(db)
        log = list(snapshot.log_after(0, 10**9))
        rows = [row for _, row in log if row is not None]
        cells = db.execute("SELECT count(*) FROM cells").fetchone()[0]
        assert db.execute("SELECT cells FROM state").fetchone() == (cells,) == (len(log),)
        assert len(rows) == cells, "the log names every cell once"
        assert max(lsn for lsn, _ in log) == snapshot.newest_lsn == state.lsn
        assert state.inc == INC
        assert snapshot.vv.get(INC, 0) == state.seq == max(r.seq for r in rows if r.inc == INC)
        merged = max((r.seq for r in rows if r.inc == PEER), default=0)
        assert snapshot.vv.get(PEER, 0) == merged
        assert (snapshot.read_to(9) or 0) == merged
        check_fingerprints(db, rows)
        found: dict[bytes, dict[int, int]] = {}
        for member, slots in snapshot.members_after(space, b"", 10**6):
            found[member] = {slot[0]: value[0] for slot, value in slots}
            total = total_of(slots)
            assert snapshot.totals_of([(space, member)]) == {(space, member): total}
            kept = db.execute("SELECT score FROM totals WHERE member = ?", (member,)).fetchone()
            assert (kept is not None) == (len(slots) > 1)
        return found


def test_every_acknowledged_write_survives_kill_9_and_none_counts_twice(tmp_path, child) -> None:
    path, chance = tmp_path / FILE, Random(20)
    acknowledged: Counter[str] = Counter()
    asked: Counter[str] = Counter()
    for number in range(ROUNDS):
        new_acks, new_asks = killed_after(child, number, lines=chance.randint(1, 400))
        acknowledged += new_acks
        asked += new_asks
        found = check_file(path, boot=number + 1)
        for member in {entry.split()[0] for entry in asked}:
            for kind, up in ((Kind.UP, True), (Kind.DOWN, False)):
                counted = found.get(member.encode(), {}).get(kind, 0)
                least, most = plain(acknowledged, member, up=up), plain(asked, member, up=up)
                assert least <= counted <= most, (number, member, kind)
    assert acknowledged.total() > 100
    assert asked.total() > acknowledged.total(), "the kills came between asking and answering"
