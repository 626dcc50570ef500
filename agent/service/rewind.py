"""The actions behind `tallyring board rewind`: read a window's cells, and rewind members."""

from __future__ import annotations

from heapq import nlargest
from typing import Annotated, TypeAlias

import msgspec

from agent.boards.catalog import Board
from agent.boards.finals.protocol import certifiable
from agent.boards.possible import is_possible
from agent.boards.rules.base import Standing
from agent.boards.rules.rewind import Cells, Interval, finished_rewinds
from agent.crdt.cell import row_of
from agent.crdt.slot import Kind, is_of_key
from agent.entry import Name, Score, name_bytes
from agent.errors import Malformed, OutOfRange
from agent.limits import AHEAD_MS_MAX, BODY_BYTES_MAX, REWIND_MEMBERS_MAX, SLOT_BYTES_MAX
from agent.pairs import label_in, member_of, pair_bytes, subboard_name
from agent.replica.corrections import adjustable_board, retained_buckets
from agent.replica.operation import Rewound
from agent.replica.rewind import Rewind
from agent.service.dispatch import Context, Request, action
from agent.service.finals.held import held_space
from agent.shards import ring_name

PAGE_CELLS = 2_000
CHANGES_SHOWN = 10

MemberCell: TypeAlias = tuple[bytes, int, int, bytes]


class StoredMember(msgspec.Struct, gc=False):
    """The cells of a member's score, each as [slot, major, minor, body].

    On a family, `member` continues with a NUL and the label of one of its boards.
    """

    member: str
    cells: list[MemberCell]


class FinishedRewind(msgspec.Struct):
    """The interval of a rewind that has finished, as in `RewindBatch`."""

    from_ms: int
    to_ms: int
    open_ended: bool


class CellsAnswer(msgspec.Struct):
    """A page of one shard's members in a window, ordered bytewise by name.

    `space` identifies the window's storage, and `read_ms` is the agent's clock before the read.
    `backup_to` is the location of its scheduled backups, or empty.
    `rewinds` lists the board's finished rewinds, of which shard 0 learns first.
    `has_finals` is false for a window that never gets final standings, such as an imported one.
    `buckets` lists the days and hours that only sliding windows have; they can be rewound too.
    `next` is null after the last page. Binary values are base64-encoded in JSON.
    """

    ring: str
    region: str
    backup_to: str
    shards: int
    space: bytes
    read_ms: int
    rewinds: list[FinishedRewind]
    members: list[StoredMember]
    next: str | None
    max_lag_ms: int | None
    has_finals: bool = True
    buckets: list[str] = []


class ListCells(Request):
    """A page of a window in one shard, by default the one that receives the request."""

    board: str
    window: str | None = None
    cursor: str | None = None
    shard: int | None = None


@action("admin")
async def list_cells(context: Context, request: ListCells) -> CellsAnswer:
    """List the stored cells behind a window's scores, for `tallyring board rewind`."""
    services = context.services
    state, now_ms = services.queue.state, services.board_now_ms()
    board = adjustable_board(state, request.board)
    board_window = board.place(board.resolve(request.window, now_ms, or_bucket=True))
    if board_window.is_combined:
        raise Malformed("a sliding window has no cells of its own", field="window")
    after = _stored_name(board, request.cursor, "cursor") if request.cursor else b"\0"
    page = await services.async_store.read(
        lambda snapshot: snapshot.members_after(board_window.space, after, PAGE_CELLS)
    )
    kinds = board.scoring.kinds
    members = [
        StoredMember(name.decode(), [(slot, *value) for slot, value in cells if slot[0] in kinds])
        for name, cells in page
        if not state.erased.in_space(board_window.space).closed(name)
    ]
    return CellsAnswer(
        ring=ring_name(services.config.ring.name),
        region=services.config.agent.region,
        backup_to=services.config.backup.to,
        shards=services.shards.count,
        space=board_window.space,
        read_ms=now_ms,
        rewinds=[
            FinishedRewind(each.from_ms, each.to_ms, each.is_open)
            for each in finished_rewinds(board.cells)
        ],
        members=members,
        next=page[-1][0].decode() if page else None,
        max_lag_ms=services.freshness.of(state).max_lag_ms,
        has_finals=certifiable(board_window),
        buckets=[each.window.id for each in retained_buckets(state, board, now_ms)],
    )


class RewindMember(msgspec.Struct, forbid_unknown_fields=True, gc=False):
    """A member's cells at the `start` and `end` of an interval, as in `StoredMember`."""

    member: Name
    start: list[MemberCell]
    end: list[MemberCell]


class RewindBatch(msgspec.Struct, forbid_unknown_fields=True):
    """Members of one shard that changed between two states of a window.

    `from_ms` and `to_ms` are the times of those states, and identify the rewind. With `open_ended`,
    the second state is the live one, and `from_ms` alone identifies it.
    `unapplied_ms` is the end of the last earlier rewind that had not finished in the first state.
    `last` records the rewind as finished; send it to shard 0 after all other batches.
    """

    space: bytes
    from_ms: Annotated[int, msgspec.Meta(ge=0)]
    to_ms: int
    members: Annotated[list[RewindMember], msgspec.Meta(max_length=REWIND_MEMBERS_MAX)]
    open_ended: bool = False
    unapplied_ms: int = 0
    last: bool = False


