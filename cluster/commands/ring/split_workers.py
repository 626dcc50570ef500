"""Creates the new shards of a split in parallel processes."""

from __future__ import annotations

import multiprocessing
import os
import shutil
import signal
import tempfile
import time
from collections.abc import Callable, Mapping, Sequence
from concurrent.futures import Future, ProcessPoolExecutor, as_completed
from concurrent.futures.process import BrokenProcessPool
from contextlib import ExitStack
from functools import partial
from pathlib import Path
from typing import Any

from agent.config import Config
from agent.errors import StoreError
from agent.ranks.saved_files import delete_copies
from agent.shards import config_of
from agent.store.backup import write_backup
from agent.store.identity import identity_of
from agent.store.lock import DATABASE, locked
from agent.store.split import convert_before_split, database_of, make_shard
from cluster.commands.common.file_owner import Owner, become, owner_of
from cluster.commands.common.terminal import progress_bar
from cluster.processes import end_with_parent, log_warnings_only, safe_imports

COPY = "split.backup"
SCRATCH_TIMES = 3  # of its parent's size for each worker: a copy, its write-ahead log and a vacuum


def make_children(
    before: Config,
    after: Config,
    children: Mapping[int, Sequence[int]],
    jobs: int | None,
    *,
    dry_run: bool,
) -> dict[int, int]:
    """Create new shards, which are listed by parent. Returns the cells of each.

    Raises:
        StoreError: an agent is running, or a file cannot be read or written.
    """
    now_ms, current, shards = time.time_ns() // 1_000_000, before.ring.shards, after.ring.shards
    databases = {parent: database_of(before, parent) for parent in children}
    with ExitStack() as stack:
        copies, tasks = dict[int, Callable[[], object]](), dict[int, Callable[[], int]]()
        for parent, database in databases.items():
            folder = database.parent
            stack.enter_context(locked(folder, "in use by a running agent; stop it first"))
            place = Path(stack.enter_context(tempfile.TemporaryDirectory("", "split-", folder)))
            convert_before_split(database, current, dry_run=dry_run)
            copies[parent] = partial(write_backup, database, place / COPY, now_ms, with_lists=False)
            for shard in children[parent]:
                tasks[shard] = partial(
                    make_shard,
                    place / COPY,
                    folder,
                    place / str(shard) / DATABASE if dry_run else database_of(after, shard),
                    partial(identity_of, config_of(after, shard), now_ms),
                    config_of(before, parent).ring.name,
                    (shard, shards, shards // current),
                )
        if not dry_run:
            delete_copies(before.agent.data_dir)
        workers = min(jobs or _affordable_workers([*databases.values()]), len(tasks))
        stack.enter_context(safe_imports())
        begin = partial(_begin_worker, owner_of(*databases.values(), before.agent.data_dir))
        pool = ProcessPoolExecutor(workers, multiprocessing.get_context("spawn"), begin)
        stack.callback(pool.shutdown, cancel_futures=True)
        _run(pool, "copying the old shards", copies)
        return _run(pool, "creating the new shards", tasks)


def _affordable_workers(databases: Sequence[Path]) -> int:
    """One per core, as far as the disk has room for their temporary files."""
    sizes = [database.stat().st_size for database in databases]
    spare = shutil.disk_usage(databases[0].parent).free - 2 * sum(sizes)  # copies and children
    return max(1, min(os.cpu_count() or 1, spare // (SCRATCH_TIMES * max(*sizes, 1))))


def _begin_worker(owner: Owner | None) -> None:
    become(owner)
    signal.signal(signal.SIGINT, signal.SIG_DFL)
    end_with_parent()
    log_warnings_only()


def _run(
    pool: ProcessPoolExecutor, stage: str, tasks: Mapping[int, Callable[[], Any]]
) -> dict[int, Any]:
    futures: dict[int, Future[Any]] = {key: pool.submit(task) for key, task in tasks.items()}
    try:
        with progress_bar() as report:
            report(stage, 0, len(futures))
            for done, future in enumerate(as_completed(futures.values()), 1):
                future.result()
                report(stage, done, len(futures))
    except BrokenProcessPool:
        raise StoreError(
            "a worker process was killed, possibly for lack of memory; run again with --jobs 1"
        ) from None
    return {key: future.result() for key, future in futures.items()}
