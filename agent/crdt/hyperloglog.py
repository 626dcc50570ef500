"""HyperLogLog: estimates how many distinct actors a member has, in 16,384 registers.

Flajolet, Fusy, Gandouet, Meunier: HyperLogLog: the analysis of a near-optimal cardinality
estimation algorithm (AofA 2007). A 64-bit hash maps an actor to one register and gives it a rank,
rho: 1 plus the number of leading zeros in the rest of the hash. A register keeps the greatest rho
that it has seen, so an actor counts once however often and wherever it is seen, and the registers
of regions merge to their element-wise maximum.

The registers cannot share one cell: an element-wise maximum may differ from both inputs, so no
single stamp would identify its write. Each incarnation keeps its own, in 256 segments of 64
registers, and readers merge them. A segment's cell is (version, 0, body), where version is the sum
of its registers. It increases with every change and has one writer, so the greater value is the
newer. A body's length determines its form:

    sparse    index, rho; index, rho; ...    fewer than 64 bytes: the set registers, by index
    dense     rho, rho, ...                  64 bytes: all registers

The sparse form is used while it is shorter, up to 31 nonzero registers. The estimate needs only two
numbers: the sum of 2**-rho over all registers, kept as an exact integer in units of 2**-48, and the
count of zero registers. Both are updated without reading other segments. The encoding is frozen:
tests/unit/test_hyperloglog.py.
"""

from __future__ import annotations

from collections.abc import Iterable
from hashlib import blake2b
from math import log

from agent.crdt.cell import Value
from agent.limits import SCORE_MAX

REGISTERS = 2**14
"""Registers of one sketch: the standard error of an estimate is 1.04 / sqrt(REGISTERS), 0.81 %."""
SEGMENT_REGISTERS = 64
RHO_MAX = 51
"""The greatest rank: that of an actor whose 50 bits after the register's 14 are all 0."""
EMPTY = bytes(SEGMENT_REGISTERS)
"""The registers of a segment that no actor belongs to."""

_UNIT = 2**48
EMPTY_HARMONIC = REGISTERS * _UNIT
"""The harmonic sum of an empty sketch, which has REGISTERS zeros.

This is the maximum, 2**62, and fits a signed 64-bit integer.
"""

_RANK_BITS = RHO_MAX - 1
_RANK_MASK = 2**_RANK_BITS - 1
_INDEX_BITS = (SEGMENT_REGISTERS - 1).bit_length()
_CLAMPED = bytes(min(rho, RHO_MAX) for rho in range(256))
# A rho above 48 weighs less than one unit, but is expected only with 2**62 actors or more.
_WEIGHTS = tuple(_UNIT >> rho for rho in range(256))

_ALPHA = 0.7213 / (1 + 1.079 / REGISTERS)
_BETA_OF_ZEROS = -0.370393911
# The coefficients of the powers 1 to 7 of ln(zeros + 1).
_BETA = (
    0.070471823,
    0.17393686,
    0.16339839,
    -0.09237745,
    0.03738027,
    -0.005384159,
    0.00042419,
)


def place(actor: bytes) -> tuple[int, int, int]:
    """The register of an actor: (segment 0..255, index in the segment 0..63, rho 1..51).

    The mapping is the same for every region, member and board, and must never change. In the 8-byte
    big-endian BLAKE2b hash, the first 8 bits select the segment, the next 6 the index, and the last
    50 determine rho.
    """
    bits = int.from_bytes(blake2b(actor, digest_size=8).digest())
    register = bits >> _RANK_BITS
    rho = RHO_MAX - (bits & _RANK_MASK).bit_length()
    return register >> _INDEX_BITS, register & SEGMENT_REGISTERS - 1, rho


