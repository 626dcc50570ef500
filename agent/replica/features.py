"""The optional replicated features that this version implements.

Every agent advertises these names in its membership record. Before writing something that older
agents would misread, call `Ring.require`. Names are permanent, and must be short: the whole
record, including the URL, is limited to BODY_BYTES_MAX.
"""

from __future__ import annotations

OMISSION_MARKS = "omissions"  # reports a certificate that omits a writer as a conflict
CORRECTIONS = "corrections"  # set, removed and imported scores
DECIMALS = "decimals"
COLUMNS = "columns"
BEST_OF = "best_of"
CALENDARS = "calendars"  # `year` windows, `week_start` and `reset_hour`
AUTHORS = "authors"  # a correction records the name of its token
DISCOUNTS = "discounts"  # discounts that overlap corrections and duplicates subtract once
IMPORTED_DATA = "imported_data"  # an imported score carries `data`
LARGE_MODERATION = "large_moderation"  # over 200,000 erasures or active bans
SHARD_FINALS = "shard_finals"  # empty shards close windows; overrides list shard versions
DEADLINES = "deadlines"  # `certify_after`, and frozen marks that are votes
GROUPS = "groups"  # groupings and divisions
REWARDS = "rewards"  # bands
PROFILES = "profiles"  # the space `~profiles`: its erasure, its split and its larger bodies
ADD_RANGE = "add_range"  # the board option `add`
SCHEDULES = "schedules"  # seasons with `every`
ONE_LIST = "one_list"  # shard 0 certifies one list for all shards, and decides when windows expire
KEY_HISTORY = "key_history"  # the cells of recent keys, and of archived duplicates
PUBLIC = "public"  # the board option `public`
DISQUALIFY = "disqualify"  # bans whose scope is one window
SEASON_ENDS = "ends"  # a changed `end` of a repeating season
LEAGUES = "leagues"  # the grouping options `tiers` and `lock`
SEATS = "seats"  # a tier's `size`, vacant seats, and revisions that keep the certified rules
BAND_TOTALS = "band_totals"  # in the rows of a revision
REVIEW = "review"  # the board option `review`, and certificates that await approval
MERGES = "merges"  # transfers between members
BRIDGE = "bridge"  # replication between shard counts
YESTERDAY = "yesterday"  # the window option `keep_yesterday`
COUNTER_OPTIONS = "counters"  # a stored definition of the built-in board
ITEMS = "items"  # the board option `members`
TIMER = "timer"  # the window option `review`, and votes on the revision that ends a timed review
DELETION = "deletion"  # the window option `keep_finals`, and deleted generations
MOVED_ENDS = "moved_ends"  # a changed `end` of a single season
SIGN_IN = "sign_in"  # merges release seats, move closed buckets, and hide only what has moved
PAST = "past"  # imported results in ended windows, which then get no final standings
ACCOUNTS = "accounts"  # permanent merge records, and totals that include an account's history
UNDO = "undo"  # past sums that were undone or replaced rank nobody

FEATURES: frozenset[str] = frozenset(value for name, value in globals().items() if name.isupper())
"""All constants above, so that none can be declared without being advertised."""
