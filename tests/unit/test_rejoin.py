"""Successor names, and the move of a removed agent's files."""

from __future__ import annotations

import sqlite3
from contextlib import closing
from pathlib import Path

import pytest

from agent.config import NAME, load
from agent.crdt.member_status import Status
from agent.data_dir import RECORD, NameRecord, read_record
from agent.errors import ConfigError, StoreError
from agent.rejoin.files import record_successor
from agent.rejoin.steps import settle_name
from agent.rejoin.successor import number_of, successor_name, usable_name
from agent.store.lock import locked

ACTIVE, LEAVING, REMOVED = Status.ACTIVE, Status.LEAVING, Status.REMOVED
FILES = ("tallyring.db", "tallyring.db-wal", "shard-0-of-2/tallyring.db", "archive/0/run")


@pytest.fixture
def config_file(tmp_path: Path) -> Path:
    """The configuration of agent `eu`, which is in its data directory along with the secret."""
    (tmp_path / "secret").write_text("s" * 64)
    file = tmp_path / "agent.toml"
    file.write_text(
        '[agent]\nregion = "eu"\ndata_dir = "."\nrejoin = true\n'
        '[ring]\nname = "r"\nsecret_file = "secret"\n'
    )
    return file


def write_files(folder: Path, content: str) -> None:
    for name in FILES:
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(content)


def contents(folder: Path) -> list[str]:
    return [(folder / name).read_text() for name in FILES if (folder / name).exists()]


@pytest.mark.parametrize(
    ("current", "shards", "expected"),
    [
        ("eu", [], "eu"),
        ("eu", [{"us": REMOVED}], "eu"),
        ("eu", [{"eu": LEAVING}], "eu"),
        ("eu", [{"eu": REMOVED}], "eu_2"),
        ("eu", [{"eu": REMOVED, "eu_2": ACTIVE}], "eu_2"),
        ("eu", [{"eu": REMOVED, "eu_2": REMOVED}], "eu_3"),
        ("eu_3", [{"eu_3": REMOVED}], "eu_4"),
        ("eu", [{"eu": REMOVED}, {"eu": ACTIVE}], "eu"),
        ("eu", [{"eu": REMOVED}, {"us": ACTIVE}], "eu_2"),
    ],
)
def test_usable_name(current: str, shards: list[dict[str, Status]], expected: str) -> None:
    assert usable_name("eu", current, shards) == expected


def test_successors_of_long_names_are_valid_and_distinct() -> None:
    names = set()
    for configured in (f"{'x' * 60}-0", f"{'x' * 62}-0", f"{'x' * 62}-1"):
        for number in (2, 10):
            name = successor_name(configured, number)
            assert NAME.fullmatch(name)
            assert len(name) <= 64
            assert number_of(configured, name) == number
            names.add(name)
    assert len(names) == 6


@pytest.mark.parametrize("renames", range(4))
def test_next_start_completes_an_interrupted_move(
    config_file: Path, monkeypatch: pytest.MonkeyPatch, renames: int
) -> None:
    folder, rename, moved = config_file.parent, Path.rename, []

    def failing_rename(path: Path, target: Path) -> None:
        if len(moved) == renames:
            raise OSError("interrupted")
        moved.append(rename(path, target))

    write_files(folder, "old")
    record_successor(load(config_file, {}), "eu", "eu_2")
    with monkeypatch.context() as patch:
        patch.setattr(Path, "rename", failing_rename)
        with pytest.raises(StoreError, match="interrupted"):
            settle_name(load(config_file, {}), config_file)
    assert settle_name(load(config_file, {}), config_file).name == "eu_2"
    assert contents(folder) == []
    assert contents(folder / "removed/eu") == ["old"] * len(FILES)

    write_files(folder, "new")
    settle_name(load(config_file, {}), config_file)
    assert contents(folder) == ["new"] * len(FILES)


def test_move_keeps_the_files_of_an_earlier_one(config_file: Path) -> None:
    folder = config_file.parent
    write_files(folder / "removed/eu", "first")
    write_files(folder, "second")
    record_successor(load(config_file, {}), "eu", "eu_2")
    settle_name(load(config_file, {}), config_file)
    assert contents(folder / "removed/eu") == ["first"] * len(FILES)
    assert contents(folder / "removed/eu.2") == ["second"] * len(FILES)


def test_nothing_moves_while_a_shard_runs(config_file: Path) -> None:
    folder = config_file.parent
    write_files(folder, "old")
    record_successor(load(config_file, {}), "eu", "eu_2")
    with locked(folder / "shard-0-of-2"), pytest.raises(StoreError):
        settle_name(load(config_file, {}), config_file)
    assert contents(folder) == ["old"] * len(FILES)


def test_record_replaces_only_the_name_that_it_was_made_for(config_file: Path) -> None:
    record = b'{"configured":"eu","name":"eu_2","moving_to":"","version":1}'
    (config_file.parent / RECORD).write_bytes(record)
    assert load(config_file, {"TALLYRING_AGENT_REJOIN": "false"}).name == "eu_2"
    assert load(config_file, {"TALLYRING_AGENT_NAME": "us"}).name == "us"


def test_corrupt_record_is_reported(config_file: Path) -> None:
    (config_file.parent / RECORD).write_bytes(b"{")
    with pytest.raises(ConfigError) as raised:
        load(config_file, {})
    assert raised.value.field == "agent.data_dir"


def test_successor_database_without_a_record_keeps_its_name(config_file: Path) -> None:
    with closing(sqlite3.connect(config_file.parent / "tallyring.db")) as database:
        database.execute("CREATE TABLE state AS SELECT 'eu_3' AS agent")
    assert settle_name(load(config_file, {}), config_file).name == "eu_3"
    assert read_record(config_file.parent) == NameRecord("eu", "eu_3")
