"""The names by which an agent advertises what it supports, in its membership record.

Before writing something that the previous release would misread, add a name to FEATURES and call
`Ring.require`. Delete that call one release later, and the name one release after that: an agent
withholds a feature for as long as a peer does not advertise it. Names must be short, because the
whole record, including the URL, is limited to BODY_BYTES_MAX.
"""

from __future__ import annotations

ONE_LIST = "one_list"
"""In an agent's log, a record with this name follows all of its certificates of single shards."""

KEPT_COUNTERS = "kept_counters"
"""The agent keeps the counter of a name that is erased under a key with SPARES_COUNTERS."""

EXACT_TIES = "exact_ties"
"""Final standings compare the times of equal scores to the millisecond."""

BUCKETS = "buckets"
"""The agent reads corrections in the buckets of sliding windows, and unlikes in any bucket."""

REPAIRS = "repairs"
"""The agent releases no held window that has a corrected score, until it is revised."""

FAMILIES = "families"
"""The agent assigns a family's pairs to the shard, bans and erasures of their members."""

OLDEST_PEER = "0.10.0"
OLDEST_PEER_FEATURE = "undo"
"""The oldest release that can share a ring with this one, and a name that it introduced."""

# fmt: off
_REQUIRED_BY_OLDEST_PEER = (
    "accounts", "add_range", "authors", "band_totals", "best_of", "bridge", "calendars", "columns",
    "corrections", "counters", "deadlines", "decimals", "deletion", "discounts", "disqualify",
    "ends", "groups", "imported_data", "items", "key_history", "large_moderation", "leagues",
    "merges", "moved_ends", "omissions", "past", "profiles", "public", "review", "rewards",
    "schedules", "seats", "shard_finals", "sign_in", "timer", "yesterday",
)
# fmt: on

FEATURES = frozenset(
    {BUCKETS, EXACT_TIES, FAMILIES, KEPT_COUNTERS, ONE_LIST, OLDEST_PEER_FEATURE, REPAIRS}
).union(_REQUIRED_BY_OLDEST_PEER)
