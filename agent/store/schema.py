"""SQLite schema: defines the tables, migrations and settings of the file.

    state    one row: this agent's identity, and the numbers that must never repeat;
             commits = the newest journal commit (journal.py) that these tables include,
             or 0 if no process has had a journal yet
    spaces   one row per run of a space (runs.py): its id, which keeps keys short, and its sums
    run_keys the hashes of the idempotency keys in a run: key_index.py
    garbage  dropped runs whose rows are still to be deleted
    cells    the replicated state, by key; lsn = the local change that made this value,
             print = its fingerprint, which detects corruption
    log_blocks, log_stale  the keys of the cells in the order of their lsns: log_blocks.py
    totals   (space, member) -> score, for members whose score is more than one counter slot
    vv       version vector: incarnation -> seq
    seen     incarnation -> the highest seq ever received, even if `vv` does not cover it
    fences   incarnation -> its newest known process
    cursors  the read position in each peer's log
    finals   the lists of final standings that the live cells have equalled: lists/marks.py
    final_chunks  the rows of lists that older versions stored here, until their conversion
    final_feed    the order in which this agent has listed final standings: lists/feed.py

sqlite-utils runs the migrations. `sqlite-utils schema tallyring.db` and `sqlite-utils rows
tallyring.db cells` can inspect a file that is in use.
"""

from __future__ import annotations

import sqlite3
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import TYPE_CHECKING

from agent.crdt.fingerprint import fingerprint
from agent.errors import StoreError
from agent.store.backup_format import Progress, no_progress
from agent.store.key_index import rebuild_hashes
from agent.store.log_blocks import rebuild_log
from agent.store.migration_room import check_room
from agent.store.runs import Sums, counted_sums

if TYPE_CHECKING:
    import sqlite_utils

APPLICATION_ID = 0x544C5247  # "TLRG", in the file's header
MIGRATIONS = "tallyring"  # their name in `_sqlite_migrations`
PAGE_BYTES = 4096
CACHE_KIB = 4 * 1024  # per connection; the operating system caches the rest
FLUSH_CACHE_KIB = 32 * 1024  # a flush writes in key order, so it needs few pages twice
CHECKPOINT_WAIT_MS = 1_000  # for readers of older pages
WAL_PAGES = 4000  # checkpoint when the WAL holds this many pages: 16 MiB
BUSY_MS = 60_000
SQLITE_MIN = (3, 34)