def offer(value: Value | None, index: int, rho: int) -> Value | None:
    """The segment's new value after an actor was seen; None if it is unchanged.

    `value` is the writing incarnation's own cell. `index` and `rho` come from `place`. The new
    value is greater than the old one even if the old one was corrupt.
    """
    assert 0 <= index < SEGMENT_REGISTERS, index
    assert 1 <= rho <= RHO_MAX, rho
    ranks = bytearray(registers(value))
    if rho <= ranks[index]:
        return None
    ranks[index] = rho
    version = sum(ranks)
    if value is not None and version <= value[0]:
        version = value[0] + 1
    return (version, 0, _body_of(ranks))


def registers(value: Value | None) -> bytes:
    """The 64 registers in a segment's cell, each 0..51; all 0 without a cell.

    Never raises, so one corrupt cell cannot make a board unreadable. In a malformed body, bytes
    after the 64th, an incomplete pair and out-of-range indexes are ignored. A repeated index keeps
    its greatest rho, and rho is clamped to 51.
    """
    if value is None:
        return EMPTY
    body = value[2]
    if len(body) >= SEGMENT_REGISTERS:
        return body[:SEGMENT_REGISTERS].translate(_CLAMPED)
    ranks = bytearray(SEGMENT_REGISTERS)
    for index, rho in zip(body[::2], body[1::2], strict=False):
        if index < SEGMENT_REGISTERS and rho > ranks[index]:
            ranks[index] = rho
    return bytes(ranks.translate(_CLAMPED))


def merged(values: Iterable[Value]) -> bytes:
    """The 64 registers of one segment over all incarnations: the greatest of each."""
    rows = [registers(value) for value in values]
    if len(rows) > 1:
        return bytes(map(max, *rows))
    return rows[0] if rows else EMPTY


def change(before: bytes, after: bytes) -> tuple[int, int]:
    """The change in (harmonic sum, zeros) when registers go from `before` to `after`.

    The harmonic sum adds 2**(48 - rho) over all registers, and zeros counts the registers that are
    0. They start at EMPTY_HARMONIC and REGISTERS, and never increase as registers grow. The sum is
    exact, so it does not depend on the order of changes; a rho above 48 adds nothing.
    """
    sum_change = zeros_change = 0
    for old, new in zip(before, after, strict=True):
        if old != new:
            sum_change += _WEIGHTS[new] - _WEIGHTS[old]
            zeros_change += (new == 0) - (old == 0)
    return sum_change, zeros_change


def estimate(harmonic_sum: int, zeros: int) -> int:
    """Estimate the number of distinct actors from a sketch's harmonic sum and zero count.

    Qin, Kim, Tung: LogLog-Beta and more: a new algorithm for cardinality estimation based on LogLog
    counting (2016). Their correction for 2**14 registers, a function of the number of empty ones,
    replaces the switch from linear counting and so avoids a biased transition range.

    Measured with 3,000 sketches per size from 100 to 10**11 actors, the bias is below 0.03% and the
    standard error at most 0.82%: 0.53% at 100, 0.59% at 10,000, 0.68% at 50,000 and 0.75% at
    100,000. Small counts are exact unless two actors collide in one register. 100 actors have 0.3
    collisions on average, which rounding does not correct.

    Impossible arguments, from corrupt or foreign cells, also give a result from 0 to SCORE_MAX.
    """
    if zeros >= REGISTERS:
        return 0
    empty = zeros if zeros > 0 else 0
    power = log(empty + 1)
    beta = 0.0
    for coefficient in reversed(_BETA):
        beta = (beta + coefficient) * power
    beta += _BETA_OF_ZEROS * empty
    inverse = beta + harmonic_sum / _UNIT
    numerator = _ALPHA * REGISTERS * (REGISTERS - empty)
    if inverse * SCORE_MAX <= numerator:
        return SCORE_MAX
    return round(numerator / inverse)


def _body_of(ranks: bytearray) -> bytes:
    """The canonical body of 64 registers: the shorter form, or the dense one on a tie."""
    if 2 * (SEGMENT_REGISTERS - ranks.count(0)) >= SEGMENT_REGISTERS:
        return bytes(ranks)
    return bytes(part for pair in enumerate(ranks) if pair[1] for part in pair)
