"""The crash tests' observer sees one step at a time."""

import sqlite3
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

from tests.simulator.file_steps import before_each_step


def test_background_steps_do_not_overlap_those_of_the_caller(tmp_path):
    events = []

    def observe():
        events.append("start")
        time.sleep(0.05)  # lets any other thread run
        events.append("end")

    with (
        closing(sqlite3.connect(":memory:", check_same_thread=False)) as db,
        before_each_step(observe, db),
        ThreadPoolExecutor(1) as background,
    ):
        background.submit(db.execute, "SELECT 1")
        (tmp_path / "file").unlink(missing_ok=True)
    assert events == ["start", "end"] * 2
