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

Start with steps.py, which decides a window's next action, then read certifier.py.
docs/internals/architecture.md#final-standings maps the 13 other folders of this feature.
"""
