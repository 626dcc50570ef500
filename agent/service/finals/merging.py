"""Selects the version and the row order with which the shards' final standings are merged."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import UNSET

from agent.boards.definition import shape_of
from agent.boards.score_encoding import ScoreEncoding
from agent.crdt.space import decode_space
from agent.errors import NotFound
from agent.service.finals.lookup import VersionRequest, check_match, name_of_final
from agent.service.finals.shards import (
    ShardFinal,
    Whole,
    finals_of_shards,
    gained_region,
    whole_final,
)
from agent.service.services import Services


class RowOrder(NamedTuple):
    """The order of a board's rows, by its encoding of scores."""

    encoding: ScoreEncoding

    def place(self, score: int, reached_ms: int | None, member: str | None) -> tuple[int, int, str]:
        """By what a row is ordered: the least is the best where lower scores are better."""
        tie = self.encoding.composite(0, reached_ms or 0)
        return score, tie, member or ""

    def rank(self, before: tuple[int, int] | None, score: int, number: int) -> int:
        """The rank of row `number`, counted from 0, behind one with this (score, rank)."""
        tied = self.encoding.ties == "shared" and before is not None and before[0] == score
        return before[1] if before is not None and tied else number + 1


class MergedFinal(NamedTuple):
    """One version of the final standings of all shards.

    generation: use it for later reads, so that a concurrent reset cannot change the window.
    has_conflict: whether the shards' certificates contradict each other.
    """

    generation: int
    shards: list[ShardFinal]
    whole: Whole
    order: RowOrder
    has_conflict: bool


async def find_merged(
    services: Services, request: VersionRequest
) -> tuple[str, MergedFinal | None]:
    """Return the combined hash of a version, and its parts unless the caller has it cached."""
    name = name_of_final(services, request)
    (shards,) = await finals_of_shards(services, [name])
    whole = whole_final(name, shards, request.version)
    tag = whole.certificate.hash
    if check_match(request, tag, whole.certificate.version):
        return tag, None
    space = next(each.space for each in shards if each.certificates)
    orders = {part.order for part in whole.parts if part and part.members and part.order}
    has_conflict = len(orders) > 1 or gained_region(shards, whole)
    if has_conflict and request.version is None:
        services.certifier.report_shard_conflict(space)
    order = RowOrder(_encoding_of(services, whole, space))
    return tag, MergedFinal(name.generation, shards, whole, order, has_conflict)


def _encoding_of(services: Services, whole: Whole, space: bytes) -> ScoreEncoding:
    """The order of the rows: from a certificate, or else from a definition of the same shape."""
    for part in whole.parts:
        if part is not None and part.order is not UNSET:
            return ScoreEncoding(*part.order)
    decoded = decode_space(space)
    assert decoded is not None
    board = services.queue.state.catalog.board(decoded.board)
    placed = board.place(board.resolve(decoded.window, services.board_now_ms()))
    if shape_of(placed.definition, placed.counted.series) != decoded.shape:
        raise NotFound(
            "not_certified",
            f"the order of {decoded.window} was not recorded, and the board has changed since",
            hint="query each `shard` separately",
        )
    return placed.encoding
