"""The theme `shards`: final standings on three regions with 1, 2 or 4 shards.

    ring.py      processes, links, replication and splits
    region.py    the calls from shard 0 to the other shards of its region
    world.py     plays the events, and heals the ring
    judge.py     what must hold of the served versions, by oracle.py
    bridge_checks.py   what must have crossed between shard counts
    leagues.py   the same with a league, in some seeds
    merges.py    the same with merges of members; sign_ins.py adds a league and sliding windows
    past_imports.py    the same with imports of past results

The events are drawn in ../shard_events.py. Agents, disks and certification steps are those of the
other themes, which cover faulty messages and lost disks. Here a link is only up, down or slow.
"""
