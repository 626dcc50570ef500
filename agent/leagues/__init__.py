"""Runs leagues: turns certified standings into tiers, and seats the members that waited for them.

Every shard works on its own members, and gets the certified lists from shard 0. Certification waits
until each member with a score has a seat. Until then a seat follows its member's tier, so one that
was based on outdated information is replaced. Afterwards only late members get seats, which follow
their tiers until a revision lists them. Who moves up or down is left to agent/boards/tiers.py.

Start with keeper.py. It does all I/O through a `Host` (loop.py), so the simulator runs it too.
"""
