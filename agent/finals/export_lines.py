"""Lines of an exported final: header, rows and signature, which can be checked offline. Pure.

    header     which final it is, with its certificate: the same bytes from every agent
    rows       one a line, in order, each with what its digest is made of
    end        the signature over the header's bytes

The signature covers the header, whose hash covers every row (agent/boards/finals/rows.py), so any
changed, omitted, added or moved line is detected. The lines do not depend on when or where they
were written, except for the names of members that were erased since. Without the `admin` scope, the
header has an empty `reason` and `by`, and is signed in that form.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal, TypeVar

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.finals.rewards import OVERALL, GroupPlace, Rewards, group_of
from agent.boards.finals.rows import FinalRow
from agent.boards.score_format import ScoreFormat
from agent.entry import Score

FORMAT: Literal["tallyring final 1"] = "tallyring final 1"
"""Released verifiers reject unknown fields, so a new field or hash input needs the next number."""
SIGNED_PREFIX = b"tallyring final export 1\n"
"""What stands before the header's bytes in what is signed: the key signs nothing else like it."""


class CertificateLine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """How it was certified: `unanimous`, by `deadline` or by `override`, without whom and why.

    agents: which ones agreed; how many where their names are too long to be kept.
    """

    mode: Literal["unanimous", "override", "deadline"]
    agents: list[str] | int
    without: list[str]
    reason: str
    by: str


class HeaderLine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The first line. `space` and `hash` are in hexadecimal; `members` counts the rows.

    `shards` is there on a ring with shards: the hash of each one's own final, null for one without.
    `hash` is then over these (`hash_of_shards`). `score_format` describes decimals or columns.

    `rewards` holds the bands and groupings, if there were any. `shard_rewards` lists those of each
    shard if they differ. `shard` marks the export of one of several shards with rewards, whose rows
    have no bands and no ranks within groups.
    """

    format: Literal["tallyring final 1"]
    ring: str
    board: str
    generation: int
    window: str
    space: str
    version: int
    hash: str
    members: int
    certificate: CertificateLine
    shards: list[str | None] | UnsetType = UNSET
    score_format: ScoreFormat | UnsetType = UNSET
    rewards: Rewards | UnsetType = UNSET
    shard_rewards: list[Rewards | None] | UnsetType = UNSET
    shard: int | UnsetType = UNSET


class RowLine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """One row. `row` counts from 0; `salt`, `member_digest` and `digest` are in hexadecimal.

    `member` is null once it was erased: then `member_digest` stands in the place of the salt.
    `shard` and `shard_rank` are there on a ring with shards: the digest is that of this rank.
    `score` is the stored integer. With decimals or columns, `value` is the score that it encodes.
    `band_total` is as in `groups`, for the overall band. The digest covers both, and `group` and
    `vacant_seats` in `groups`; a verifier recomputes the rest.
    `rank_uncertain` is as in a page of the standings, and is not signed.
    """

    row: int
    rank: int
    member: str | None
    score: int
    reached_ms: int | None
    digest: str
    salt: str | UnsetType = UNSET
    member_digest: str | UnsetType = UNSET
    shard: int | UnsetType = UNSET
    shard_rank: int | UnsetType = UNSET
    value: Score | UnsetType = UNSET
    band: str | UnsetType | None = UNSET
    groups: dict[str, GroupPlace] | UnsetType = UNSET
    rank_uncertain: bool | UnsetType = UNSET
    band_total: int | UnsetType = UNSET


class EndLine(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """The last line: how many rows there are, and the signature, in hexadecimal.

    key: names the public key.
    """

    rows: int
    key: str
    public_key: str
    signature: str


Line = TypeVar("Line", HeaderLine, RowLine, EndLine)
line_of: Callable[[HeaderLine | RowLine | EndLine], bytes] = msgspec.json.Encoder().encode
"""The bytes of a line, without its end."""


def name_of_row(row: FinalRow) -> str | None:
    """The name in a row; None once it was erased, and where it is not UTF-8."""
    try:
        return None if row.member is None else row.member.decode()
    except UnicodeDecodeError:
        return None


def line_of_row(
    row: FinalRow,
    number: int,
    score_format: ScoreFormat,
    band: str | UnsetType | None = UNSET,
    groups: dict[str, GroupPlace] | UnsetType = UNSET,
) -> RowLine:
    """The line of the row with this number."""
    name = name_of_row(row)
    return RowLine(
        row=number,
        rank=row.rank,
        member=name,
        score=row.score,
        reached_ms=row.reached_ms,
        digest=row.digest.hex(),
        salt=UNSET if name is None else row.proof.hex(),
        member_digest=row.member_digest.hex() if name is None else UNSET,
        value=value_of(row.score, score_format),
        band=band,
        groups=groups,
        band_total=(row.band_totals or {}).get(OVERALL, UNSET),
    )


def value_of(score: int, score_format: ScoreFormat) -> Score | UnsetType:
    """The `value` of a row. The digest does not cover it, so a verifier has to recompute it."""
    return UNSET if score_format.plain else score_format.show(score)


def read_line(kind: type[Line], line: bytes) -> Line:
    """The fields of a line, which is written as an export writes it.

    Other readers of JSON may differ in what they make of a key that stands twice.

    Raises:
        ValueError: it is none of this kind, or is written in another way.
    """
    fields = msgspec.json.decode(line, type=kind)
    if line_of(fields) != line.rstrip(b"\n"):
        raise ValueError("the line is not in canonical export format")
    return fields


def read_row(line: bytes, number: int) -> tuple[RowLine, FinalRow]:
    """A line with the row behind it, which is to have this number.

    Raises:
        ValueError: it is none, it is another one, or its digest is not that of what it says.
    """
    fields = read_line(RowLine, line)
    if fields.row != number:
        raise ValueError(f"expected row {number}, found row {fields.row}")
    proof = fields.salt if fields.member is not None else fields.member_digest
    if proof is UNSET:
        raise ValueError("the row needs either a member and salt, or a member_digest")
    name = None if fields.member is None else fields.member.encode()
    rank = fields.rank if fields.shard_rank is UNSET else fields.shard_rank
    groups = dict(group_of(place.group) for place in (fields.groups or {}).values())
    if list(groups) != list(fields.groups or {}):
        raise ValueError("a group does not belong to its grouping")
    row = FinalRow(rank, fields.score, fields.reached_ms, name, bytes.fromhex(proof))
    places = (fields.groups or {}).items()
    vacant = {name: place.vacant_seats for name, place in places if place.vacant_seats}
    totals = {OVERALL: fields.band_total} if fields.band_total is not UNSET else {}
    totals |= {name: place.band_total for name, place in places if place.band_total}
    row = row._replace(
        groups=groups or None, vacant_seats=vacant or None, band_totals=totals or None
    )
    if row.digest.hex() != fields.digest:
        raise ValueError("the digest does not match the row")
    return fields, row
