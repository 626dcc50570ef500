"""Simulator: runs many agents in one thread and virtual time, from one seed.

It drives the real protocol, commit and apply code over stores in memory or the agents' own, breaks
the network and the agents in every way that a script of events can name, and holds the result
against a plain-integer history of what was acknowledged. A seed is a run, repeated exactly.

See docs/internals/simulator.md.
"""

from tests.simulator.report import Report, simulate

__all__ = ["Report", "simulate"]
