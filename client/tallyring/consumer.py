"""Turns the feed of final standings into each member's results, once.

The caller's store has JSON under keys that start with the consumer's name. WINDOW stands for board,
generation and window ID. The TypeScript client uses the same format.

    cursor/BOARD            the feed's cursor
    pending/BOARD           the result that the caller may not have finished, or false
    missed/BOARD            each unfinished WINDOW whose rows were deleted, until it is reported
    window/WINDOW           the first, newest and finished version, and the roster's pages; it
                            outlives the two below, so that a repeated item is never replayed
    roster/WINDOW/NUMBER    members that have had a row, to find those that a revision removes
    member/WINDOW/MEMBER    the last finished version and row

A member's key always describes what the caller has done, apart from the one pending result. To keep
that true, a result is stored as pending, then yielded, then stored in the member's key; and a run
finishes the pending result before it compares any version.

After a restore, another list can reuse a version number. The window's key therefore also has the
newest list's hash and time, and a `shift` that is added to the versions in members' keys, so that
those always rise.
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
    """A read, or a write of `value`. The caller's own thread runs it and sets `result`."""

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
        """The value that was read."""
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
        item, member, row, previous, shift = (*interrupted, 0)[:5]
        final = answer(Final, item)
        yield (last := StoreCall(f"{name}/member/{_where(final)}/{member}"))
        if last.loaded(_UNSEEN)[0] < final.version + shift:
            yield _result(final, member, row, previous, shift)
            yield StoreCall(last.key, (final.version + shift, row))
        yield StoreCall(pending.key, False)

    yield (stored := StoreCall(f"{name}/cursor/{board or ''}"))
    yield (unreported := StoreCall(f"{name}/missed/{board or ''}"))
    missed: list[str] = unreported.loaded([])
    feed: Finals = await feed_after(stored.loaded(), board=board)
    while feed.finals:
        skipped: dict[str, int] = {}
        for final in feed:
            if final.current and not final.conflict:
                try:
                    async for step in _version(name, pending.key, final, rows_of(final)):
                        yield step
                except FinalDeleted:
                    skipped[_where(final)] = final.version
        if skipped:
            yield StoreCall(unreported.key, missed := [*dict.fromkeys([*missed, *skipped])])
        for where, version in skipped.items():  # a restore must not replay what was settled
            yield (window := StoreCall(f"{name}/window/{where}"))
            yield StoreCall(window.key, {**window.loaded(), "done": version})
        yield StoreCall(stored.key, feed.next)
        feed = await feed_after(feed.next, board=board)
    if missed:
        yield StoreCall(unreported.key, [])
        more = f" and {len(missed) - 1} more" if missed[1:] else ""
        problem = {
            "code": "final_deleted",
            "detail": f"skipped deleted final standings: {missed[0]}{more}",
            "hint": "settle them manually; all other results were yielded",
            "missed": missed,
        }
        raise refusal(problem, 410)


def _where(final: Final) -> str:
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
        key=f"{_where(final)}/{version}/{member}",
    )


async def _version(
    name: str, pending_key: str, final: Final, pages: AsyncGenerator[list[Row]]
) -> Steps:
    where, version = _where(final), final.version
    yield (stored := StoreCall(f"{name}/window/{where}"))
    window = stored.loaded({"first": version, "newest": version, "done": -1, "pages": 0})
    hash_, at_ms = final.hash[:_HASH_DIGITS], round(final.certified_at.timestamp() * 1000)
    behind, shift = window["newest"] - version, window.get("shift", 0)
    # A lagging region also lists a lower version, but one that was certified earlier.
    is_reused = behind == 0 or (behind > 0 and at_ms > window.get("at", at_ms))
    if is_reused and window.get("hash", hash_) != hash_:
        shift += behind + 1
        window |= {"first": -1, "done": -1, "shift": shift}
    elif behind > 0 or version == window["done"]:
        return
    window |= {"newest": version, "hash": hash_, "at": at_ms}
    yield (roster := StoreCall(f"{name}/roster/{where}/0"))
    if window["pages"] and roster.result is None:
        yield StoreCall(stored.key, {**window, "done": version})
        raise TallyringError(
            f"skipped version {version} of {where}: its earlier results were deleted from the"
            " store, so settle the differences manually; the next run continues"
        )
    yield StoreCall(stored.key, window)
    item = {**asdict(final), "certified_at": final.certified_at.isoformat()}

    async def results(rows: Mapping[str, Row | None]) -> Steps:
        lasts = {member: StoreCall(f"{name}/member/{where}/{member}") for member in rows}
        for last in lasts.values():
            yield last
        if unknown := [each for each, row in rows.items() if row and lasts[each].result is None]:
            yield StoreCall(f"{name}/roster/{where}/{window['pages']}", unknown)
            window["pages"] += 1
            yield StoreCall(stored.key, window)
        for member, row in rows.items():
            last_version, previous = lasts[member].loaded(_UNSEEN)
            if last_version < version + shift and (row or previous):
                pending = item, member, row, previous
                yield StoreCall(pending_key, (*pending, shift) if shift else pending)
                yield _result(final, member, row, previous, shift)
                yield StoreCall(lasts[member].key, (version + shift, row))
        yield StoreCall(pending_key, False)

    async for page in pages:
        async for step in results({row["member"]: row for row in page if row["member"]}):
            yield step
    for number in range(window["pages"] if window["first"] != version else 0):
        yield (roster := StoreCall(f"{name}/roster/{where}/{number}"))
        async for step in results(dict.fromkeys(roster.loaded([]))):
            yield step
    yield StoreCall(stored.key, {**window, "done": version})
