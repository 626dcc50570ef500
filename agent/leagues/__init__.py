"""Runs leagues: turns certified standings into tiers, and seats the members that waited for them.

    moves.py     what shard 0 reads from certificates and lists
    seats.py     finds the members that need a seat
    keeper.py    the order of the work, without I/O; the simulator runs it too
    loop.py      runs the keeper in an agent

Every shard works on its own members. A seat follows its member's tier until the window is
certified, so a seat that was taken on outdated knowledge is replaced. Afterwards only members that
are late get seats, which follow their tiers until a revision lists them.
"""
