"""A reader: a process that serves rank reads from Redis, and forwards all other requests.

It has no disk, no members and no place in the ring. It runs the same routes and actions as an
agent, namely those that are declared to need only `RankServices`. Agents keep nothing about it.
"""
