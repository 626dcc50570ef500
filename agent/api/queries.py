"""The query parameters and error codes of routes."""

from __future__ import annotations

import re

from agent.api.http.route import Query
from agent.api.page_cache import PAGE_ENTRIES_MAX
from agent.limits import NEIGHBORS_MAX, PAGE_DEFAULT, PAGE_MEMBERS_MAX
from agent.service.bulk_reads import READS_MAX
from agent.service.jumps import HISTORY_DEFAULT, HISTORY_MAX
from agent.service.score_history import PERIODS_DEFAULT, PERIODS_MAX
from agent.service.write_ranks import WRITE_NEIGHBORS_MAX

WINDOW = Query(
    "window",
    "string",
    "Window ID, a window name for its current period, `previous:NAME` for the latest one that has"
    " ended, or a range such as `day:2026-12-01..2026-12-15`. Defaults to the board's first"
    " window.",
)
STORED_WINDOW = Query(
    "window",
    "string",
    "Window ID, a window name for its current period, or `previous:NAME` for the latest one that"
    " has ended. Defaults to the board's first window.",
)
OFFSET = Query("offset", "integer", "Number of items to skip.", 0)
LIMIT = Query(
    "limit", "integer", "Maximum number of items to return.", PAGE_DEFAULT, 1, PAGE_MEMBERS_MAX
)
BOARD_PREFIX = Query("prefix", "string", "Only boards whose names start with this text.")
BOARD_LIMIT = Query("limit", "integer", "Maximum number of boards.", READS_MAX, 1, READS_MAX)
NAME_CURSOR = Query("cursor", "string", "The `next` value of the previous page.", least=1)
AFTER = Query(
    "after",
    "string",
    "A write's `position`. Waits until the read includes that write, or fails with"
    " `too_stale` after `api.after_wait_s` (default 2 s).",
    least=1,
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
PROFILES = Query("profiles", "boolean", "Add the member's `profile`, or null, to each row.", False)
DRY_RUN = Query("dry_run", "boolean", "Preview the result without changing anything.", False)
COMPARISON = Query(
    "comparison",
    "string",
    "The `changes.id` of an earlier dry run, to wait for its result instead of starting another.",
)
PREVIEW = Query("preview", "boolean", "Validate and show the change without applying it.", False)
IF_LOSSES = Query(
    "if_losses",
    "string",
    "The `losses.tag` of a preview. Apply the change only if it still has those losses; otherwise"
    " 409.",
)
SHARD = Query("shard", "integer", "On a sharded ring, address only this shard.")
GENERATION = Query("generation", "integer", "Board generation. Defaults to the current one.")
STORED_GENERATION = Query(
    "generation",
    "integer",
    "Read this generation, even if the board was retired or reset since. By default, the board must"
    " be in use.",
)
RETIRED = Query("retired", "boolean", "Also describe a retired board, until it is deleted.", False)
DELETION = (
    Query("generation", "integer", "Delete only this generation."),
    Query("before", "integer", "Delete only the generations before this one."),
    Query("force", "boolean", "Also delete windows that are held for review.", False),
)
RANK_WINDOW = Query(
    "window", "string", "Name or ID of the window to rank in. Defaults to the board's first window."
)
RANK_EXACT = Query(
    "exact", "boolean", "`true` forbids the estimated ranks that `api.ranks` allows."
)
RANK = Query(
    "rank",
    "boolean",
    "Include the new ranks of up to 100 members. Ranks are omitted if they are stale, or not"
    " available within `api.rank_wait_s` (default 0.5 s).",
    False,
)
RANK_WAIT = Query("rank_wait_ms", "integer", "The longest time to wait for the ranks.")
RANK_NEIGHBORS = Query(
    "neighbors",
    "integer",
    "Number of neighbors to return on each side of each rank. Implies `rank`, and requires the"
    f" `read` scope. Entries times `neighbors` may be at most {WRITE_NEIGHBORS_MAX:,}.",
    0,
    0,
    NEIGHBORS_MAX,
)
RANK_PROFILES = Query(
    "profiles",
    "boolean",
    "Add `profile`, or null, to each ranked member and its neighbors. Implies `rank`, and requires"
    " the `read` scope.",
    False,
)
WITH_RANK = (RANK, RANK_WINDOW, RANK_EXACT, RANK_WAIT, RANK_NEIGHBORS, RANK_PROFILES)
TARGET = Query("window", "string", "Name or ID of the window that receives the scores.", "all")
REPLACE = Query("replace", "boolean", "Set the scores, overriding entries and corrections.", False)
REPLACE_UNDONE = Query(
    "replace",
    "boolean",
    "Remove everything that was imported between the times of each member's first and last row,"
    " even if the stored scores differ from those rows.",
    False,
)
REGROUP = Query(
    "regroup",
    "boolean",
    "Afterwards, reseat the members of divisions that have lost a member, so that they are full"
    " again. An undo that takes several requests needs this only in the last.",
    True,
)
REPLACE_PAST = Query(
    "replace",
    "boolean",
    "Overwrite what earlier imports counted from each member's first row to its last.",
    False,
)
KEEP_DATA = Query("keep_data", "boolean", "A profile without `data` keeps its stored data.", False)
CURSOR = Query(
    "cursor",
    "string",
    "The `next` or `previous` value of a page. Stays valid while ranks change.",
    least=1,
)
EXPORT_CURSOR = Query("cursor", "string", "The `next` value of the previous page.", least=1)
SCAN = Query(
    "scan",
    "boolean",
    "`false` is faster, but omits the likes that the member has given and its `trend` scores.",
    True,
)
GROUP = Query(
    "group", "string", "Read only this group, such as `country:DE`, with ranks within it.", least=1
)
GROUP_OF = Query(
    "group_of",
    "string",
    "Read the group of this member. `group` then names only the grouping, such as `league`.",
    least=1,
)
OWN_GROUP = Query(
    "group",
    "string",
    "Rank the member within its group of this grouping, such as `league`. With a value, such as"
    " `country:DE`, members of other groups are not ranked.",
    least=1,
)
PREVIOUS = Query("previous", "boolean", "Include the member's rank in the previous window.", False)
COMPARE = Query(
    "compare",
    "string",
    "Add each row's earlier rank as `compared_rank`. `yesterday` gives its rank in the same window"
    " when today began, and requires `keep_yesterday`. Any other value names a certified window to"
    " compare with: an ID, `previous:NAME`, or `previous` for the window before the requested one.",
    least=1,
)
JUMP_RULE = (
    Query("history", "integer", "Number of earlier windows.", HISTORY_DEFAULT, 1, HISTORY_MAX),
    Query(
        "percent",
        "integer",
        "Least improvement to flag, in percent; default 200, or 25 if lower is better.",
        least=1,
    ),
)
EXACT = Query(
    "exact",
    "boolean",
    "`false` allows an estimated rank far down a sharded board; `true` forbids it. By default,"
    " such ranks are estimated only if `api.ranks` is `estimated`, or during overload.",
)
DETAILS = Query(
    "details",
    "boolean",
    "`false` reads only Redis, which is faster, especially with shards: `data` is null, and"
    " `reached_at` has the resolution used for ties (null with ties `shared` or `member`).",
    True,
)
NEIGHBORS = Query(
    "neighbors", "integer", "Number of neighbors to return on each side.", 0, 0, NEIGHBORS_MAX
)
SCORE = Query(
    "score",
    "string",
    "The score to rank: `71.5`, or `points=7,goals=5` with columns.",
    least=1,
    required=True,
)
LOCAL_SHARD = Query(
    "shard",
    "string",
    "`all` for every shard of this machine, or the number of one. Default: this process only.",
)
LOST_GENERATION = Query("generation", "integer", "Defaults to the newest generation with entries.")
REASON = Query("reason", "string", "Reason to record, up to 500 characters.")
BOARD = Query(
    "board", "string", "Return only bans that apply to this board, including global bans."
)
MEMBER = Query("member", "string", "Return only this member's bans, on a single page.")
DISQUALIFIED = (
    Query("board", "string", "Return only the disqualifications on this board."),
    Query("window", "string", "With `board`: only in this window, by ID, name or `previous:NAME`."),
    Query("member", "string", "Return only this member's disqualifications, on a single page."),
)
ROWS = Query("limit", "integer", "Maximum number of rows; default 100.", None, 1, PAGE_MEMBERS_MAX)
VERSION = Query("version", "integer", "Certified version; defaults to the current one.")
FORMAT = Query("format", "string", "`json`, or `jsonl` to export all rows as signed JSON Lines.")
TOP = Query("limit", "integer", "Number of top members per event.", 10, 1, PAGE_ENTRIES_MAX)
TOKEN = Query(
    "token", "string", "URL token from a POST to this path. Replaces the Authorization header."
)
AT = Query(
    "at",
    "string",
    "Event time as RFC 3339 or Unix milliseconds. Defaults to the current time.",
    numeric=re.compile("-?[0-9]{1,16}"),
)
AFTER_ENTRY = Query(
    "after",
    "string",
    "The `position` of the member's last entry. Waits until it has arrived, or fails with"
    " `too_stale` after `api.after_wait_s` and changes nothing.",
    least=1,
)
AFTER_CHANGE = Query(
    "after",
    "string",
    "The `position` of this actor's previous change, which may be from another region. Waits until"
    " it has arrived, or fails with `too_stale` after `api.after_wait_s` and changes nothing.",
    least=1,
)
NAME_PAGE = (
    Query("prefix", "string", "Return only the names that begin with this text."),
    NAME_CURSOR,
    LIMIT,
    AFTER,
    MAX_LAG,
)
PERIODS = (
    Query("window", "string", "Name of a window that repeats. Defaults to the board's first."),
    Query(
        "start",
        "string",
        "Start of the range: a date in the window's zone, a window ID, RFC 3339 or Unix"
        " milliseconds.",
        numeric=AT.numeric,
    ),
    Query(
        "end",
        "string",
        "Inclusive end of the range, in the same forms. Future periods are omitted.",
        numeric=AT.numeric,
    ),
    Query(
        "limit",
        "integer",
        f"Return only the last periods of the range; {PERIODS_DEFAULT} by default without `start`.",
        least=1,
        greatest=PERIODS_MAX,
    ),
)
REMOVAL = (
    Query("window", "string", "Window name or ID. Defaults to all open windows."),
    Query(
        "at",
        "string",
        "Time of the removal, as RFC 3339 or Unix milliseconds.",
        numeric=re.compile("-?[0-9]{1,18}"),
    ),
    Query("key", "string", "Idempotency key. Corrections are ordered by `at`, then by `key`."),
    Query("reason", "string", "Reason that `explain` shows, up to 256 bytes."),
)
CORRECTED_WINDOW = Query(
    "window", "string", "Window name or ID. Required if the board has several windows."
)
REBUILD_ID = Query("id", "string", "ID of a rebuild whose progress to include.")
READY_FOR = Query(
    "for",
    "string",
    "`writes`; `reads` to require that rank reads are available too; `ranks` to also require that"
    " no full rebuild is running; or `current` to also require that the ranks are not stale.",
    "writes",
)

CLOSED_CODES = ("removed", "leaving", "fork")
"""Why an agent no longer accepts writes."""
ACK_CODES = ("not_replicated", *CLOSED_CODES)
KEY_CODES = ("key_conflict", "key_expired", "member_erased")
"""Why an entry with an idempotency key is rejected."""
CELL_CODES = ("unknown_board", "unknown_window", "member_erased")
"""Errors when reading a member's cells."""
RANK_CODES = (
    "unknown_board",
    "unknown_window",
    "too_stale",
    "rebuilding",
    "rank_store_down",
    "busy",
)
"""Errors when reading ranks."""
WRITE_CODES = (
    "unknown_board",
    "board_retired",
    "out_of_range",
    "grow_only",
    "window_closed",
    "rate_limited",
    "not_counted",
    "no_keys",
    *KEY_CODES,
    *ACK_CODES,
)
COUNTER_CHANGE_CODES = (
    "out_of_range",
    "key_conflict",
    "member_erased",
    *CLOSED_CODES,
)
CORRECTION_CODES = ("unknown_board", "unknown_window", "window_closed", *COUNTER_CHANGE_CODES)
ACTOR_CODES = (
    "unknown_board",
    "board_retired",
    "member_erased",
    "out_of_range",
    "window_closed",
    "rate_limited",
    "not_replicated",
    "too_stale",
    *CLOSED_CODES,
)
PROFILE_CODES = ("member_erased", "out_of_range", *CLOSED_CODES)
TIER_CODES = ("unknown_board", "member_erased", *CLOSED_CODES)
BAN_CODES = ("member_erased", "out_of_range", "too_large", *CLOSED_CODES)
FINAL_CODES = (
    "unknown_board",
    "unknown_generation",
    "unknown_window",
    "not_certified",
    "final_deleted",
    "busy",
)
DEFINITION_CODES = (
    "board_conflict",
    "feature_unsupported",
    "rank_store_down",
    "rebuilding",
    "out_of_range",
    "tie_budget",
    *CLOSED_CODES,
)