# The statements of each migration, by name. The result of a released one must never change.
VERSIONS = {
    "cells_log_totals": """
CREATE TABLE state (
    id INTEGER PRIMARY KEY CHECK (id = 1),
    ring TEXT NOT NULL, agent TEXT NOT NULL, region TEXT NOT NULL,
    inc INTEGER NOT NULL, log INTEGER NOT NULL, boot INTEGER NOT NULL,
    seq INTEGER NOT NULL, lsn INTEGER NOT NULL, hlc INTEGER NOT NULL,
    cells INTEGER NOT NULL, log_entries INTEGER NOT NULL
);
CREATE TABLE spaces (id INTEGER PRIMARY KEY, space BLOB NOT NULL UNIQUE);
CREATE TABLE cells (
    space INTEGER NOT NULL, member BLOB NOT NULL, slot BLOB NOT NULL,
    major INTEGER NOT NULL, minor INTEGER NOT NULL, body BLOB NOT NULL,
    inc INTEGER NOT NULL, seq INTEGER NOT NULL, lsn INTEGER NOT NULL,
    PRIMARY KEY (space, member, slot)
) WITHOUT ROWID;
CREATE TABLE log (
    lsn INTEGER PRIMARY KEY, space INTEGER NOT NULL, member BLOB NOT NULL, slot BLOB NOT NULL
);
CREATE TABLE totals (
    space INTEGER NOT NULL, member BLOB NOT NULL,
    score INTEGER NOT NULL, reached_ms INTEGER NOT NULL, rose INTEGER NOT NULL,
    slots INTEGER NOT NULL, lsn INTEGER NOT NULL,
    PRIMARY KEY (space, member)
) WITHOUT ROWID;
CREATE TABLE vv (inc INTEGER PRIMARY KEY, seq INTEGER NOT NULL);
CREATE TABLE cursors (agent TEXT PRIMARY KEY, log INTEGER NOT NULL, lsn INTEGER NOT NULL);
""",
    # Columns that detect copies of a file and corrupt cells; see `_add_fingerprints`.
    "identity_and_fingerprints": """
ALTER TABLE state ADD COLUMN nonce INTEGER NOT NULL DEFAULT 0;
ALTER TABLE state ADD COLUMN clean INTEGER NOT NULL DEFAULT 0;
ALTER TABLE state ADD COLUMN burnt TEXT NOT NULL DEFAULT '';
ALTER TABLE state ADD COLUMN root INTEGER NOT NULL DEFAULT 0;
ALTER TABLE state ADD COLUMN complete INTEGER NOT NULL DEFAULT 1;
ALTER TABLE cells ADD COLUMN print INTEGER NOT NULL DEFAULT 0;
CREATE TABLE seen (inc INTEGER PRIMARY KEY, seq INTEGER NOT NULL);
CREATE TABLE fences (inc INTEGER PRIMARY KEY, boot INTEGER NOT NULL, nonce INTEGER NOT NULL);
CREATE TABLE logs (log INTEGER NOT NULL UNIQUE, agent TEXT NOT NULL, lsn INTEGER NOT NULL);
INSERT INTO logs SELECT log, agent, lsn FROM cursors;
DROP TABLE cursors;
ALTER TABLE logs RENAME TO cursors;
CREATE TABLE buckets (id INTEGER PRIMARY KEY, print INTEGER NOT NULL, cells INTEGER NOT NULL);
INSERT INTO seen SELECT inc, max(seq) FROM cells GROUP BY inc
""",
    # The number of idempotency records, which has a limit. Older versions may have some too,
    # because they stored cells of unknown kinds.
    "windows_and_facts": """
ALTER TABLE state ADD COLUMN facts INTEGER NOT NULL DEFAULT 0;
UPDATE state SET facts = (SELECT count(*) FROM cells WHERE substr(slot, 1, 1) = x'46')
""",
    # Certified standings need their own rows, because live cells continue to change.
    "finals_of_windows": """
CREATE TABLE finals (
    space BLOB NOT NULL, hash BLOB NOT NULL, members INTEGER NOT NULL, late INTEGER NOT NULL,
    PRIMARY KEY (space, hash)
) WITHOUT ROWID;
CREATE TABLE final_chunks (
    space BLOB NOT NULL, hash BLOB NOT NULL, number INTEGER NOT NULL, body BLOB NOT NULL,
    UNIQUE (space, hash, number)
)
""",
    # The log becomes an index of the cells; `commits` counts the journal's commits.
    # `state` is rebuilt because DROP COLUMN requires SQLite 3.35.
    "journal": """
DROP TABLE log;
CREATE INDEX log ON cells (lsn);
ALTER TABLE state RENAME TO old_state;
CREATE TABLE state (
    id INTEGER PRIMARY KEY CHECK (id = 1),
    ring TEXT NOT NULL, agent TEXT NOT NULL, region TEXT NOT NULL,
    inc INTEGER NOT NULL, log INTEGER NOT NULL, boot INTEGER NOT NULL,
    seq INTEGER NOT NULL, lsn INTEGER NOT NULL, hlc INTEGER NOT NULL, cells INTEGER NOT NULL,
    nonce INTEGER NOT NULL DEFAULT 0, clean INTEGER NOT NULL DEFAULT 0,
    burnt TEXT NOT NULL DEFAULT '', root INTEGER NOT NULL DEFAULT 0,
    complete INTEGER NOT NULL DEFAULT 1, facts INTEGER NOT NULL DEFAULT 0,
    commits INTEGER NOT NULL DEFAULT 0
);
INSERT INTO state SELECT id, ring, agent, region, inc, log, boot, seq, lsn, hlc, cells,
    nonce, clean, burnt, root, complete, facts, 0 FROM old_state;
DROP TABLE old_state
""",
    # A space may have several runs, each with its own sums. No cell moves.
    "runs": """
ALTER TABLE spaces RENAME TO old_spaces;
CREATE TABLE spaces (
    id INTEGER PRIMARY KEY AUTOINCREMENT, space BLOB NOT NULL, print INTEGER NOT NULL DEFAULT 0,
    cells INTEGER NOT NULL DEFAULT 0, records INTEGER NOT NULL DEFAULT 0
);
INSERT INTO spaces (id, space) SELECT id, space FROM old_spaces;
DROP TABLE old_spaces;
DROP TABLE buckets;
CREATE INDEX runs ON spaces (space);
CREATE TABLE run_keys (run INTEGER PRIMARY KEY, checksum INTEGER NOT NULL, hashes BLOB NOT NULL);
CREATE TABLE garbage (run INTEGER PRIMARY KEY)
""",
    # Blocks of keys replace the index `log`, which `upgrade` copies and drops. No cell moves.
    "log_blocks": """
CREATE TABLE log_blocks (number INTEGER PRIMARY KEY, size INTEGER NOT NULL, entries BLOB NOT NULL);
CREATE TABLE log_stale (number INTEGER PRIMARY KEY, bitmap BLOB NOT NULL)
""",
}

