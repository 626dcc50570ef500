"""Decodes cells with plain integers: their scores, windows and records, and what may be gone.

The scoring rules and the calendar come from tests/oracles/. From the product, this takes only the
HyperLogLog estimate and the overlap of discounts.
"""

from __future__ import annotations

import struct
from collections.abc import Mapping
from datetime import UTC, datetime
from fractions import Fraction
from hashlib import blake2b
from typing import NamedTuple

import msgpack

from agent.boards.definition import Definition
from agent.crdt.cell import Key, Value
from agent.crdt.discount import overlap
from agent.crdt.hyperloglog import estimate
from tests.oracles.scores import mean_of, standing_of
from tests.oracles.windows import Period, occurrence_at, period_at

HOUR_MS, DAY_MS = 3_600_000, 86_400_000
BUCKET_MS = 900_000
NEVER_MS = -(2**63)
REGISTERS = 2**14
DISCOUNT = b"V\0\1\xff"  # a compensation with a reserved key
COUNTERS = b"\x08counters"
BANS, PROFILES = b"\x05~bans", b"\x09~profiles" + bytes(12)
MARKS, ERASED = b"\x06~marks" + bytes(12), b"\x07~erased" + bytes(12)


# --- scores --------------------------------------------------------------------------------


class Score(NamedTuple):
    """What cells add up to; `reached_ms` is None where the rule has no time."""

    score: int
    reached_ms: int


def score(definition: Definition, slots: Mapping[bytes, Value]) -> Score | None:
    """A member's score from all of its cells, by slot."""
    if definition.results:
        return _of_results(definition, slots)
    match definition.rule:
        case "best" | "latest":
            return _of_register(definition, slots)
        case "distinct":
            flags = [value for slot, value in slots.items() if slot[:1] == b"C"]
            return Score(sum(value[0] % 2 for value in flags), NEVER_MS) if flags else None
        case "unique":
            registers = registers_of(slots)
            return Score(estimated(registers), NEVER_MS) if registers else None
        case "mean":
            return mean(definition, _of_counter(slots))
        case _:
            added = _of_counter(slots)
            return None if added and not added.score and is_removed(slots) else added


ADDED = ("sum", "mean")
"""The rules whose entries add up in counters."""


def stored(definition: Definition, number: int) -> int:
    """What an entry adds to a counter; on a `mean` board, with its number."""
    return number * 2**24 + 1 if definition.rule == "mean" else number


def may_add(definition: Definition, number: int) -> bool:
    """Whether an amount is within the board's `add` range, which must have two integer bounds."""
    if definition.add is None:
        return True
    assert isinstance(definition.add.min, int)
    assert isinstance(definition.add.max, int)
    return definition.add.min <= number <= definition.add.max


