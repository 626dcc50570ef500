"""Copies, restores and compares the databases of agents, running or stopped.

Files are read straight from SQLite, also while agents run, are stopped or dead: what counts is what
is durable, not what an agent says of it.
"""

from __future__ import annotations

import os
import shutil
import sqlite3
from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from urllib.parse import quote

from agent.crdt.cell import Value
from agent.crdt.slot import Kind
from agent.crdt.space import BOARDS_SPACE, MARKS_SPACE, decode_space
from agent.replica.checkpoints import Checkpoint
from agent.store.flush import replay
from agent.store.journal import segments
from agent.store.lists.folder import list_files, lists_folder
from agent.store.lock import DATABASE
from agent.store.token import FILE as TOKEN
from cluster.local_ring.agent import LocalAgent
from tests.chaos.ledger import Cell, Loss

BUSY_S = 10.0
KINDS = (Kind.UP, Kind.DOWN, Kind.BEST, Kind.LATEST)
CERTIFICATES = (Kind.CERTIFICATE, Kind.SHARDED_CERTIFICATE)
NOT_COPIED = ("valkey", "valkey.port", "tallyring.lock")
WAL_FILES = (f"{DATABASE}-wal", f"{DATABASE}-shm")
FINAL_ROWS = b"\0"  # with a hash: the slot that stands for a list of final standings

Cells = dict[tuple[int, bytes, bytes, bytes], Value]
"""The value of each cell, by shard, space, member and slot."""

Majors = dict[Cell, int]
"""The `major` of each cell."""

Put = Callable[[LocalAgent, Path], None]
"""Puts a copy in the place of what a stopped agent has."""


def cells_of(agent: LocalAgent) -> Cells:
    """Every cell on an agent's disk, of all shards; empty without a database."""
    return cells_in(agent.databases, lists_folder(agent.databases[0]))


def copied_cells(agent: LocalAgent, copy: Path) -> Cells:
    """Every cell in a copy that `copy_disk` made.

    A copy shares the agent's lists. Only those that its marks name count: a disk image would lack
    the others, and an agent may delete them.
    """
    databases = [folder / DATABASE for folder in _shard_folders(agent, copy)]
    cells = cells_in(databases, lists_folder(agent.databases[0]))
    marks = b"".join(
        value[2]
        for (_, space, _, slot), value in cells.items()
        if space == MARKS_SPACE and slot[0] in (Kind.FROZEN, *CERTIFICATES)
    )
    return {key: value for key, value in cells.items() if key[1] or key[3][1:] in marks}


def cells_in(databases: Iterable[Path], lists: Path) -> Cells:
    """Every cell of some shards, and one for each list in a folder."""
    cells: Cells = {}
    for shard, database in enumerate(databases):
        with _reading(database) as file:
            if file is None:
                continue
            cells |= {(shard, *key): value for key, (value, _, _) in _rows_in(file).items()}
    for path in list_files(lists):
        cells[0, b"", b"", FINAL_ROWS + bytes.fromhex(path.name.split(".")[1])] = (0, 0, b"")
    return cells


def majors_of(cells: Cells) -> Majors:
    """The `major` of the cells that hold counters and scores; the greatest of a board's windows."""
    majors: Majors = {}
    for (_, packed, member, slot), (major, *_) in cells.items():
        if slot[0] in KINDS and (space := decode_space(packed)) is not None:
            cell = space.board, member.decode(), slot
            majors[cell] = max(major, majors.get(cell, major))
    return majors


def loss_of(agent: str, at_s: float, gone: Cells, others: Collection[Cells]) -> Loss:
    """What is lost with the cells `gone`, given those of all remaining disks."""
    members = {(board, "") for board in boards_losing_lists(gone, others)}
    for key, value in gone.items():
        if any(key in other and other[key] >= value for other in others):
            continue
        _, packed, member, slot = key
        if packed == BOARDS_SPACE:
            members.add((member.decode(), ""))
        elif packed == MARKS_SPACE:
            if slot[0] in CERTIFICATES and (space := decode_space(member)) is not None:
                members.add((space.board, ""))
        elif packed and (space := decode_space(packed)) is not None:
            members.add((space.board, member.decode(errors="replace")))
    return Loss(agent, at_s, only_on(majors_of(gone), map(majors_of, others)), frozenset(members))