# Derived from the tables above. They are created outside the migrations, because they hold
# nothing of their own. Version 0.3 kept the indexes of final standings here.
DERIVED = """
DROP TRIGGER IF EXISTS delete_final_index;
DROP TABLE IF EXISTS final_index;
CREATE TABLE IF NOT EXISTS final_feed (
    number INTEGER PRIMARY KEY, id BLOB NOT NULL UNIQUE, mark BLOB NOT NULL, board TEXT NOT NULL,
    body BLOB NOT NULL
);
CREATE INDEX IF NOT EXISTS final_feed_marks ON final_feed (mark)
"""


def upgrade(db: sqlite_utils.Database, version: str, progress: Progress = no_progress) -> None:
    """Run one migration, within a transaction."""
    connection = db.conn
    assert connection is not None
    progress(version, 0, 1)
    for statement in VERSIONS[version].split(";"):
        connection.execute(statement)
    if version == "identity_and_fingerprints":
        _add_fingerprints(connection)
    elif version == "runs":
        # The root is kept, so a recount still notices cells that were lost before the upgrade.
        summarize_runs(connection, progress)
    elif version == "log_blocks":
        rebuild_log(connection, progress)
        connection.execute("DROP INDEX log")
    progress(version, 1, 1)


def _add_fingerprints(connection: sqlite3.Connection) -> None:
    connection.create_function("fingerprint", 6, lambda *row: fingerprint(row), deterministic=True)
    connection.execute(
        "UPDATE cells SET print = fingerprint("
        "(SELECT space FROM spaces WHERE id = cells.space), member, slot, major, minor, body)"
    )
    root = 0
    for (mark,) in connection.execute("SELECT print FROM cells"):
        root ^= mark
    connection.execute("UPDATE state SET root = ?, cells = (SELECT count(*) FROM cells)", (root,))


def summarize_runs(connection: sqlite3.Connection, progress: Progress = no_progress) -> Sums:
    """Compute and store the sums and key hashes of every run; returns the sums of all."""
    (cells,) = connection.execute("SELECT ifnull(max(cells + 0), 0) FROM state").fetchone()
    connection.execute("DELETE FROM run_keys")
    total = Sums()
    for (run,) in connection.execute("SELECT id FROM spaces").fetchall():
        sums = counted_sums(connection, run)
        connection.execute(
            "UPDATE spaces SET print = ?, cells = ?, records = ? WHERE id = ?", (*sums, run)
        )
        if sums.records:
            rebuild_hashes(connection, run)
        total = total.plus(sums)
        progress("runs", total.cells, max(cells, total.cells) + 1)
    return total


