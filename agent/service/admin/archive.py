"""The actions behind `tallyring archive`, which reads the store itself."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Annotated

import msgspec

from agent.entry import Name, name_bytes
from agent.limits import BATCH_ENTRIES_MAX
from agent.service.dispatch import Context, Merged, Request, action
from agent.shards import ring_name


class ArchiveAnswer(msgspec.Struct):
    """The responding agent's archive settings and clock.

    `backup_to` is the archive's location, or empty. `agents` lists the ring's agents by shard,
    and `removed` those that have left or were removed.
    """

    enabled: bool
    ring: str
    backup_to: str
    keep_ms: int
    now_ms: int
    agents: list[list[str]]
    removed: list[list[str]] = []


def _merge(_context: Context, _request: Request, parts: Sequence[ArchiveAnswer]) -> ArchiveAnswer:
    agents = [part.agents[0] for part in parts]
    removed = [part.removed[0] if part.removed else [] for part in parts]
    return msgspec.structs.replace(parts[0], agents=agents, removed=removed)


@action("admin", placement=Merged(_merge))
async def show_archive(context: Context, _request: Request) -> ArchiveAnswer:
    """Get the location of the archive of results, and the agents that should write to it."""
    services, config = context.services, context.services.config
    ring = services.state.ring
    return ArchiveAnswer(
        enabled=config.archive.enabled,
        ring=ring_name(config.ring.name),
        backup_to=config.backup.to,
        keep_ms=config.archive.keep_ms,
        now_ms=services.board_now_ms(),
        agents=[ring.names()],
        removed=[sorted(ring.agents.keys() - ring.names())],
    )


class ArchivedNames(msgspec.Struct, forbid_unknown_fields=True):
    """Names of members or actors."""

    names: Annotated[list[Name], msgspec.Meta(max_length=BATCH_ENTRIES_MAX)]


class ErasedNames(msgspec.Struct):
    """Those of the requested names that were erased."""

    erased: list[str]


class FindErased(Request):
    """The names to check."""

    batch: ArchivedNames


@action("admin", placement="policy")
async def find_erased(context: Context, request: FindErased) -> ErasedNames:
    """Check which names were erased, so that a report from the archive can omit them."""
    erased, names = context.services.state.erased, request.batch.names
    return ErasedNames([name for name in names if erased.closed(name_bytes(name, "names"))])
