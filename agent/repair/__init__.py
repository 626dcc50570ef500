"""Finds and repairs corrupt or inconsistent data in SQLite and Redis."""