def open_writer(path: Path, progress: Progress = no_progress) -> sqlite3.Connection:
    """Open a connection that writes the tables, after creating or migrating the file.

    Raises:
        StoreError: the file is not Tallyring's, is newer than this version, or can't be opened.
    """
    _check_library()
    try:
        with ExitStack() as on_failure:
            connection = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
            on_failure.callback(connection.close)
            connection.execute(f"PRAGMA busy_timeout = {BUSY_MS}")
            versions = _versions_of(connection, path)
            connection.execute(f"PRAGMA page_size = {PAGE_BYTES}")
            connection.execute("PRAGMA journal_mode = WAL")
            _set_up(connection)
            connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")
            if len(versions) < len(VERSIONS):
                if versions:
                    check_room({path: VERSIONS.keys() - versions})
                _migrate(connection, progress if versions else no_progress)
            if problem := _find_wrong_type(connection):
                raise StoreError(f"{path}: is corrupt ({problem}): {CORRUPTION_REMEDY}")
            connection.executescript(f"BEGIN; {DERIVED}; COMMIT")
            on_failure.pop_all()
            return connection
    except sqlite3.Error as error:
        raise StoreError(
            f"{path}: cannot be opened as a Tallyring store: {describe_error(error)}"
        ) from error


def _check_library() -> None:
    with suppress(sqlite3.OperationalError), closing(sqlite3.connect(":memory:")) as probe:
        probe.execute("SELECT json_array()")  # optional before SQLite 3.38
        if sqlite3.sqlite_version_info >= SQLITE_MIN:
            return
    raise StoreError(
        f"SQLite {SQLITE_MIN[0]}.{SQLITE_MIN[1]} or later with the JSON1 extension is required;"
        f" this Python uses SQLite {sqlite3.sqlite_version}"
    )


def open_flusher(path: Path) -> sqlite3.Connection:
    """Open a writing connection to a file that an agent has already opened and migrated."""
    connection = sqlite3.connect(
        f"{path.resolve().as_uri()}?mode=rw", uri=True, isolation_level=None
    )
    connection.execute(f"PRAGMA busy_timeout = {BUSY_MS}")
    _set_up(connection)
    connection.execute(f"PRAGMA cache_size = -{FLUSH_CACHE_KIB}")
    return connection


def checkpoint(connection: sqlite3.Connection, mode: str) -> bool:
    """Empty the write-ahead log, waiting briefly for readers; returns whether that succeeded.

    Automatic checkpoints never wait, so under continuous reads they let the log grow.
    """
    connection.execute(f"PRAGMA busy_timeout = {CHECKPOINT_WAIT_MS}")
    try:
        return not connection.execute(f"PRAGMA wal_checkpoint({mode})").fetchone()[0]
    finally:
        connection.execute(f"PRAGMA busy_timeout = {BUSY_MS}")


def force_sync(connection: sqlite3.Connection) -> None:
    """Rewrite one page unchanged. Committing that makes all earlier transactions durable."""
    connection.execute(f"PRAGMA application_id = {APPLICATION_ID}")


def _set_up(connection: sqlite3.Connection) -> None:
    connection.execute("PRAGMA synchronous = FULL")
    connection.execute("PRAGMA fullfsync = ON")  # only affects macOS
    connection.execute(f"PRAGMA wal_autocheckpoint = {WAL_PAGES}")
    connection.execute(f"PRAGMA journal_size_limit = {4 * WAL_PAGES * PAGE_BYTES}")
    connection.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
    # Overwrite deleted content. This has no measurable CPU cost.
    connection.execute("PRAGMA secure_delete = ON")


# The columns that are loaded at startup, by type. Cells are checked by their fingerprints.
TEXTS = {"state": "burnt", "cursors": "agent"}
NUMBERS = {
    "state": "inc log boot nonce clean seq lsn hlc cells root complete facts commits",
    "spaces": "id print cells records",
    "vv": "inc seq",
    "cursors": "log lsn",
    "seen": "inc seq",
    "fences": "inc boot nonce",
}


