"""Handles a shard's backups that are dated after its newest one, because a clock was wrong.

Backups are ordered by their agent's time, so `latest` would select those instead.
"""

from __future__ import annotations

from collections.abc import Mapping

from agent.backups.bucket import Bucket
from agent.backups.catalog import Part, finished_parts, list_pieces
from agent.backups.chains import Chains
from agent.backups.lineage import lineage_of
from agent.backups.object_store import Stored
from agent.limits import CLOCK_OFF_MS


def delete_misdated(
    bucket: Bucket, objects: Mapping[str, Stored], newest: Part, writes: Mapping[int, int]
) -> int:
    """Delete an agent's copies and chains that are dated after the copy that it has just stored.

    They are kept unless that copy has all their writes, and the store's clock confirms that they
    were dated too late. Otherwise it may be the agent's clock that is now behind.

    Returns:
        The latest time among the copies that are kept, or 0.
    """
    copies = [
        each
        for each in finished_parts(objects)
        if each.chain.series == newest.chain.series and each.taken_ms > newest.taken_ms
    ]
    if not copies:
        return 0
    chains = [
        list_pieces(bucket, chain)
        for chain in Chains(bucket, objects).all
        if chain.series == newest.chain.series and chain.started_ms > newest.taken_ms
    ]
    ends = [*copies, *(pieces[-1] for pieces in chains if pieces)]
    if not (
        all(it.taken_ms > objects[it.data_key].written_ms + CLOCK_OFF_MS for it in copies)
        and all((own := lineage_of(bucket, it)) and own.is_within(writes) for it in ends)
    ):
        return copies[-1].taken_ms
    for pieces in chains:  # newest first, so that an interrupted deletion leaves a shorter chain
        bucket.delete_concurrently([each.data_key for each in reversed(pieces)])
    bucket.delete([key for each in copies for key in (each.manifest_key, each.data_key)])
    return 0
