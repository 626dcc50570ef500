"""The note of the last commit matches only the database that a crashed process left."""

import shutil
import time
from contextlib import closing
from dataclasses import replace

from agent.store.last_commit import WRITE_DELAY_NS_MAX, LastCommitNote, has_last_commit
from agent.store.lock import LOCK
from tests.unit.test_identity import LIFE


def note(folder, lsn):
    with closing(LastCommitNote(folder, LIFE.nonce)) as last_commit:
        last_commit.write(lsn)


def test_only_a_database_with_the_noted_commit_matches(tmp_path):
    assert not has_last_commit(tmp_path, LIFE)
    (tmp_path / LOCK).touch()  # as 0.10.0 leaves it
    assert not has_last_commit(tmp_path, LIFE)

    note(tmp_path, LIFE.lsn)
    assert has_last_commit(tmp_path, LIFE)
    assert has_last_commit(tmp_path, replace(LIFE, lsn=LIFE.lsn + 1))  # killed before the note
    assert not has_last_commit(tmp_path, replace(LIFE, lsn=LIFE.lsn - 1))
    assert not has_last_commit(tmp_path, replace(LIFE, nonce=LIFE.nonce + 1))


def test_a_copy_of_the_note_does_not_match(tmp_path):
    note(tmp_path, LIFE.lsn)
    time.sleep(1.1 * WRITE_DELAY_NS_MAX / 1e9)
    (copy := tmp_path / "copy").mkdir()
    shutil.copy2(tmp_path / LOCK, copy)
    assert has_last_commit(tmp_path, LIFE)
    assert not has_last_commit(copy, LIFE)