class RewindChange(msgspec.Struct):
    """A score before and after a rewind; null for none. A larger change has a larger `size`.

    `board` is present on a family.
    """

    member: str
    previous: Score | None
    score: Score | None
    size: float
    board: str | msgspec.UnsetType = msgspec.UNSET


class RewindCounts(msgspec.Struct):
    """The number of members per outcome.

    rewound, removed: the score was changed, or removed.
    unchanged: the interval had no effect on the score.
    already_rewound: by an earlier attempt.
    superseded: a later score or correction stays.
    erased: the member no longer exists.
    behind: not rewound, because the agent lacks part of `end`, or `end` lacks part of `start`.
    overlapping: not rewound, because the result could include what another rewind removed.
    """

    rewound: int = 0
    removed: int = 0
    unchanged: int = 0
    already_rewound: int = 0
    superseded: int = 0
    erased: int = 0
    behind: int = 0
    overlapping: int = 0


class RewindAnswer(msgspec.Struct):
    """The outcome of a batch or its dry run, with the ten largest changes."""

    counts: RewindCounts
    largest: list[RewindChange]
    position: str


class RewindScores(Request):
    """A batch to rewind in one shard, by default the one that receives the request."""

    board: str
    batch: RewindBatch
    window: str | None = None
    dry_run: bool = False
    shard: int | None = None


@action("admin", writes=True)
async def rewind_scores(context: Context, request: RewindScores) -> RewindAnswer:
    """Remove an interval from members' scores through corrections, for `tallyring board rewind`.

    The window must be open, or held for review. The request is safe to repeat in any region.
    """
    services, batch = context.services, request.batch
    board, now_ms = adjustable_board(services.queue.state, request.board), services.board_now_ms()
    if not batch.from_ms <= batch.to_ms <= now_ms + AHEAD_MS_MAX:
        text = f"must be between `from_ms` and {AHEAD_MS_MAX} ms after the agent's clock ({now_ms})"
        raise OutOfRange("out_of_range", text, field="to_ms")
    window, members = board.resolve(request.window, now_ms, or_bucket=True).id, {}
    for index, each in enumerate(batch.members):
        field = f"members[{index}]"
        name = _stored_name(board, each.member, f"{field}.member")
        shard = services.shards.of(each.member)
        if shard != services.shards.own:
            raise Malformed(f"belongs to shard {shard}", field=f"{field}.member")
        if name in members:
            raise Malformed("is listed twice", field=f"{field}.member")
        members[name] = _cells(board, each.start, field), _cells(board, each.end, field)
    interval = Interval(
        batch.from_ms, batch.from_ms, batch.to_ms, batch.open_ended, batch.unapplied_ms
    )
    rewind = Rewind(
        board.name,
        window,
        batch.space,
        interval,
        members,
        by=context.caller.name,
        dry_run=request.dry_run,
        is_last=batch.last,
        held_space=await held_space(context, board, window, now_ms),
    )
    receipt = await services.queue.submit(rewind)
    if batch.last:  # a backup counts the rewind as finished only if every shard has its record
        await services.policy.copied()
    outcome = receipt.answer
    assert isinstance(outcome, Rewound)
    show = board.scoring.format.show
    largest = [
        RewindChange(
            member_of(member).decode(),
            None if before is None else show(before.score),
            None if after is None else show(after.score),
            _size((member, before, after)),
            subboard_name(board.name, label_in(member)) if board.is_family else msgspec.UNSET,
        )
        for member, before, after in nlargest(CHANGES_SHOWN, outcome.changes, key=_size)
    ]
    return RewindAnswer(RewindCounts(**outcome.counts), largest, services.position(receipt.state))


def _stored_name(board: Board, name: str, field: str) -> bytes:
    return pair_bytes(name) if board.is_family else name_bytes(name, field)


def _cells(board: Board, cells: list[MemberCell], field: str) -> Cells:
    for slot, major, minor, body in cells:
        if not (
            0 < len(slot) <= SLOT_BYTES_MAX
            and len(body) <= BODY_BYTES_MAX
            and slot[0] in board.scoring.kinds
            and (slot[0] != Kind.COMPENSATION or is_of_key(slot))
            and is_possible(row_of((b"", b"", slot, major, minor, body, 0, 0)))
        ):
            text = f"has a cell that is not valid on a board with rule {board.scoring.name!r}"
            raise Malformed(text, field=field)
    return {cell[0]: cell[1:] for cell in cells}


def _size(change: tuple[bytes, Standing | None, Standing | None]) -> float:
    _, before, after = change
    return float(abs((before.score if before else 0) - (after.score if after else 0)))
