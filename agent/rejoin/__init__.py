"""With `agent.rejoin`, lets an agent whose name was removed return under a successor name.

A removal stays permanent, and peers only see a new agent at a known URL. A process never changes
its name: it records the successor, and the next start moves the removed agent's files aside and
joins empty. Nothing is deleted. docs/reference/rejoining.md lists the cases.

Start with successor.py, which chooses the name without I/O, then read steps.py.
"""
