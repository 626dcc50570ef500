"""Prepares an agent to serve: bootstraps or restores its database, and decides its identity.

agent/node.py runs these steps, and must call `begin` before the first write. An agent resumes its
incarnation only if its files, Redis and its peers show no sign of a rollback or a copy; a new one
is always safe. If a bootstrap snapshot fails, ordinary exchanges transfer everything. An agent that
started empty stays out of service until it has the ring's data (joining.py).

Start with identity.py, which decides without I/O, then read begin.py.
"""
