"""Decides when work runs, so that requests come first and idle boards cost nothing.

A background loop (background_loop.py) wakes for the items on its agenda (agenda.py). It runs long
work on a thread (job.py), and rests for longer the more requests arrive (pace.py). Work that a
request waits for follows batching.py instead. Deadlines use the time of ring_clock.py.
"""
