"""Exports what a region stores about one member: everything that its erasure would remove.

An export is a series of *searches*, each of one kind of storage in one shard:

    cells.py        the cells under the member's name, in its shard
    final_rows.py   its rows in final standings, in shard 0
    mentions.py     likes and trend candidates, which need a scan of every shard

A search proceeds in steps of bounded size, each in its own snapshot, so an export is not of one
instant. pages.py has the action, and document.py its response. Start with those.

An export never names another player: it omits the other ID of a merge, the hashes that stand for
that ID, and the actors who liked the member.
"""
