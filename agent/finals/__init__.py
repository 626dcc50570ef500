"""Certifies, reviews and exports the final standings of closed windows.

    open -> closed -> settled -> frozen -> certified --------------------> released
                                               `----> held (`review`) ----'

closed:     this agent accepts no more entries.
settled:    it has all agents' entries, and has published their digest.
frozen:     the digests match, and it has made the list (making.py, agent/store/lists).
certified:  all agents froze that list, or a majority voted for it (deadline.py).
held:       certified, but not released. It can be read and revised, and does not expire.
released:   the feed lists it, and each later version. This is permanent. A held window is released
            by an approval, or by its timer (review_timer.py), unless it is blocked (reviews.py).

A revision repeats settled, frozen and certified for a new version, while the previous one is
served. It neither holds nor releases a window. All of these states follow from replicated marks
(agent/boards/finals/protocol.py); only the results of a review's checks are local.

Only shard 0 certifies. Whole windows are read on a thread or in a worker process, by their size.
The certifier does all I/O through a `Host`: loop.py in an agent, and
tests/simulator/certifying.py in the simulator, which also runs the reviews unchanged.

The rest of the feature is in these folders of agent/:

boards/finals       The protocol, and the order, hash and rewards of a list's rows, without I/O
boards/windows      When a window closes, and the marks that say so
replica             The operations that write the marks of certification (final_marks.py)
store/lists         One file per list, and the feed of released windows
finals/conversion   Turns the standings of versions up to 0.3 into lists
service/finals      The actions: read, export, override, approve; and calls between shards
api                 Their routes, with ETags and streamed exports (finals.py)
console             The pages for standings, reviews and the feed
leagues             Turns certified standings into the next window's tiers
retention           Expires certified windows and old lists, and purges erased names from lists
backups             Uploads lists, and restores them
gossip              Keeps a leaving agent until its peers have its lists (leaving.py)
region              Decides which ended windows an import may still change (past_windows.py)

Start with steps.py, which decides a window's next action, then read certifier.py.
"""
