"""Query parameters and error codes that several routes share."""

from __future__ import annotations

from agent.api.http.route import Query
from agent.limits import PAGE_DEFAULT, PAGE_MEMBERS_MAX
from agent.region.consistency import is_position

WINDOW = Query(
    "window",
    "string",
    "Window ID, or a window name to select its current period. Defaults to the board's first"
    " window.",
)
OFFSET = Query("offset", "integer", "Number of items to skip.", 0)
LIMIT = Query(
    "limit", "integer", "Maximum number of items to return.", PAGE_DEFAULT, 1, PAGE_MEMBERS_MAX
)
NAME_CURSOR = Query("cursor", "string", "The `next` value of the previous page.", least=1)
AFTER = Query(
    "after",
    "string",
    "A write's `position`. Waits until the read includes that write, or fails with"
    " `too_stale` after `api.after_wait_s` (default 2 s).",
    least=1,
)
AFTER_OR_CURSOR = Query(
    "after",
    "string",
    "A write's `position` to wait for. Any other value is treated as `cursor`.",
    least=1,
    resolve=lambda text: "after" if is_position(text) else "cursor",
)
MAX_LAG = Query(
    "max_lag_ms",
    "integer",
    "Fail with `too_stale` if the data lags by more milliseconds than this.",
)
ACK = Query(
    "ack",
    "string",
    "`local` waits until the write is durable on this agent; `replicated` also waits for another"
    " region.",
    "local",
)
PARTIAL = Query(
    "partial",
    "boolean",
    "Accept the valid entries of a batch and list the others in `refused`.",
    False,
)
DRY_RUN = Query("dry_run", "boolean", "Preview the result without changing anything.", False)
PREVIEW = Query("preview", "boolean", "Validate and show the change without applying it.", False)
SHARD = Query("shard", "integer", "On a sharded ring, address only this shard.")
GENERATION = Query("generation", "integer", "Board generation. Defaults to the current one.")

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
