"""Selects the version and the row order with which the shards' final standings are merged."""

from __future__ import annotations

from typing import NamedTuple

from msgspec import UNSET

from agent.boards.catalog import Catalog
from agent.boards.definition import shape_of
from agent.boards.final_order import RowOrder
from agent.boards.final_rewards import Rewards
from agent.boards.finals import order_of
from agent.boards.score_encoding import ScoreEncoding
from agent.crdt.space import decode_space
from agent.errors import NotFound
from agent.service.finals.lookup import FinalName, VersionRequest, check_match, name_of_final
from agent.service.finals.shards import (
    ShardFinal,
    Whole,
    finals_of_shards,
    has_conflict,
    rewards_of_rows,
    whole_final,
)
from agent.service.services import Services
from agent.store.final_keys import Merge
from agent.store.finals import Held

_UNMERGED = ScoreEncoding("member", False, 0, 0, 1)  # a single shard's rows are never compared


class MergedFinal(NamedTuple):
    """One version of the final standings of all shards.

    name: use it for later reads, so that a concurrent reset cannot change the window.
    copies: by shard; None for one that is proven empty.
    rewards: if the shards' differ, those of the first shard that has any.
    has_conflict: whether the shards' certificates contradict each other.
    is_settled: whether it stays current as long as `catalog` and the shards' certificates do.
    """

    name: FinalName
    space: bytes
    shards: list[ShardFinal]
    whole: Whole
    copies: list[Held | None]
    order: RowOrder
    rewards: Rewards | None
    has_conflict: bool
    catalog: Catalog
    is_settled: bool

    @property
    def merge(self) -> Merge:
        """What a shard needs to compare its rows with those of the others."""
        certificate, order = self.whole.certificate, order_of(self.order.encoding)
        return Merge(order, certificate.version, bytes.fromhex(certificate.hash))


async def find_merged(
    services: Services, request: VersionRequest
) -> tuple[str, MergedFinal | None]:
    """Return the combined hash of a version, and its parts unless the caller has it cached."""
    final = await merged_final(services, name_of_final(services, request), request.version)
    certificate = final.whole.certificate
    is_cached = check_match(request, certificate.hash, certificate.version)
    return certificate.hash, None if is_cached else final


async def merged_final(services: Services, name: FinalName, version: int | None) -> MergedFinal:
    """Find a version whose rows all shards hold, by default the current one; or raise why not."""
    catalog = services.queue.state.catalog
    (shards,) = await finals_of_shards(services, [name])
    whole = whole_final(name, shards, version)
    for shard, part in zip(shards, whole.parts, strict=True):
        if part is not None and part.version in shard.unreadable:
            raise shard.unreadable[part.version].error()
    space = next(each.space for each in shards if each.certificates)
    is_conflict = has_conflict(shards, whole)
    if is_conflict and version is None:
        services.certifier.report_shard_conflict(space)
    is_newest = whole.certificate.version == max(shard.version for shard in shards)
    return MergedFinal(
        name=name,
        space=space,
        shards=shards,
        whole=whole,
        copies=[
            None if part is None else Held(space, bytes.fromhex(part.hash), part.members)
            for part in whole.parts
        ],
        order=RowOrder(_encoding_of(services, whole, space) if len(shards) > 1 else _UNMERGED),
        rewards=next(filter(None, rewards_of_rows(shards, whole)), None),
        has_conflict=is_conflict,
        catalog=catalog,
        is_settled=is_newest and not _is_superseded(services, name, space),
    )


def _is_superseded(services: Services, name: FinalName, space: bytes) -> bool:
    """Whether the board now has this window in another shape, which may be certified later."""
    board = services.queue.state.catalog.find(name.board)
    if board is None or board.definition is None or board.generation != name.generation:
        return False
    prefixes = [each.prefix for each in board.counted if each.series.window(name.window)]
    return bool(prefixes) and not space.startswith(tuple(prefixes))


def _encoding_of(services: Services, whole: Whole, space: bytes) -> ScoreEncoding:
    """The order of the rows: from a certificate, or else from a definition of the same shape."""
    for part in sorted(filter(None, whole.parts), key=lambda part: not part.members):
        if part.order is not UNSET:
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
