"""The archive of results: every entry that an agent acknowledged, in the backup store.

The writer thread appends entries to a local spool before they are acknowledged (spool.py). A
separate process turns the spool into objects (upload.py), and records which periods they cover
(coverage.py). Nothing here is replicated, and no failure here fails a write.
"""
