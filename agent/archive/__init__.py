"""Archives the entries that this agent accepts in the backup store, and searches them.

The writer thread syncs entries to a local spool before they are acknowledged, and a worker process
uploads them. Nothing here is replicated. A full spool or a failed upload never fails a write.
Instead, coverage.py records which periods are complete, and a search reports the gaps.

Start with archiver.py, then read spool.py.
"""
