"""Keys in Redis: their names, and the hashes that describe windows and the watermark. Frozen.

docs/reference/redis.md describes them; tests/unit/test_projection_keys.py holds the formats.
"""

from __future__ import annotations

import json
from collections.abc import Mapping
from contextlib import suppress
from dataclasses import dataclass
from typing import TypeAlias, TypeVar

import msgspec

from agent.boards.catalog import BoardWindow
from agent.boards.score_encoding import ScoreEncoding
from agent.ranks.group_index import index_meta

Time = TypeVar("Time", int, str)  # ms since 1970, or RFC 3339

# The hash tag of each shard. The slots of the first 2, 4, 8, ... are spread evenly over a cluster.
# fmt: off
TAGS = (
    "s0", "s1.44", "s2.146", "s3", "s4.207", "s5.261", "s6.30", "s7.17",
    "s8.305", "s9.456", "s10.109", "s11.26", "s12.32", "s13.15", "s14.276", "s15.210",
    "s16.6", "s17.360", "s18.109", "s19.332", "s20.134", "s21.19", "s22.73", "s23.54",
    "s24.410", "s25.42", "s26.232", "s27.254", "s28.336", "s29.99", "s30.232", "s31.254",
    "s32.1", "s33.47", "s34.275", "s35.213", "s36.141", "s37.59", "s38.64", "s39.43",
    "s40.47", "s41.60", "s42.207", "s43.261", "s44.58", "s45.7", "s46.15", "s47.32",
    "s48.108", "s49.333", "s50.127", "s51.141", "s52.213", "s53.68", "s54.91", "s55.47",
    "s56.376", "s57.239", "s58.413", "s59.269", "s60.145", "s61.123", "s62.51", "s63.76",
)
# fmt: on

# The meaning of the numbers in Redis. Data of another version is rebuilt.
CODE_VERSION = 2

GUARD_FIELDS = ("ring", "region", "agent", "log", "lsn", "batch")
META_FIELDS = (
    "b",
    "ties",
    "epoch_ms",
    "tick_ms",
    "order",
    "generation",
    "shape",
    "window",
    "start_ms",
    "end_ms",
)
# These fields of a sliding window move with its newest bucket; its numbers keep their meaning.
MOVING_FIELDS = ("epoch_ms", "start_ms", "end_ms")
# Also in a meta: the tenure in which the set was filled.
TENURE = "tenure"
NO_TENURE = "-"
# Also in the meta of a sliding window, unless 0.10.0 computed it, which ignored corrections.
CORRECTED = "corrected"
# Also in the meta of a computed window: what it includes, while that is less than the watermark.
AS_OF = "as_of"
# In the meta of a day's copy, `as_of` has this in place of regions: the board's time that it shows.
TAKEN = "taken"
# Also in a meta: "1" if the sorted set should exist, else "0".
POPULATED = "populated"
# Also in a meta: "1" if the set was filled together with its hash of details.
DETAILS = "details"
# Also in a meta: "1" if the set was filled together with its set of weights.
WEIGHTS = "weights"
META_SUFFIX, DETAILS_SUFFIX = ":meta", ":details"

Guard: TypeAlias = tuple[str, str, str, str, str, str]
"""The expected values of GUARD_FIELDS in a hash; a missing field is an empty string."""

ABSENT: Guard = ("", "", "", "", "", "")

Fields: TypeAlias = Mapping[bytes, bytes]
"""A hash as Redis returns it; empty for a missing one."""


