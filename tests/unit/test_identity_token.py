"""The identity token is written and read whole, or not at all."""

from __future__ import annotations

import os
import shutil
from pathlib import Path

import pytest

from agent.store.token import FILE, Token, file_id, read_token, system_id, write_token


def test_a_token_is_read_as_it_was_written(tmp_path: Path) -> None:
    assert read_token(tmp_path) is None
    for boot in (1, 2):
        token = Token(2**61, boot, "ab", "system", (1, boot))
        write_token(tmp_path, token)
        assert read_token(tmp_path) == token
    assert [path.name for path in tmp_path.iterdir()] == [FILE]
    assert system_id(tmp_path / FILE) == system_id(tmp_path / FILE) != ""
    assert system_id(tmp_path / "none") == ""
    (tmp_path / FILE).write_text('{"log": 1, "boot": 2, "file": "ab"}')  # of the version before
    assert read_token(tmp_path) == Token(1, 2, "ab")
    assert (tmp_path / FILE).stat().st_mode & 0o077 == 0


@pytest.mark.parametrize("text", ["", "{", "[]", '{"log": 1}', '{"log": "x", "boot": 1}', "\xff"])
def test_what_is_not_a_token_counts_as_none(tmp_path: Path, text: str) -> None:
    (tmp_path / FILE).write_text(text, encoding="latin-1")
    assert read_token(tmp_path) is None


def test_a_copy_of_a_file_is_another_file(tmp_path: Path) -> None:
    one, two = tmp_path / "one.db", tmp_path / "two.db"
    one.write_bytes(b"x")
    shutil.copy2(one, two)
    assert file_id(one) != file_id(two)
    moved = one.rename(tmp_path / "three.db")
    assert file_id(moved) not in (file_id(two), "")


def test_short_writes_are_completed(tmp_path, monkeypatch):
    write, token = os.write, Token(1, 2, "ab")
    with monkeypatch.context() as disk:
        disk.setattr(os, "write", lambda file, data: write(file, data[:5]))
        write_token(tmp_path, token)
    assert read_token(tmp_path) == token
