"""Finds and repairs corrupt or inconsistent data in SQLite and Redis.

Two paced scrubbers run in the background: one compares cells with their fingerprints and with
peers, the other Redis with SQLite. Writes continue meanwhile, so a cell counts as missing only
below the reader's cursor, and a Redis value as wrong only if the watermark has passed it and two
checks agree. Repairs go through the commit queue or the projector.

Start with cell_scrubber.py and redis_scrubber.py. audit.py runs their checks once, on request.
"""
