"""Encodes each replicated data type as cells, so that replication needs to know no type.

Two values of a cell merge to their lexicographic maximum, which is associative, commutative and
idempotent. There is no I/O here, and callers supply time and identity. The encodings are stored and
sent to peers, so they must not change.

Start with cell.py, then read counter.py. README.md lists every encoding.
"""
