"""Runs a reader: a process that serves ranks from Redis, with no database or ring membership.

It runs the agent's own actions and adapters whose parameter is a `RankContext` or `RankCall`, and
forwards other requests. Those types offer only Redis, calls to shards, and a copy of the
definitions, bans and erasures. That copy can lag, because agents never wait for a reader. On a
sharded ring a reader also divides entries among their shards, which check the token again.

Start with site.py, then read main.py.
"""
