"""Damages and reads a tallyring.db directly, as a failing disk or an operator would."""

from __future__ import annotations

import sqlite3
import subprocess
from collections.abc import Iterable
from contextlib import closing
from pathlib import Path
from typing import Any

from agent.store.runs import Runs, Sums, stored_sums
from agent.store.tables import Tables


def bytes_of(files: Iterable[Path]) -> bytes:
    """The content of files, one after the other; of those that are still there.

    Read by another process: one that closes a file gives up the locks of its SQLite connections,
    and another one may then delete the log that they use (sqlite.org/howtocorrupt.html, 2.2).
    """
    line = ["/bin/cat", *map(str, files)]
    return subprocess.run(line, check=False, timeout=60, capture_output=True).stdout


def edit(path: Path, statement: str, *values: Any) -> int:
    """Run one statement on the file; how many rows it changed."""
    with closing(sqlite3.connect(path, timeout=20.0)) as db, db:
        return db.execute(statement, values).rowcount


def cells(path: Path) -> dict[tuple[bytes, bytes, bytes], tuple[int, int, bytes]]:
    """All cells of a file: what must be equal in all regions."""
    with closing(sqlite3.connect(path, timeout=20.0)) as db:
        found = db.execute(
            "SELECT s.space, c.member, c.slot, c.major, c.minor, c.body"
            " FROM cells AS c JOIN spaces AS s ON s.id = c.space"
        )
        return {row[:3]: row[3:] for row in found}


def sums(path: Path) -> tuple[int, int, dict[bytes, Sums]]:
    """(root, number of cells, sums by space) as a file keeps them."""
    with closing(sqlite3.connect(path, timeout=20.0)) as db:
        root, count = db.execute("SELECT root, cells FROM state").fetchone()
        return root, count, {each: stored_sums(db, Runs(db)[each]) for each in Tables(db).spaces()}
