"""Responds to the calls between shards that agent/finals declares."""

from __future__ import annotations

from agent.boards.finals.rows import Ranked
from agent.finals import shard_calls as calls
from agent.finals.conversion import converter
from agent.finals.conversion.certificates import OldWindow
from agent.finals.conversion.rows import OldRows
from agent.finals.moderated import moderated_after
from agent.finals.parts import WindowShare
from agent.finals.reviews import progress_of
from agent.finals.standings import Late
from agent.scheduling.agenda import Revision
from agent.service.services import Services
from agent.store.lists.list_file import StoredList


@calls.SHARD_SURVEY
async def _survey(services: Services, since: Revision | None) -> calls.Report:
    return await services.certifier.report(since)


@calls.SHARD_PROGRESS
async def _progress(services: Services, spaces: list[bytes]) -> calls.Progress:
    return progress_of(services.queue.state, services.peers.awaited_seeds(), spaces)


@calls.SHARD_MODERATED
async def _moderated(services: Services, page: tuple[bytes, bytes]) -> calls.Moderated:
    return await services.async_store.read(lambda snapshot: moderated_after(snapshot, *page))


@calls.SHARD_PARTS
async def _parts(services: Services, queries: list[calls.PartQuery]) -> list[WindowShare]:
    return await services.own_part.parts(queries)


@calls.SHARD_SORT
async def _sort(services: Services, sorting: calls.Sorting) -> calls.Sorted | None:
    return await services.own_part.sort(sorting)


@calls.SHARD_PAGE
async def _page(services: Services, request: tuple[calls.Sorting, int]) -> list[Ranked]:
    return await services.own_part.page(*request)


@calls.SHARD_RELEASE
async def _release(services: Services, release: calls.Release) -> None:
    await services.own_part.release(release)


@calls.SHARD_SEATED
async def _seated(services: Services, space: bytes) -> bool:
    return await services.leagues.has_seated(space)


@calls.SHARD_CHUNK
async def _chunk(services: Services, request: tuple[StoredList, int]) -> bytes:
    return await services.supply.stored_chunk(*request)


@calls.SHARD_LATE
async def _late(services: Services, held: StoredList) -> tuple[int, list[Late]]:
    late = services.late_changes.of(held)
    return late.members, [*late.shown]


@converter.SHARD_OLD_MARKS
async def _old_marks(services: Services, since: Revision | None) -> converter.OldMarks:
    return await services.converter.old_marks(since)


@converter.SHARD_OLD_WINDOWS
async def _old_windows(services: Services, spaces: list[bytes]) -> list[OldWindow]:
    return await services.converter.old_windows(spaces)


@converter.SHARD_OLD_ROWS
async def _old_rows(services: Services, request: tuple[bytes, bytes, int]) -> OldRows:
    return await services.converter.old_rows(request)


@converter.SHARD_OLD_USES
async def _old_uses(services: Services, spaces: list[bytes]) -> list[converter.Use]:
    return await services.converter.uses(spaces)
