"""Certifies, reviews and exports the final standings of closed windows.

    open -> closed -> settled -> frozen -> certified --------------------> released
                                               `----> held (`review`) ----'

closed:     this agent accepts no more entries.
settled:    it has all agents' entries, and has published their digest (steps.py, certifier.py).
frozen:     the digests match, and it has stored the list (making.py).
certified:  all agents froze that list, or a majority voted for it (deadline.py).
held:       certified, but not released. It can be read and revised, and does not expire. The word
            has no other meaning here: a list that an agent has is *stored*.
released:   the feed lists it, and each later version. This is permanent. A held window is released
            by an approval, or by its timer (review_timer.py), unless it is blocked (reviews.py).

A revision repeats settled, frozen and certified for a new version, while the previous one is
served. It neither holds nor releases a window. All of these states follow from replicated marks
(agent/boards/finals/protocol.py); only the results of a review's checks are local.
"""