class Keys:
    """The names of one shard's keys. All have its hash tag, so a cluster keeps them on one node.

    watermark, progress: the hashes with the watermark, and with its draft before a full rebuild.
    absent: a key that is never created, for writes without an effect.
    boards, counters: patterns of all keys of boards, and of all counters.
    has_greedy_tags: the server takes a hash tag from a key's last braces, as a clustered Redis
        Enterprise does, so a counter's name must not add a `}`. None until that was tested.
    """

    def __init__(self, shard: int = 0) -> None:
        tag = f"{{{TAGS[shard]}}}"
        self.shard = shard
        self._prefix = f"lb:{tag}:"
        self._agents = f"tr:{tag}:agent:"
        self._reports = f"tr:{tag}:report:"
        self._indexes = f"tr:{tag}:board:"
        self._samples = f"tr:{tag}:samples:"
        self.watermark = f"{self._prefix}wm"
        self.progress = f"{self._prefix}wm:new"
        self.absent = f"{self._prefix}absent"
        self.boards = f"[lt][br]:{tag}:*"  # one SCAN for windows (lb) and their indexes (tr)
        self.counters = f"ct:{tag}*"
        self.counter_prefix = f"ct:{tag}:".encode()
        self._hex_prefix = f"ct:{tag}hex:".encode()
        self.has_greedy_tags: bool | None = None

    def board(self, board: str, window: str) -> str:
        """The sorted set of a board's window."""
        return f"{self._prefix}{board}:{window}"

    def meta(self, board: str, window: str) -> str:
        """The hash that says how to decode a board's window."""
        return self.board(board, window) + META_SUFFIX

    def filling(self, board: str, window: str, nonce: str) -> str:
        """The sorted set in which a board's window is being filled."""
        return f"{self.board(board, window)}:new:{nonce}"

    def counter(self, name: bytes) -> bytes:
        """The string with a counter's value."""
        if self.has_greedy_tags and b"}" in name:
            return self._hex_prefix + name.hex().encode()
        return self.counter_prefix + name

    def counter_in(self, key: bytes) -> bytes:
        """The name in a counter's key of either form."""
        if key.startswith(self._hex_prefix):
            with suppress(ValueError):
                return bytes.fromhex(key.removeprefix(self._hex_prefix).decode())
        return key.removeprefix(self.counter_prefix)

    def window_index(self, board: str) -> bytes:
        """The string that lists a board's windows for direct readers."""
        return f"{self._indexes}{board}".encode()

    def samples(self, board: str, window: str, digest: str) -> str:
        """The string with the samples of all shards of a window."""
        return f"{self._samples}{board}:{window}:{digest}"

    def identity_marker(self, agent: str) -> str:
        """The string with an agent's identity marker."""
        return f"{self._agents}{agent}"

    def sibling_report(self, agent: str) -> str:
        """The string in which an agent reports its writes to the region's other agents."""
        return f"{self._reports}{agent}"

    def windows_in(self, key: bytes) -> list[tuple[str, str]]:
        """The possible (board, window) of a key: of a sorted set, a meta, or a set being filled."""
        name = key.decode(errors="backslashreplace").removeprefix(self._prefix)
        board, _, window = name.partition(":")
        windows = [window]
        if window.endswith(META_SUFFIX):
            windows.append(window.removesuffix(META_SUFFIX))
        if ":new:" in window:
            windows.append(window.rpartition(":new:")[0])
        return [(board, id_) for id_ in windows]


def meta_of(board_window: BoardWindow, *, wide: bool = False) -> dict[str, str]:
    """The meta of a window. Sets with equal metas have numbers with equal meanings."""
    encoding, window = board_window.encoding, board_window.window
    return {
        "b": str(encoding.stored_b(wide=wide)),
        "ties": encoding.ties,
        "epoch_ms": str(encoding.epoch_ms),
        "tick_ms": str(encoding.tick_ms),
        "order": "low" if encoding.low else "high",
        "generation": str(board_window.board.generation),
        "shape": board_window.counted.prefix[-8:].hex(),  # of a space without a window's id
        "window": window.id,
        "start_ms": str(window.start_ms),
        "end_ms": str(window.end_ms),
        **board_window.definition.score_format.redis_meta(),  # determined by the shape
        **(index_meta(board_window) if board_window.definition.groups else {}),
    }


def is_wide(meta: Mapping[str, str], board_window: BoardWindow) -> bool:
    """Whether a meta describes a set that uses the window's headroom."""
    encoding = board_window.encoding
    return encoding.headroom > 0 and meta.get("b") == str(encoding.b - encoding.headroom)


def fits(meta: Mapping[str, str], board_window: BoardWindow) -> bool:
    """Whether a meta describes the numbers of this window, as its board is defined now."""
    moving = MOVING_FIELDS if board_window.slides else ()
    expected = meta_of(board_window, wide=is_wide(meta, board_window))
    return all(meta.get(name) == expected[name] for name in META_FIELDS if name not in moving)


def texts(fields: Fields) -> dict[str, str]:
    """A hash as text; invalid UTF-8 is escaped."""
    return {
        name.decode(errors="backslashreplace"): value.decode(errors="backslashreplace")
        for name, value in fields.items()
    }


_sorted_json = msgspec.json.Encoder(order="sorted").encode


def as_of_text(as_of: Mapping[str, int | None]) -> str:
    """The text form of `as_of`, in the watermark and in a meta."""
    return _sorted_json(dict(as_of)).decode()


def encoding_in(meta: Mapping[str, str]) -> ScoreEncoding:
    """The score encoding that a meta of this version describes."""
    return ScoreEncoding(
        ties=meta["ties"],
        low=meta["order"] == "low",
        b=int(meta["b"]),
        epoch_ms=int(meta["epoch_ms"]),
        tick_ms=int(meta["tick_ms"]),
    )