def boards_losing_lists(gone: Cells, others: Collection[Cells]) -> set[str]:
    """The boards with a certified list that is on none of the remaining disks."""
    lost = [key for key in gone if not key[1] and not any(key in other for other in others)]
    return {
        space.board
        for *_, name in lost
        for cells in (gone, *others)
        for (_, packed, member, slot), value in cells.items()
        if packed == MARKS_SPACE and slot[0] in CERTIFICATES and name[1:] in value[2]
        if (space := decode_space(member)) is not None
    }


def incarnation_on(agent: LocalAgent, shard: int = 0) -> str:
    """The incarnation that a database names as its own, hexadecimal; empty without one."""
    with _reading(_shard_folders(agent)[shard] / DATABASE) as file:
        if file is None:
            return ""
        row = file.execute("SELECT inc FROM state").fetchone()
        return "" if row is None else f"{row[0]:x}"


def knows(agent: LocalAgent, boards: Collection[str]) -> bool:
    """Whether the disk of an agent's first shard has the definitions of these boards."""
    with _reading(_shard_folders(agent)[0] / DATABASE) as file:
        if file is None:
            return False
        rows = file.execute(
            "SELECT c.member FROM cells AS c JOIN spaces AS s ON s.id = c.space WHERE s.space = ?",
            (BOARDS_SPACE,),
        )
        return set(boards) <= {member.decode() for (member,) in rows}


def has_joined(agent: LocalAgent) -> bool:
    """Whether every shard on an agent's disk has received all of the ring's data once."""
    for database in agent.databases:
        with _reading(database) as file:
            if file is None or not file.execute("SELECT 1 FROM cells").fetchone():
                return False
            if dict(file.execute("SELECT log, lsn FROM cursors")).get(Checkpoint.JOINING):
                return False
    return True


def _shard_folders(agent: LocalAgent, root: Path | None = None) -> list[Path]:
    """The folder of each shard in an agent's data folder, or in a copy of it."""
    root = root or agent.data_dir
    return [root / database.parent.relative_to(agent.data_dir) for database in agent.databases]


def false_claims(agents: Collection[LocalAgent]) -> list[str]:
    """Find writes that an agent's version vector claims and its cells do not have.

    A loss begins like this, long before a total is wrong: no peer sends the row again. Disks are
    compared in pairs, whatever has changed between reading one and the other: a claim is for good.
    """
    names = [agent.name for agent in agents]
    shards = zip(*(agent.databases for agent in agents), strict=True)
    return [claim for paths in shards for claim in _false_claims(zip(names, paths, strict=True))]


def _false_claims(databases: Iterable[tuple[str, Path]]) -> list[str]:
    claims: list[str] = []
    read = {name: _claims_and_rows(path) for name, path in databases}
    for name, (vv, rows) in read.items():
        for other, (_, theirs) in read.items():
            for key, (value, inc, seq) in theirs.items():
                mine = rows.get(key)
                if seq <= vv.get(inc, 0) and (mine is None or mine[0] < value):
                    space = decode_space(key[0])
                    board = "?" if space is None else space.board
                    has = "nothing" if mine is None else mine[0]
                    claims.append(
                        f"{name} claims commit {vv[inc]} of {inc:x}; {other} has {board}"
                        f" {key[1]!r} {key[2].hex()} of commit {seq} with {value}, it has {has}"
                    )
    return claims


_Rows = dict[tuple[bytes, bytes, bytes], tuple[Value, int, int]]


def _claims_and_rows(path: Path) -> tuple[dict[int, int], _Rows]:
    """A disk's vector, and by cell (its value, incarnation, commit)."""
    with _reading(path) as file:
        if file is None:
            return {}, {}
        file.execute("BEGIN")
        vv = dict(file.execute("SELECT inc, seq FROM vv"))
        return vv, _rows_in(file)


def _rows_in(file: sqlite3.Connection) -> _Rows:
    rows = file.execute(
        "SELECT s.space, c.member, c.slot, c.major, c.minor, c.body, c.inc, c.seq"
        " FROM cells AS c JOIN spaces AS s ON s.id = c.space"
    )
    return {tuple(row[:3]): (tuple(row[3:6]), row[6], row[7]) for row in rows}


