"""Fixed bounds that several modules or agents share, each with its reason.

What an operator may turn is a setting (agent/config.py); what two agents must agree on, or what
the formats promise, is here. A bound of one module stands in that module. The unit stands last in
the name.
"""

from __future__ import annotations

# --- numbers -------------------------------------------------------------------------------
# JSON numbers and Redis scores are IEEE doubles: integers are exact up to here.
SCORE_MAX = 2**53 - 1
# A counter slot only grows, also while increments and decrements cancel out in the score. 128
# slots of this size still add up below 2**63, so a total always fits SQLite's integer.
COUNTER_SLOT_MAX = 2**56 - 1
INT64_MIN, INT64_MAX = -(2**63), 2**63 - 1
# What rises by one with each reset, definition and change of an address. Far beyond any use, and
# far enough below what its cell can hold that one more always fits.
GENERATION_MAX = 2**30
VERSION_MAX = 2**31
EPOCH_MAX = 2**32
COMMITS_MAX = 2**53  # of one incarnation, and changes of one log: a million a second for 285 years
# `at` in ms since 1970: from the first year that RFC 3339 can write to the last (4199) that fits
# a hybrid time, which is 2**16 times as great and a 64-bit integer.
TIME_MS_MIN, TIME_MS_MAX = -62_135_596_800_000, 2**46
# The last time that an agent's clock may show: incarnations (agent/crdt/incarnation.py) end there.
CLOCK_MS_MAX = 1_704_067_200_000 + 2**41 - 1  # 2093-09-06
# How far ahead of this agent's clock an entry's `at` may be: clocks of game servers are a
# little off; a time from tomorrow would win `latest` boards for a day.
AHEAD_MS_MAX = 60_000
# A clock that is further off another one is distrusted: alarms, the correction of this agent's
# time, and the closing and reopening of windows and keys go by it. Slow links look like less.
CLOCK_OFF_MS = 60_000

# --- names and bodies ----------------------------------------------------------------------
AGENT_NAME_BYTES_MAX = 64  # appears in slots and in every version of `times`
MEMBER_BYTES_MAX = 256  # any Unicode but NUL
STORED_MEMBER_BYTES_MAX = MEMBER_BYTES_MAX + 80  # in a family, a label follows: agent/pairs.py
DATA_BYTES_MAX = 1024  # an entry's `data`, as canonical msgpack
DATA_RAW_BYTES_MAX = 8 * DATA_BYTES_MAX  # as it is sent: JSON may be written longer
DATA_TOTAL_BYTES_MAX = 2 * 2**20  # as it is sent, of one request: a MiB of lists takes 0.2 s of CPU
KEY_BYTES_MAX = 128  # an idempotency key
GROUP_BYTES_MAX = 64  # a group's value, or a tier
BODY_BYTES_MAX = 1024  # of any cell: it travels with every version of the cell
PROFILE_BYTES_MAX = 2048  # the only larger body: `data` and a name
WINDOW_BYTES_MAX = 80
SPACE_BYTES_MAX = 512  # a space of this version is at most 158 bytes; newer ones may be longer
SLOT_BYTES_MAX = 512

# --- counts --------------------------------------------------------------------------------
BATCH_ENTRIES_MAX = 10_000  # of one request
BATCH_ERRORS_SHOWN_MAX = 20  # of one refusal: enough to see the pattern
BOARDS_MAX = 10_000  # in use: each has open windows in Redis
SUBBOARD_VERSIONS_MAX = 1_000_000  # boards of families that were reset or retired; kept in memory
PAGE_MEMBERS_MAX = 1_000  # of one page of a board
PAGE_DEFAULT = 100
WINDOWS_MAX = 8  # of one board: an entry is counted in each, and its record names each
GROUPINGS_MAX = 4  # of one board: each costs a cell and a Redis entry per score
HISTORY_BANS_MAX = 100  # places for changes of one ban, by agent: the newest 50 or more are kept
BANS_MAX = 2_000_000  # active ones; kept in memory
ERASURES_MAX = 10_000_000  # a hash of each is kept in memory
IMPORT_ROWS_MAX = 2_000  # of one request: one transaction, as a chunk of a peer
REWIND_MEMBERS_MAX = 250  # of one request: one transaction, which live writes wait behind
REMOVAL_ACTORS_MAX = 10_000  # whose likes one scan removes
NEIGHBORS_MAX = 100  # on each side of a member
EXPORTS_MAX = 8  # at once: more would only take the readers' threads from each other
LISTENERS_MAX = 8_192  # to live boards; about 25 KB each
LIVE_BOARDS_MAX = 1_000  # different tops that are listened to: each is read up to 5 times a second

# --- times ---------------------------------------------------------------------------------
KEY_RETENTION_MS_MAX = 7 * 86_400_000  # records are many: they are not kept for ever
LIVE_URL_S = 60  # within which a live URL opens its stream: proxies and browsers remember URLs

# --- messages ------------------------------------------------------------------------------
BATCH_BYTES_MAX = 16 * 2**20  # a body with a batch: 10,000 entries with data
AMONG_BYTES_MAX = 4 * 2**20  # a body that names 5,000 members
# Any other body on the public routes. Lists are counted after they are decoded: what a longer one
# takes then is many times its bytes, and no other request is served meanwhile.
REQUEST_BYTES_MAX = 512 * 2**10
PEER_MESSAGE_BYTES_MAX = 4 * 2**20  # a message between agents, packed and unpacked
INCARNATIONS_MAX = 32_768  # of one version vector: 350 KB, and as many as an array may have
CHUNK_SCANNED_ROWS_MAX = 20_000  # log entries looked at for one chunk: bounds a reply's time
# Bodies of requests that are not answered yet, all together; a caller's are half of that at most.
BODIES_BYTES_MAX = 128 * 2**20
PEER_BODIES_BYTES_MAX = 64 * 2**20  # of peers, whose callers have proven nothing yet
BODY_FREE_BYTES = 64 * 2**10  # of each: what is smaller gets through, whatever else is held
BODY_TIME_S = 30.0  # within which a body has to arrive: one that does not end holds memory

# --- batching ------------------------------------------------------------------------------
# The widest gaps between batches of writes (scheduling/batching.py). `tallyring size` assumes them.
# They are a small part of the 100 ms that a write may take. With shards, it takes longer to gather
# several entries for each.
WRITE_GAP_MAX_S, SHARDED_WRITE_GAP_MAX_S = 0.02, 0.03


def write_gap_max_s(shards: int) -> float:
    """Return the widest gap between the merged writes that a process sends to one shard."""
    return WRITE_GAP_MAX_S if shards == 1 else SHARDED_WRITE_GAP_MAX_S