def as_of_in(text: str) -> dict[str, int | None]:
    """Read what `as_of_text` wrote; empty where the text has another form."""
    try:
        return {str(region): ms for region, ms in json.loads(text).items()}
    except (ValueError, AttributeError):
        return {}


@dataclass(frozen=True, slots=True)
class Claim:
    """The projecting agent: its ring, region, name and log."""

    ring: str
    region: str
    agent: str
    log: int


@dataclass(frozen=True, slots=True)
class Watermark:
    """How far a log is in Redis, and what the ranks include; see docs/reference/redis.md.

    batch: from a random number after each rebuild, so that a delayed duplicate of an earlier change
    never matches. lease_until_ms: other agents only see that it moves (`LeaseTimer`), or that 0
    releases the lease. has_profiles: the hash of profiles should exist; a separate key could be
    evicted together with it. is_stale: the owner knows that the ranks lack writes. It is stored as
    the `batch` to which it applies, and lapses once the watermark has moved on.
    is_rebuilding: a full rebuild has windows left; stored in the same way.
    """

    claim: Claim
    lsn: int
    batch: int
    vv: Mapping[int, int]
    as_of: Mapping[str, int | None]
    lease_until_ms: int
    code: int = CODE_VERSION
    tenure: str = ""
    has_profiles: bool = False
    is_stale: bool = False
    is_rebuilding: bool = False

    def guard(self) -> Guard:
        """The fields that a change compares first."""
        claim = self.claim
        who = (claim.ring, claim.region, claim.agent, str(claim.log))
        return (*who, str(self.lsn), str(self.batch))

    def steps_of(self) -> dict[str, str]:
        """The fields that move with each batch."""
        return {
            "lsn": str(self.lsn),
            "batch": str(self.batch),
            "lease_until_ms": str(self.lease_until_ms),
            **({"profiles": "1"} if self.has_profiles else {}),
            **({"stale": str(self.batch)} if self.is_stale else {}),
            **({"rebuilding": str(self.batch)} if self.is_rebuilding else {}),
        }

    def includes(self) -> dict[str, str]:
        """The fields that say what the ranks include; they move only at the head of the log."""
        vv = {f"{inc:x}": seq for inc, seq in self.vv.items()}
        return {
            "vv": _sorted_json(vv).decode(),
            AS_OF: as_of_text(self.as_of),
        }

    def covers(self, stamp: tuple[int, int] | None) -> bool:
        """Whether the ranks include the write (incarnation, seq)."""
        return stamp is not None and self.vv.get(stamp[0], 0) >= stamp[1]

    def fields(self) -> dict[str, str]:
        """The whole hash."""
        claim = self.claim
        return {
            "ring": claim.ring,
            "region": claim.region,
            "agent": claim.agent,
            "log": str(claim.log),
            "code": str(self.code),
            TENURE: self.tenure,
            **self.steps_of(),
            **self.includes(),
        }


def least_vv(one: Mapping[int, int], other: Mapping[int, int]) -> dict[int, int]:
    """The version vector that both include."""
    return {inc: min(seq, other[inc]) for inc, seq in one.items() if inc in other}


def least_as_of(*parts: Mapping[str, Time | None]) -> dict[str, Time | None]:
    """By region, the earliest of all times; None where one is not known."""
    earliest: dict[str, Time | None] = {}
    for region in sorted(set[str]().union(*parts)):
        known = [time for part in parts if (time := part.get(region)) is not None]
        earliest[region] = min(known) if len(known) == len(parts) else None
    return earliest


def guard_in(fields: Fields) -> Guard:
    """The values of GUARD_FIELDS in a hash; ABSENT for a missing hash."""
    ring, region, agent, log, lsn, batch = (
        fields.get(name.encode(), b"").decode(errors="backslashreplace") for name in GUARD_FIELDS
    )
    return (ring, region, agent, log, lsn, batch)


def watermark_in(fields: Fields) -> Watermark | None:
    """The watermark in a hash; None where there is none, or it has another form."""
    try:
        text = {name.decode(): value.decode() for name, value in fields.items()}
        return Watermark(
            claim=Claim(text["ring"], text["region"], text["agent"], int(text["log"])),
            lsn=int(text["lsn"]),
            batch=int(text["batch"]),
            vv={int(inc, 16): seq for inc, seq in json.loads(text["vv"]).items()},
            as_of=json.loads(text["as_of"]),
            lease_until_ms=int(text["lease_until_ms"]),
            code=int(text["code"]),
            tenure=text[TENURE],
            has_profiles="profiles" in text,
            is_stale=text.get("stale") == text["batch"],
            is_rebuilding=text.get("rebuilding") == text["batch"],
        )
    except (KeyError, ValueError, AttributeError):
        return None
