"""The action that lists a window's scores in name order, from the shards' databases."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial
from itertools import islice
from typing import Any

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.crdt import body
from agent.entry import Score, name_bytes
from agent.errors import Unavailable
from agent.limits import PAGE_DEFAULT
from agent.pairs import is_family, label_in, subboard_name
from agent.projection.name_scan import STEP_CELLS, Scanned, scan_by_name
from agent.projection.policy import policy_of
from agent.region.consistency import Freshness, least_fresh
from agent.region.overload import Reads
from agent.service.answers import Origin, WindowAnswer, time_text, window_fields
from agent.service.boards.generations import check_same_shape, previous_stored, stored_window
from agent.service.dispatch import Context, FreshRead, Merged, action
from agent.service.paging import PAGE_CELLS_MAX, merge_by_member
from agent.store.snapshot import SqliteSnapshot


class ListedScore(msgspec.Struct):
    """A member's score.

    Sorting by the text `sort_key` and then by `member` gives the rank order: ascending if the
    board's order is `low`, and otherwise descending. Only a family's rows have `board`.
    """

    member: str
    score: Score
    reached_at: str | None
    data: Any
    sort_key: str
    board: str | UnsetType = UNSET


class ScoreList(WindowAnswer):
    """A page sorted bytewise by member. Pass `next` as `cursor` until it is null.

    A page may be short or empty before the last one.

    previous_window: on the first page of an earlier generation, the ID of the newest stored window
        of the same name before this one, or null if there is none.
    """

    scores: list[ListedScore]
    next: str | None
    origin: Origin | UnsetType = UNSET
    previous_window: str | UnsetType | None = UNSET


class NamePage(FreshRead, kw_only=True):
    """A page of the names that begin with `prefix`."""

    prefix: str | None = None
    cursor: str | None = None
    limit: int = PAGE_DEFAULT

    def check_before_waiting(self) -> None:
        """Reject an invalid prefix or cursor."""
        self.bounds()

    def bounds(self) -> tuple[bytes, bytes]:
        """The prefix, and the name above which the page begins."""
        prefix = name_bytes(self.prefix, "prefix") if self.prefix else b""
        cursor = b""
        if self.cursor is not None:  # a pair, on a family
            cursor = b"\0".join(name_bytes(part, "cursor") for part in self.cursor.split("\0", 1))
        # UTF-8 has no byte 0xff, so no name lies between this and the prefix.
        below = prefix and prefix[:-1] + bytes([prefix[-1] - 1, 0xFF])
        return prefix, max(cursor, below)


class ListScores(NamePage, kw_only=True):
    """A page of a window's scores. With `generation`, the board may be retired or reset since."""

    board: str
    window: str | None = None
    with_banned: bool = False
    generation: int | None = None


def _merge(_context: Context, request: ListScores, parts: Sequence[ScoreList]) -> ScoreList:
    if len({part.window for part in parts}) > 1:
        raise Unavailable("busy", "the window ended during the read", hint="retry")
    scores, following = merge_by_member([(p.scores, p.next) for p in parts], request.limit)
    fresh = least_fresh([Freshness(part.as_of, part.max_lag_ms) for part in parts])
    ids = [part.previous_window for part in parts]
    previous = UNSET if UNSET in ids else max((it for it in ids if it), default=None)
    _split_pairs(request.board, scores)
    return msgspec.structs.replace(
        parts[0], scores=scores, next=following, previous_window=previous, **fresh._asdict()
    )


def _split_pairs(board: str, scores: Sequence[ListedScore]) -> None:
    """Replace pairs by their members. Shards return pairs, because those are what they merge by."""
    for row in scores:
        row.member, _, label = row.member.partition("\0")
        if is_family(board):
            row.board = subboard_name(board, label.encode())


@action("read", load=Reads.RANKS, placement=Merged(_merge))
async def list_scores(context: Context, request: ListScores) -> ScoreList:
    """List a window's scores in name order.

    Unlike pages of ranks, these pages neither skip nor repeat a member while scores change. A
    family is listed by member and then by board. Listing one of its boards reads the whole family.
    """
    services, (prefix, after) = context.services, request.bounds()
    board_window, at_ms, is_earlier = stored_window(
        services, request.board, request.window, request.generation
    )
    fresh = services.freshness.of(services.queue.state)
    # Names are spread by hash, so this share almost always fills the merged page.
    limit = min(request.limit, 3 * request.limit // (2 * services.shards.count) + 20)

    def read(snapshot: SqliteSnapshot) -> tuple[list[ListedScore], str | None]:
        if is_earlier and request.cursor is None:
            check_same_shape(snapshot, board_window)
        policy, scope, rows = policy_of(snapshot.state), board_window.scope, list[ListedScore]()
        hides = policy.erases if request.with_banned else policy.hides
        label = None
        if board_window.subboard is not None:  # which may be in an earlier generation
            hides, label = policy.excludes, board_window.subboard.label
        steps, last = scan_by_name(snapshot, board_window, after, at_ms), after
        for step in islice(steps, PAGE_CELLS_MAX // STEP_CELLS):
            for row in step:
                if not (last := row.member).startswith(prefix):
                    return rows, None
                is_selected = label is None or label == label_in(last)
                if is_selected and row.standing is not None and not hides(last, scope):
                    if len(rows) == limit:
                        return rows, rows[-1].member
                    rows.append(_listed(board_window, row, is_earlier=is_earlier))
        return rows, last.decode(errors="replace") if next(steps, None) else None

    scores, following = await services.async_store.read(read)
    if services.shards.count == 1:
        _split_pairs(request.board, scores)
    origin = services.origin(board_window.board, board_window.subboard)
    fields = window_fields(board_window, fresh)
    if is_earlier and request.cursor is None:
        find = partial(previous_stored, board_window=board_window)
        fields["previous_window"] = await services.async_store.read(find)
    return ScoreList(scores=scores, next=following, origin=origin, **fields)


def _listed(board_window: BoardWindow, row: Scanned, *, is_earlier: bool) -> ListedScore:
    assert row.standing is not None
    score, reached_ms, data = row.standing
    sort_key = f"{row.composite + 2**63:016x}"
    if board_window.encoding.is_coarse:
        sort_key += f"{row.tie:016x}"
    if is_earlier:  # the present score range may be narrower, which clamps the composite
        sort_key = f"{score + 2**63:016x}{sort_key}"
    return ListedScore(
        row.member.decode(errors="replace"),
        board_window.board.scoring.format.show(score),
        time_text(reached_ms),
        body.unpack(data) if data else None,
        sort_key,
    )