def mean(definition: Definition, added: Score | None) -> Score | None:
    """The mean in thousandths, from what all entries have added; None below `min_entries`."""
    if added is None:
        return None
    entries = added.score % 2**24
    if entries < max(1, definition.min_entries or 0):
        return None
    return Score(mean_of(added.score // 2**24, entries), added.reached_ms)


def _of_register(definition: Definition, slots: Mapping[bytes, Value]) -> Score | None:
    entry, adjusted = top_entry(definition, slots), adjustment(slots)
    if adjusted is None or adjusted.action == REMOVED:
        return entry
    base = Score(adjusted.score, adjusted.reached_ms)
    if entry is None or definition.rule == "latest":
        return entry or base
    return Score(*standing_of("best", (entry, base), definition.order))


def top_entry(definition: Definition, slots: Mapping[bytes, Value]) -> Score | None:
    """The best or latest entry that no correction overrides."""
    adjusted, latest = adjustment(slots), definition.rule == "latest"
    value = slots.get(b"L" if latest else b"M")
    if adjusted and adjusted.action != IMPORTED:
        since = slots.get(b"N" + adjusted.at_ms.to_bytes(8, signed=True) + adjusted.key)
        value = value if latest and value and value[0] >> 16 > adjusted.at_ms else since
    if latest:
        return value and Score(value[1], value[0] >> 16)
    return value and Score(-value[0] if definition.low else value[0], -value[1])


def _of_counter(slots: Mapping[bytes, Value]) -> Score | None:
    ups = [value for slot, value in slots.items() if slot[:1] == b"+"]
    downs = [value for slot, value in slots.items() if slot[:1] == b"-"]
    compensations = [value for slot, value in slots.items() if slot[:1] == b"V"]
    adjusted = adjustment(slots) if b"O" in slots else None
    total = (
        sum(v[0] for v in ups) - sum(v[0] for v in downs) - sum(v[0] - v[1] for v in compensations)
    )
    total += overlap(list(slots.items()))  # the product's; corrections.py checks the outcome
    ups, downs = ([v for v in values if v[2] not in (b"u", b"hu")] for values in (ups, downs))
    if not (total or ups or downs or compensations or adjusted):  # at most undone past sums
        return None
    times = [v[1] for v in ups if v[0]]
    if adjusted:
        total += adjusted.offset
        times += [] if adjusted.reached_ms == NEVER_MS else [adjusted.reached_ms]
    times = times or [v[1] for v in (*ups, *downs)]
    return Score(total, max(times, default=NEVER_MS))


def _of_results(definition: Definition, slots: Mapping[bytes, Value]) -> Score | None:
    standing = [
        (value[1], msgpack.unpackb(value[2])[1])
        for slot, value in slots.items()
        if slot[:1] == b"K" and b"X" + slot[1:] not in slots
    ]
    if not standing:
        return None
    rule = "sum" if definition.rule in ADDED else definition.rule
    total = Score(*standing_of(rule, standing, definition.order, definition.best_of))
    return mean(definition, total) if definition.rule == "mean" else total


def total(slots: Mapping[bytes, Value]) -> int:
    """What a member's kept total must say, from cells of one rule."""
    if any(slot[:1] == b"H" for slot in slots):
        registers = registers_of(slots)
        filled = sum(2**48 >> rho for rho in registers.values())
        return filled + (REGISTERS - len(registers)) * 2**48
    if any(slot[:1] == b"C" for slot in slots):
        return sum(value[0] % 2 for slot, value in slots.items() if slot[:1] == b"C")
    kept = {slot: value for slot, value in slots.items() if slot[:1] == b"K"}
    if kept:
        rule = msgpack.unpackb(next(iter(kept.values()))[2])[0]
        definition = _RULES.get(rule) or Definition(
            rule="sum", order="low" if rule[1] == "-" else "high", best_of=int(rule[2:])
        )
        standing = _of_results(definition, slots)
        return 0 if standing is None else standing.score
    standing = _of_counter(slots)
    return 0 if standing is None else standing.score


_RULES = {
    "s": Definition(rule="sum", results="keep"),
    "h": Definition(rule="best", results="keep"),
    "l": Definition(rule="best", order="low", results="keep"),
}


def place_of(actor: str) -> tuple[int, int]:
    """(which register an actor raises, to what)."""
    bits = int.from_bytes(blake2b(actor.encode(), digest_size=8).digest())
    rest = bits % 2**50
    return bits >> 50, 51 - rest.bit_length()


def registers_of(slots: Mapping[bytes, Value]) -> dict[int, int]:
    """The registers of a sketch that are not 0, over all incarnations."""
    registers: dict[int, int] = {}
    for slot, value in slots.items():
        if slot[:1] != b"H":
            continue
        segment, body = int.from_bytes(slot[9:11]), value[2]
        pairs = (
            list(enumerate(body))
            if len(body) >= 64
            else list(zip(body[::2], body[1::2], strict=True))
        )
        for index, rho in pairs:
            register = segment * 64 + index
            if rho > registers.get(register, 0):
                registers[register] = rho
    return registers


def estimated(registers: Mapping[int, int]) -> int:
    """How many actors that is about: the product's formula, on sums made here."""
    zeros = REGISTERS - len(registers)
    return estimate(sum(2**48 >> rho for rho in registers.values()) + zeros * 2**48, zeros)


# --- corrections and imports ---------------------------------------------------------------

IMPORTED, SET, REMOVED, RETURNED = range(4)


class Adjustment(NamedTuple):
    """The content of a member's correction or import cell."""

    at_ms: int
    key: bytes
    accepted_ms: int
    offset: int
    score: int
    reached_ms: int
    action: int


def adjustment(slots: Mapping[bytes, Value]) -> Adjustment | None:
    """A member's correction or import, if it has one."""
    value = slots.get(b"O") or slots.get(b"P")
    if value is None:
        return None
    key, _, numbers = value[2].partition(b"\0")
    inverted_ms, *rest = struct.unpack_from(">QqqqB", numbers)
    return Adjustment(value[1], key, 2**63 - 1 - inverted_ms, *rest)


def is_removed(slots: Mapping[bytes, Value]) -> bool:
    """Whether a member's newest correction is a removal that may still hide it."""
    adjusted = adjustment(slots)
    return adjusted is not None and adjusted.action == REMOVED


# --- decimals and columns ------------------------------------------------------------------


def column_weights(definition: Definition) -> list[int]:
    """What one unit of each column adds to a score. Each column's range must include 0."""
    weights, weight = [], 1
    for column in reversed(definition.columns or ()):
        weights.append(-weight if column.order == "low" else weight)
        units = round((column.max - column.min) * 10**column.decimals)
        weight <<= units.bit_length() + (3 if definition.rule == "sum" else 0)
    return weights[::-1]


def shown(definition: Definition, number: int) -> float | dict[str, float]:
    """An amount or score as clients write it. Column ranges must be symmetric around 0."""
    if not definition.columns:
        return _decimal(number, definition.decimals)
    values = {}
    for column, weight in zip(definition.columns, column_weights(definition), strict=True):
        units = round(Fraction(number, weight))
        number -= units * weight
        values[column.name] = _decimal(units, column.decimals)
    return values


def _decimal(units: int, places: int | None) -> float:
    return float(f"{units}e-{places}") if places else units


# --- windows -------------------------------------------------------------------------------


class Frame(NamedTuple):
    """A window of UTC, when it closes, and when it is kept no longer."""

    id: str
    start_ms: int
    closes_ms: int
    ends_ms: int


SEASON, SEASON_START_MS = "season:once", 1_799_971_200_000  # 2027-01-15; it does not repeat
_FOREVER = 2**62
_KEEP = {"hour": "2d", "day": "8d"}
_UNITS = {"s": 1_000, "m": 60_000, "h": HOUR_MS, "d": DAY_MS}


def duration_ms(text: str) -> int:
    """The milliseconds of a text such as `10m`."""
    return int(text[:-1]) * _UNITS[text[-1]]


def frames(definition: Definition, at_ms: int) -> list[Frame]:
    """The windows of a definition that a time falls in: `all`, hours, days and seasons."""
    windows = []
    for spec in definition.windows:
        if spec.name == "all":
            windows.append(Frame("all", -_FOREVER, _FOREVER, _FOREVER))
            continue
        if spec.name == SEASON:  # with an `end` and a `keep`
            period: Period | None = Period(SEASON, SEASON_START_MS, _ms_of(spec.end))
        elif spec.every:  # with a `duration` and a `keep`
            season = Period(spec.name, _ms_of(spec.start), _ms_of(spec.end))
            lengths_ms = duration_ms(spec.every), duration_ms(str(spec.duration))
            period = occurrence_at(season, *lengths_ms, at_ms)
        else:
            period = period_at(spec.name, at_ms)
        if period and period.start_ms <= at_ms < period.end_ms:
            closes_ms = period.end_ms + duration_ms(spec.grace or "10m")
            ends_ms = closes_ms + duration_ms(spec.keep or _KEEP[spec.name])
            windows.append(Frame(period.id, period.start_ms, closes_ms, ends_ms))
    return windows


def _ms_of(time: str | None) -> int:
    return int(datetime.fromisoformat(time).timestamp()) * 1000 if time else _FOREVER


def times_of(definition: Definition, window: str) -> tuple[int, int]:
    """When a window or a bucket of records closes, and when it ends."""
    name, _, rest = window.partition(":")
    if name == "keys":
        end_ms = (int(rest) + 1) * BUCKET_MS + duration_ms(definition.key_retention or "1h")
        return end_ms, end_ms
    for frame in () if window == "all" else frames(definition, start_of(window)):
        if frame.id == window:
            return frame.closes_ms, frame.ends_ms
    return _FOREVER, _FOREVER


def start_of(window: str) -> int:
    """When an hour, a day or an occurrence begins in UTC; the window `all` always was."""
    if window == "all":
        return -_FOREVER
    if window == SEASON:
        return SEASON_START_MS
    name = name_of(window)
    rest = window.removeprefix(f"{name}:")
    moment = datetime.fromisoformat(rest if name == "day" else f"{rest}:00")
    return int(moment.replace(tzinfo=UTC).timestamp()) * 1000


def name_of(window: str) -> str:
    """The name of a window's series."""
    return ":".join(window.split(":")[: 2 if window.startswith("season:") else 1])


def split(space: bytes) -> tuple[bytes, str]:
    """(what the spaces of a board's generation and shape begin with, the window's id)."""
    end = 13 + space[0]
    return space[:end], space[end:].decode(errors="replace")


def series_of(space: bytes) -> tuple[bytes, str]:
    """(the member of the marks about a space's series, the window's id)."""
    prefix, window = split(space)
    return prefix + name_of(window).encode(), window


def bucket_space(board: str, at_ms: int, generation: int) -> bytes:
    """The space of a board's records of a time, in one generation."""
    name, shared = board.encode(), generation >> 16 << 16
    prefix = bytes([len(name)]) + name + shared.to_bytes(4) + bytes(8)
    return prefix + f"keys:{at_ms // BUCKET_MS:010d}".encode()


# --- records ---------------------------------------------------------------------------------


class Fact(NamedTuple):
    """A record's content; `effects` are (space, what was added, the slot, its value then)."""

    hlc: int
    at_ms: int
    key: bytes
    inc: int
    effects: tuple[tuple[bytes, int, bytes, Value], ...]

    @property
    def order(self) -> tuple[int, int]:
        """The first of a key's records counts."""
        return self.hlc, self.inc


def record(key: Key, value: Value) -> Fact:
    """A record, from its cell."""
    space, _, slot = key
    inc = slot[-8:]
    _, generation, effects = msgpack.unpackb(value[2])
    start = space[: 1 + space[0]] + generation.to_bytes(4)
    changes = tuple(
        (
            start + shape + window.encode(),
            amount,
            (b"-" if amount < 0 else b"+") + inc,
            (after, ms, b""),
        )
        for shape, window, amount, after, ms in effects
    )
    return Fact(value[0], value[1], slot[3:-8], int.from_bytes(inc), changes)


def implied(key: Key, value: Value) -> list[tuple[Key, Value]]:
    """The slots that a record implies, as they were after it."""
    return [((space, key[1], slot), held) for space, _, slot, held in record(key, value).effects]


def is_record(key: Key) -> bool:
    """Whether a cell is a record."""
    return key[2][:1] == b"F" and split(key[0])[1].startswith("keys:")


# --- what may be gone ----------------------------------------------------------------------


class Gone:
    """The cells that an agent need not hold, by its marks and tombstones."""

    def __init__(self, cells: Mapping[Key, Value]) -> None:
        self._collected: dict[bytes, str] = {}
        self._keys, self._ids = [], set()
        self._names: dict[bytes, bool] = {}
        for (space, member, slot), value in cells.items():
            if space == MARKS and slot[:1] == b"g":
                window = value[2].decode()
                self._collected[member] = max(window, self._collected.get(member, ""))
            elif space == ERASED and slot[:1] == b"C":
                self._keys.append(slot[1:])
            elif space == ERASED and slot[:1] == b"E":
                self._ids.add(member)

    def __bool__(self) -> bool:
        return bool(self._collected or self._ids)

    @property
    def names_erased(self) -> bool:
        """Whether any name was erased."""
        return bool(self._ids)

    def erased(self, name: bytes) -> bool:
        """Whether a name was erased."""
        if name not in self._names:
            made = (blake2b(name, digest_size=16, key=key).digest() for key in self._keys)
            self._names[name] = any(id_ in self._ids for id_ in made)
        return self._names[name]

    def collected(self, space: bytes) -> bool:
        """Whether a window or a bucket of records is collected."""
        if space[1:2] == b"~" or not self._collected:
            return False
        series, window = series_of(space)
        return window <= self._collected.get(series, "")

    def holds(self, key: Key) -> bool:
        """Whether a cell may be gone, and must in the end."""
        space, member, slot = key
        if space == MARKS and slot[:1] in b"df":
            return self.collected(member)
        if space[1:2] == b"~":
            return space.startswith((BANS, PROFILES)) and self.erased(member)
        member = member.partition(b"\0")[0]  # in a family, the board follows
        if self.collected(space) or (self.erased(member) and not space.startswith(COUNTERS)):
            return True
        return slot[:1] == b"C" and self.erased(slot[1:])


def closed_by(cells: Mapping[Key, Value], agent: str, space: bytes) -> bool:
    """Whether an agent has closed a window, by its mark."""
    series, window = series_of(space)
    mark = cells.get((MARKS, series, b"c" + agent.encode()))
    return mark is not None and window <= mark[2].decode()


def slots_of(cells: Mapping[Key, Value], space: bytes, member: bytes) -> dict[bytes, Value]:
    """All cells of one member, by slot."""
    return {key[2]: value for key, value in cells.items() if key[0] == space and key[1] == member}


def by_owner(cells: Mapping[Key, Value]) -> dict[tuple[bytes, bytes], dict[bytes, Value]]:
    """All cells by (space, member), then slot."""
    owners: dict[tuple[bytes, bytes], dict[bytes, Value]] = {}
    for key, value in cells.items():
        owners.setdefault(key[:2], {})[key[2]] = value
    return owners


def records_of(
    cells: Mapping[Key, Value], board: str, member: bytes, key: bytes, at_ms: int, generation: int
) -> list[tuple[Fact, Key]]:
    """The records of a key in the bucket of a time and its neighbours."""
    times = (at_ms - BUCKET_MS, at_ms, at_ms + BUCKET_MS)
    spaces = {bucket_space(board, near_ms, generation) for near_ms in times}
    start = b"F" + len(key).to_bytes(2) + key
    return [
        (record(cell, value), cell)
        for cell, value in cells.items()
        if cell[0] in spaces and cell[1] == member and cell[2].startswith(start)
    ]


def kept_at_ms(value: Value) -> int:
    """The time of a kept result."""
    at_ms: int = msgpack.unpackb(value[2])[1]
    return at_ms
