"""The note of the last commit matches only the database that a crashed process left."""

from contextlib import closing
from dataclasses import replace

import pytest

from agent.store import last_commit
from agent.store.last_commit import LastCommitNote, has_last_commit, remove_notes
from tests.unit.test_identity import LIFE


@pytest.fixture
def folder(tmp_path):
    yield tmp_path
    remove_notes(tmp_path)


def note(folder, life):
    with closing(LastCommitNote(folder, life.nonce)) as noted:
        noted.write(life.lsn)


def test_only_a_database_with_the_noted_commit_matches(folder):
    assert not has_last_commit(folder, LIFE)  # as after 0.10.0, or a reboot

    note(folder, LIFE)
    assert has_last_commit(folder, LIFE)
    assert has_last_commit(folder, replace(LIFE, lsn=LIFE.lsn + 1))  # killed before the note
    assert not has_last_commit(folder, replace(LIFE, lsn=LIFE.lsn - 1))
    assert not has_last_commit(folder, replace(LIFE, nonce=LIFE.nonce + 1))
    assert not has_last_commit(folder / "copy", LIFE)


def test_a_snapshot_of_the_data_folder_cannot_include_the_note(folder):
    note(folder, LIFE)
    assert not any(folder.iterdir())


def test_a_later_process_invalidates_the_note_of_an_earlier_one(folder):
    later = replace(LIFE, nonce=LIFE.nonce + 1)
    note(folder, LIFE)
    note(folder, later)
    assert has_last_commit(folder, later)
    assert not has_last_commit(folder, LIFE)


def test_a_note_that_was_never_written_does_not_match(folder):
    LastCommitNote(folder, LIFE.nonce).close()
    assert not has_last_commit(folder, LIFE)


def test_a_machine_without_shared_memory_has_no_note(folder, monkeypatch):
    monkeypatch.setattr(last_commit, "NOTES", folder / "missing")
    note(folder, LIFE)
    assert not has_last_commit(folder, LIFE)
