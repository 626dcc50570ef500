"""Query parameters and error codes that several routes share."""

from __future__ import annotations

from agent.api.consistency import is_position
from agent.api.http.route import Query
from agent.limits import PAGE_DEFAULT, PAGE_MEMBERS_MAX

WINDOW = Query("window", "string", "a window's name (the open one) or id; default: the first one")
OFFSET = Query("offset", "integer", "how many to leave out from the beginning", 0)
LIMIT = Query("limit", "integer", "how many to show", PAGE_DEFAULT, 1, PAGE_MEMBERS_MAX)
NAME_CURSOR = Query("cursor", "string", "go on after this name: `next` of the page before", least=1)
AFTER = Query(
    "after", "string", "wait until the read includes the write of this position (2 s)", least=1
)
AFTER_OR_CURSOR = Query(
    "after",
    "string",
    "A write's `position` to wait for. Any other value is treated as `cursor`.",
    least=1,
    resolve=lambda text: "after" if is_position(text) else "cursor",
)
MAX_LAG = Query("max_lag_ms", "integer", "refuse an answer that is staler than this (too_stale)")
ACK = Query("ack", "string", "`local`, or `replicated`: another region durably has it", "local")
PARTIAL = Query("partial", "boolean", "count what can be counted, and list what is refused", False)
DRY_RUN = Query("dry_run", "boolean", "say what would happen, and change nothing", False)
SHARD = Query("shard", "integer", "of a ring with shards: ask that one alone")
GENERATION = Query("generation", "integer", "of the board; default: the present one")

CLOSED_CODES = ("removed", "leaving", "fork")
"""Why an agent takes no writes any more."""
ACK_CODES = ("not_replicated", *CLOSED_CODES)
KEY_CODES = ("key_conflict", "key_expired", "member_erased")
"""Why an entry with an idempotency key is refused."""
CELL_CODES = ("unknown_board", "unknown_window", "member_erased")
"""Of reads of a member's cells."""
RANK_CODES = (
    "unknown_board",
    "unknown_window",
    "too_stale",
    "rebuilding",
    "rank_store_down",
    "busy",
)
"""Of reads of ranks."""