def copy_disk(agent: LocalAgent, to: Path) -> None:
    """Copy an agent's data folder, with the database as one snapshot."""
    shutil.rmtree(to, ignore_errors=True)
    for folder, copy in zip(_shard_folders(agent), _shard_folders(agent, to), strict=True):
        copy.mkdir(parents=True)
        for path in folder.iterdir():  # the journal first: what is flushed is in the tables
            if path.is_file() and path.name not in (DATABASE, *WAL_FILES, *NOT_COPIED):
                with suppress(FileNotFoundError):
                    shutil.copy2(path, copy)
        with (
            closing(_opened(folder / DATABASE)) as source,
            closing(sqlite3.connect(copy / DATABASE)) as target,
        ):
            source.backup(target)


def put_back(agent: LocalAgent, copy: Path) -> None:
    """Replace only the databases of a stopped agent with a copy, as an operator does."""
    for folder, saved in zip(_shard_folders(agent), _shard_folders(agent, copy), strict=True):
        for path in folder.glob(f"{DATABASE}*"):
            path.unlink()
        for path in saved.glob(f"{DATABASE}*"):
            shutil.copy2(path, folder)


def roll_back(agent: LocalAgent, copy: Path) -> None:
    """Restore a stopped agent's whole folder, as a disk image does.

    The files stay the same ones (the database keeps its inode), so the agent can't see it in the
    folder.
    """
    for folder, saved in zip(_shard_folders(agent), _shard_folders(agent, copy), strict=True):
        for path in folder.iterdir():
            if path.is_file() and path.name not in (DATABASE, *NOT_COPIED):
                path.unlink()
        for path in saved.iterdir():
            shutil.copyfile(path, folder / path.name)  # writes into the file that is there


def empty(agent: LocalAgent) -> None:
    """Empty a stopped agent's data folder."""
    shutil.rmtree(agent.data_dir)
    agent.data_dir.mkdir()


def free_bytes(folder: Path) -> int:
    """The free space on a folder's disk."""
    return shutil.disk_usage(folder).free


def lose_token(agent: LocalAgent) -> bool:
    """Delete the identity tokens of a stopped agent. Returns whether there was one."""
    tokens = [folder / TOKEN for folder in _shard_folders(agent) if (folder / TOKEN).exists()]
    for path in tokens:
        path.unlink()
    return bool(tokens)


def only_on(gone: Majors, others: Iterable[Majors]) -> dict[Cell, tuple[int, int | None]]:
    """The cells that only one disk has: by cell, (its number, the greatest elsewhere)."""
    held: Majors = {}
    for other in others:
        for cell, major in other.items():
            held[cell] = max(held.get(cell, major), major)
    return {
        cell: (major, held.get(cell))
        for cell, major in gone.items()
        if cell not in held or major > held[cell]
    }


@contextmanager
def _reading(path: Path) -> Iterator[sqlite3.Connection | None]:
    """A copy of a database with all that is in its journal; None where it is not yet complete."""
    if not path.exists():
        yield None
        return
    journal = segments(path)  # first: what is flushed from now on is in the tables
    with closing(_opened(path)) as file, closing(sqlite3.connect(":memory:")) as copy:
        file.backup(copy)
        copy.isolation_level = None
        made = copy.execute("SELECT 1 FROM sqlite_master WHERE name = 'cursors'").fetchone()
        if made and copy.execute("SELECT 1 FROM state").fetchone():
            replay(copy, journal)
        yield copy if made else None
    for segment in journal:
        os.close(segment.file)


def _opened(path: Path) -> sqlite3.Connection:
    """Open a connection that only reads, or one that can recover after a kill."""
    uri = f"file:{quote(str(path))}?mode=ro"
    try:
        file = sqlite3.connect(uri, uri=True, timeout=BUSY_S)
        file.execute("SELECT 1 FROM sqlite_master").fetchone()
    except sqlite3.OperationalError:
        file = sqlite3.connect(path, timeout=BUSY_S)
    return file
