"""Measures how fast cells are compared with their fingerprints, and their sums recounted.

Rates are per second of processor time: waiting for the disk is left out.
"""

from __future__ import annotations

import time
from pathlib import Path

from agent.boards.definition import COUNTERS
from agent.boards.rules.base import Group
from agent.entry import Entry
from agent.repair.page_compare import START, read_page
from agent.repair.recount import recount
from agent.replica.entries import Write
from agent.store.committer import Committer
from agent.store.identity import Identity
from agent.store.schema import open_reader
from agent.store.snapshot import SqliteSnapshot
from agent.store.sqlite import SqliteStore
from bench.figures import Figure
from bench.requests import member
from bench.world import Scale

AT_MS = 1_800_000_000_000
BATCH = 2_000


def fingerprints(folder: Path, scale: Scale) -> list[Figure]:
    """Measure how fast one core reads pages of cells, and recounts all sums."""
    folder.mkdir(parents=True, exist_ok=True)
    path = folder / "cells.db"
    store = SqliteStore(path, Identity("bench", "me", "me", 5, 6))
    try:
        committer = Committer(store, lambda _now_ms, inc: (inc + 1, inc + 1))
        for first in range(0, scale.population, BATCH):
            entries = [Entry(member(first + i), add=1) for i in range(BATCH)]
            group = Group(COUNTERS, entries, range(BATCH))
            commit = committer.run([Write((group,))], AT_MS)
            assert not commit.failures, commit.failures
        store.flush()
        return _scrub(path)
    finally:
        store.close()


def _scrub(path: Path) -> list[Figure]:
    db = open_reader(path)
    try:
        db.execute("BEGIN")
        snapshot = SqliteSnapshot(db)
        began, cells = time.process_time(), 0
        for space in snapshot.spaces():
            after = START
            while True:
                page = read_page(snapshot, space, after, 0)
                cells += len(page.cells)
                if page.upto is None:
                    break
                after = page.upto
        compared = cells / (time.process_time() - began)
        began = time.process_time()
        sums = recount(snapshot)
        return [
            Figure("cells read and checked for a comparison", "cells/s", (compared,)),
            Figure("cells recounted", "cells/s", (sums.cells / (time.process_time() - began),)),
        ]
    finally:
        db.close()
