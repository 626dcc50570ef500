"""Defines how boards behave: definitions, scoring rules, windows, ties, bans and leagues.

There is no I/O, clock or global randomness here. A rule computes the cells that entries change, and
agent/replica applies them. A `Catalog` is immutable, so any thread may hold one. The settings that
stored scores depend on are hashed into a window's space, so incompatible scores never merge.

Start with definition.py, then read catalog.py and rules/base.py.
"""