def _find_wrong_type(connection: sqlite3.Connection) -> str:
    """Describe a table that has a value of the wrong type; empty if there is none.

    SQLite accepts any value in any column, so one flipped bit can change a value's type.
    """
    for kind, tables in (("integer", NUMBERS), ("text", TEXTS)):
        for table, columns in tables.items():
            wrong = " OR ".join(f"typeof({column}) <> '{kind}'" for column in columns.split())
            if connection.execute(f"SELECT 1 FROM {table} WHERE {wrong} LIMIT 1").fetchone():  # noqa: S608 -- constants
                return f"a value in the table {table!r} is not of type {kind}"
    return ""


CORRUPTION_REMEDY = (
    "restore a backup with 'tallyring restore', or move the data folder away and start with an"
    " empty one, which catches up from the other agents"
)
REMEDIES = {
    sqlite3.SQLITE_FULL: ": free space on the disk",
    sqlite3.SQLITE_IOERR: ": check whether the disk is full or faulty",
    sqlite3.SQLITE_READONLY: ": the file and its file system must be writable",
    sqlite3.SQLITE_CANTOPEN: ": check that the folder exists, is writable and has free space",
}


def is_corruption(error: sqlite3.Error) -> bool:
    """Whether the file itself is corrupt, so that a retry cannot help."""
    code: int = getattr(error, "sqlite_errorcode", 0)
    return code & 0xFF in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB)


def describe_error(error: sqlite3.Error, remedy: str = CORRUPTION_REMEDY) -> str:
    """Describe an error and its remedy for operators.

    Args:
        remedy: what to do if the file is corrupt.
    """
    if not is_corruption(error):
        code: int = getattr(error, "sqlite_errorcode", 0)
        return f"{error}{REMEDIES.get(code & 0xFF, '')}"
    return f"is corrupt ({error}): {remedy}"


def open_reader(path: Path) -> sqlite3.Connection:
    """Open a read-only connection."""
    connection = sqlite3.connect(
        f"{path.resolve().as_uri()}?mode=ro",
        uri=True,
        isolation_level=None,
        check_same_thread=False,
    )
    connection.execute(f"PRAGMA busy_timeout = {BUSY_MS}")
    connection.execute(f"PRAGMA cache_size = -{CACHE_KIB}")
    connection.execute("PRAGMA query_only = 1")
    return connection


def _versions_of(connection: sqlite3.Connection, path: Path) -> set[str]:
    """Return the migrations that were applied to a file.

    Raises:
        StoreError: it is not Tallyring's, or newer than this version.
    """
    owner = connection.execute("PRAGMA application_id").fetchone()[0]
    tables = {name for (name,) in connection.execute("SELECT name FROM sqlite_master")}
    if tables and owner != APPLICATION_ID:
        raise StoreError(f"{path}: is a SQLite file, but not a Tallyring database")
    if "_sqlite_migrations" not in tables:
        return set()
    query = "SELECT name FROM _sqlite_migrations WHERE migration_set = ?"
    versions = {name for (name,) in connection.execute(query, (MIGRATIONS,))}
    if newer := ", ".join(sorted(versions - VERSIONS.keys())):
        raise StoreError(f"{path}: was written by a newer version of the agent ({newer})")
    return versions


def pending_migrations(path: Path) -> set[str]:
    """The migrations that a file lacks; none if it is new or unusable, which opening it reports."""
    with suppress(sqlite3.Error, StoreError), closing(open_reader(path)) as connection:
        if versions := _versions_of(connection, path):
            return VERSIONS.keys() - versions
    return set()


def _migrate(connection: sqlite3.Connection, progress: Progress) -> None:
    import sqlite_utils  # noqa: PLC0415 -- importing it takes longer than a small backup

    migrations = sqlite_utils.Migrations(MIGRATIONS)
    for version in VERSIONS:
        migrations(name=version)(lambda db, version=version: upgrade(db, version, progress))
    migrations.apply(sqlite_utils.Database(connection, execute_plugins=False))
