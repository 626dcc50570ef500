"""Stores one shard's cells durably, with a journal and memtables in front of SQLite.

- A *commit* appends one checksummed record to the journal, syncs it and updates the memtable.
- A *flush* writes many commits to SQLite in key order, in one transaction, then deletes their
  journal segments. SQLite always holds a consistent earlier state, so a flush can be repeated.
- A *read* merges a memtable snapshot with a SQLite transaction, and sees one immutable state.
- *Recovery* flushes the remaining journal at startup.

Client writes, peer updates and maintenance all go through one commit queue and one writer thread.
From the event loop, use `CommitQueue.submit` and `AsyncStore.read`. Nothing is visible,
acknowledged or replicated before it is durable. A failed journal append is undone, and its error is
definite; if it cannot be undone, the process exits. agent/replica decides what an operation does.

Start with commit_queue.py, then read sqlite.py. docs/internals/storage.md has formats and limits.
"""
