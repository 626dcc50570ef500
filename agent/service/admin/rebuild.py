"""Actions that rebuild the region's Redis, and show the progress.

Redis serves the old data until the new data is complete; then a rename replaces it.
"""

from __future__ import annotations

from collections.abc import Sequence
from itertools import chain
from typing import Annotated

import msgspec

from agent.errors import Unavailable
from agent.projection.rebuild_requests import RebuildState
from agent.projection.status import Phase
from agent.service.dispatch import Context, Merged, Request, action

BOARDS_NAMED_MAX = 1_000


class RebuildRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The boards to rebuild. An empty list selects all boards."""

    boards: Annotated[list[str], msgspec.Meta(max_length=BOARDS_NAMED_MAX)] = []


class RebuildAnswer(msgspec.Struct):
    """The progress of Redis rebuilds.

    `phase` is the projector's state and `boards` lists the boards being rebuilt. `done` and `total`
    count members in the affected windows; `total` is null until known. `rebuild` describes the
    requested rebuild and is null if no ID was given or the agent does not know it.
    """

    phase: str
    boards: list[str]
    done: int
    total: int | None
    rebuild: RebuildState | None


def _merge(_context: Context, _request: Request, parts: Sequence[RebuildAnswer]) -> RebuildAnswer:
    """The rebuilds of all shards; their ids together are the id of the whole."""
    rebuilds = [part.rebuild for part in parts if part.rebuild is not None]
    whole = None
    if len(rebuilds) == len(parts):
        totals = [each.total for each in rebuilds]
        whole = RebuildState(
            ",".join(each.id for each in rebuilds),
            all(each.ended for each in rebuilds),
            sum(each.windows for each in rebuilds),
            sum(each.members for each in rebuilds),
            sum(each.done for each in rebuilds),
            None if None in totals else sum(filter(None, totals)),
        )
    left = [part.total for part in parts]
    return RebuildAnswer(
        next((part.phase for part in parts if part.phase != Phase.FOLLOWING), parts[0].phase),
        sorted({*chain(*(part.boards for part in parts))}),
        sum(part.done for part in parts),
        None if None in left else sum(filter(None, left)),
        whole,
    )


class StartRebuild(Request):
    """The boards to rebuild."""

    selection: RebuildRequest = msgspec.field(default_factory=RebuildRequest)


@action("admin", boards="any", writes=True, placement=Merged(_merge))
async def start_rebuild(context: Context, request: StartRebuild) -> RebuildAnswer:
    """Rebuild boards in the region's Redis.

    Existing data is served until the rebuild completes.
    """
    projector, boards = context.services.projector, request.selection.boards
    if not boards:
        context.caller.check_all_boards()
    for name in boards:
        context.caller.check_board(name)
        context.services.queue.state.catalog.board(name)
    id_ = projector.rebuild(boards)
    if id_ is None:
        status = projector.status()
        raise Unavailable(
            "rebuilding" if status.phase == Phase.REBUILDING else "busy",
            f"this agent is not currently writing to Redis: {status.error or status.phase}",
            hint="use the agent that holds the Redis lease; see GET /v1/ring"
            if status.phase == Phase.WAITING
            else "retry when writes to Redis resume; see GET /v1/ring",
        )
    return _progress(context, id_)


class ShowRebuild(Request):
    """The ID of a rebuild whose progress to include."""

    id: str | None = None


@action("admin", boards="any", placement=Merged(_merge))
async def show_rebuild(context: Context, request: ShowRebuild) -> RebuildAnswer:
    """Get the progress of Redis rebuilds."""
    return _progress(context, request.id)


def _progress(context: Context, id_: str | None) -> RebuildAnswer:
    projector = context.services.projector
    status = projector.status()
    filling = {*status.boards_rebuilding, *projector.rebuild_requests.boards}
    boards = sorted(filter(context.caller.allows, filling))
    done, total = status.refill_done, status.refill_total
    if projector.rebuild_requests.boards:
        total = None
    if id_ is not None and "," in id_:  # that of the whole: this shard's is its part
        id_ = id_.split(",")[min(context.services.shards.own, id_.count(","))]
    rebuild = projector.rebuild_requests.rebuilds.progress(id_, projector.windows)
    return RebuildAnswer(str(status.phase), boards, done, total, rebuild)
