"""Turns the feed of final standings into one result per member and version, without repeats.

The consumer keeps its progress in the caller's store, as JSON under keys that start with its name.
WINDOW stands for board, generation and window ID. The TypeScript client uses the same format.

    cursor/BOARD            the feed's cursor
    pending/BOARD           the result that the caller may not have finished processing, or false
    missed/BOARD            each unfinished WINDOW whose rows were deleted, until it is reported
    window/WINDOW           the `first`, `newest` and finished (`done`) version, and the number of
                            roster `pages`. It outlives the two keys below, so that a window is
                            never replayed if the feed lists it again
    roster/WINDOW/NUMBER    members that have had a row, to find those that a revision removes
    member/WINDOW/MEMBER    the last version and row that the caller has processed

A member's key always describes what the caller has processed, apart from the one pending result. To
keep that true, a result is stored as pending, then yielded, then stored in the member's key; and a
run finishes the pending result before it compares any version.

After a restore from a backup, different standings can reuse a version number. To detect that, the
window's key has the `hash` and certification time (`at`) of the newest version. Its `shift` is then
increased, and added to the versions in members' keys, so that those always rise.
"""

from __future__ import annotations

import json
from collections.abc import AsyncGenerator, Callable, Mapping, MutableMapping
from dataclasses import asdict, dataclass
from typing import Any, Protocol, TypeAlias

from tallyring.answers import answer
from tallyring.errors import FinalDeleted, TallyringError, refusal
from tallyring.finals import Final, FinalEntry, FinalResult, Finals

Row: TypeAlias = Mapping[str, Any]
_UNSEEN = (-1, None)  # the version and row of a member without a key
_HASH_DIGITS = 16


class KeyValueStore(Protocol):
    """A store such as a Redis client. With AsyncClient, its methods may be coroutines."""

    def get(self, key: str, /) -> Any:
        """The text or bytes of a key, or None."""

    def set(self, key: str, value: str, /) -> Any:
        """Store a value."""


Store: TypeAlias = KeyValueStore | MutableMapping[Any, Any]


@dataclass(slots=True)
class StoreCall:
    """A read, or a write of `value`. The caller runs it on its own thread, and sets `result`."""

    key: str
    value: object = None
    result: Any = None

    def run(self, store: Any) -> Any:
        """Call the store."""
        if self.value is None:
            return store.get(self.key)
        write = store.set if hasattr(store, "set") else store.__setitem__
        return write(self.key, json.dumps(self.value, separators=(",", ":")))

    def loaded(self, default: Any = None) -> Any:
        """The decoded value that was read, or `default` if the key is missing."""
        return default if self.result is None else json.loads(self.result)


Steps: TypeAlias = AsyncGenerator[StoreCall | FinalResult]


async def consume(
    name: str,
    board: str | None,
    feed_after: Callable[..., Any],
    rows_of: Callable[[Final], AsyncGenerator[list[Row]]],
) -> Steps:
    """Yield the results up to the end of the feed, and the store calls between them."""
    yield (pending := StoreCall(f"{name}/pending/{board or ''}"))
    if interrupted := pending.loaded():
        item, member, row, previous, shift = (*interrupted, 0)[:5]  # a shift of 0 is omitted
        final = answer(Final, item)
        yield (member_read := StoreCall(f"{name}/member/{_window_path(final)}/{member}"))
        last_version, _ = member_read.loaded(_UNSEEN)
        if last_version < final.version + shift:
            yield _result(final, member, row, previous, shift)
            yield StoreCall(member_read.key, (final.version + shift, row))
        yield StoreCall(pending.key, False)

    yield (cursor := StoreCall(f"{name}/cursor/{board or ''}"))
    yield (missed_read := StoreCall(f"{name}/missed/{board or ''}"))
    missed: list[str] = missed_read.loaded([])
    feed: Finals = await feed_after(cursor.loaded(), board=board)
    while feed.finals:
        skipped: dict[str, int] = {}  # the versions of deleted standings, by window
        for final in feed:
            if final.current and not final.conflict:
                try:
                    async for step in _version_steps(name, pending.key, final, rows_of(final)):
                        yield step
                except FinalDeleted:
                    skipped[_window_path(final)] = final.version
        if skipped:
            missed = [*dict.fromkeys([*missed, *skipped])]
            yield StoreCall(missed_read.key, missed)
        # The caller settles these manually, so they must not be yielded if a restore revives them.
        for path, version in skipped.items():
            yield (window := StoreCall(f"{name}/window/{path}"))
            yield StoreCall(window.key, {**window.loaded(), "done": version})
        yield StoreCall(cursor.key, feed.next)
        feed = await feed_after(feed.next, board=board)
    if missed:
        yield StoreCall(missed_read.key, [])
        more = f" and {len(missed) - 1} more" if missed[1:] else ""
        problem = {
            "code": "final_deleted",
            "detail": f"skipped deleted final standings: {missed[0]}{more}",
            "hint": "settle them manually; all other results were yielded",
            "missed": missed,
        }
        raise refusal(problem, 410)


