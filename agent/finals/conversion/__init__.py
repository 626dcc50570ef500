"""Converts the final standings of versions up to 0.3 into lists, once.

Those versions kept rows in the main database, and certified each shard on its own. Conversion keeps
the ranks, hashes and export form that they served. Every step is idempotent, and old rows are
deleted last, so it resumes after a crash. Nothing outside this package reads per-shard standings.
"""
