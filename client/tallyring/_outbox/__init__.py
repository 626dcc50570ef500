"""Queues entries, and sends them in the background until a region accepts or rejects them.

outbox.py stores the queue in memory, or in an SQLite file that processes share. Only the process
that holds the lock in file_lock.py sends from a file, so the entries keep their order. marks.py
lets an entry that no region has received count after its key has expired.

Start with delivery.py.
"""