def _window_path(final: Final) -> str:
    return f"{final.board}/{final.generation}/{final.window}"


def _result(
    final: Final, member: str, row: Row | None, previous: Row | None, shift: int
) -> FinalResult:
    version = f"{final.version}+{shift}" if shift else final.version
    return FinalResult(
        final=final,
        member=member,
        row=answer(FinalEntry, row) if row else None,
        previous=answer(FinalEntry, previous) if previous else None,
        key=f"{_window_path(final)}/{version}/{member}",
    )


async def _version_steps(
    name: str, pending_key: str, final: Final, pages: AsyncGenerator[list[Row]]
) -> Steps:
    """Yield the results of one version that the caller has not processed yet."""
    path, version = _window_path(final), final.version
    yield (window_read := StoreCall(f"{name}/window/{path}"))
    window = window_read.loaded({"first": version, "newest": version, "done": -1, "pages": 0})
    short_hash, at_ms = final.hash[:_HASH_DIGITS], round(final.certified_at.timestamp() * 1000)
    behind, shift = window["newest"] - version, window.get("shift", 0)
    # A lower version number is reused only if it was certified later than the newest one.
    # Otherwise it merely comes from a lagging region.
    is_reused = behind == 0 or (behind > 0 and at_ms > window.get("at", at_ms))
    if is_reused and window.get("hash", short_hash) != short_hash:
        shift += behind + 1
        window |= {"first": -1, "done": -1, "shift": shift}
    elif behind > 0 or version == window["done"]:
        return
    window |= {"newest": version, "hash": short_hash, "at": at_ms}
    yield (roster := StoreCall(f"{name}/roster/{path}/0"))
    if window["pages"] and roster.result is None:
        yield StoreCall(window_read.key, {**window, "done": version})
        raise TallyringError(
            f"skipped version {version} of {path}: its earlier results were deleted from the"
            " store, so settle the differences manually; the next run continues"
        )
    yield StoreCall(window_read.key, window)
    item = {**asdict(final), "certified_at": final.certified_at.isoformat()}

    async def results(rows: Mapping[str, Row | None]) -> Steps:
        reads = {member: StoreCall(f"{name}/member/{path}/{member}") for member in rows}
        for read in reads.values():
            yield read
        new_members = [each for each, row in rows.items() if row and reads[each].result is None]
        if new_members:
            yield StoreCall(f"{name}/roster/{path}/{window['pages']}", new_members)
            window["pages"] += 1
            yield StoreCall(window_read.key, window)
        for member, row in rows.items():
            last_version, previous = reads[member].loaded(_UNSEEN)
            if last_version < version + shift and (row or previous):
                pending = item, member, row, previous
                yield StoreCall(pending_key, (*pending, shift) if shift else pending)
                yield _result(final, member, row, previous, shift)
                yield StoreCall(reads[member].key, (version + shift, row))
        yield StoreCall(pending_key, False)

    async for page in pages:
        async for step in results({row["member"]: row for row in page if row["member"]}):
            yield step
    # In a revision, roster members that had no row above get a result without one.
    for number in range(window["pages"] if window["first"] != version else 0):
        yield (roster := StoreCall(f"{name}/roster/{path}/{number}"))
        async for step in results(dict.fromkeys(roster.loaded([]))):
            yield step
    yield StoreCall(window_read.key, {**window, "done": version})
