"""Routes imported rows to their members' shards and adds up the outcomes."""

from __future__ import annotations

import asyncio
import time
from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple, Protocol, Self, TypeVar, cast

from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import DamagedCell, Indefinite, Refused, StoreError
from agent.region.consistency import Freshness, least_fresh
from agent.region.counting import restore_data, sendable
from agent.region.region import Region
from agent.region.shard_client import ShardCall
from agent.region.shard_wire import TIMEOUT_S
from agent.region.writing import refused_with
from agent.replica.imports import ImportPlan, ImportResults, ImportScores, RowImport, plan_import
from agent.replica.operation import Imported
from agent.scheduling import pace

COMMIT_ROWS_MAX = 1_000  # of profiles or tiers: live writes wait behind at most this many
PLAN_ROWS_MAX = 1_000  # planned on one snapshot; a dry run sees how these affect each other
RESTING_S = TIMEOUT_S / 2  # after its arrival, a request finishes without rests


class Rows(Protocol):
    """The rows of one kind of import, as a named tuple."""

    @property
    def entries(self) -> list[Entry]:
        """The rows."""

    @property
    def indexes(self) -> list[int]:
        """Their positions in the request."""

    @property
    def media(self) -> str:
        """The encoding of their `data`."""

    @property
    def dry_run(self) -> bool:
        """Whether nothing is written."""

    def _replace(self, *, entries: list[Entry], indexes: list[int]) -> Self: ...

    def operations(self) -> Iterator[RowImport]:
        """The rows of one shard, in the parts that are planned together."""


SomeRows = TypeVar("SomeRows", bound=Rows)


class ImportRows(NamedTuple):
    """Current scores for the window with the ID `window`, or dated results if that is None.

    indexes: the rows' positions in the request. media: the encoding of their `data`.
    """

    board: str
    window: str | None
    entries: list[Entry]
    indexes: list[int]
    media: str
    dry_run: bool
    replace: bool = False
    by: str = ""

    def operations(self) -> Iterator[RowImport]:
        """Split the rows into parts."""
        for start in range(0, len(self.entries), PLAN_ROWS_MAX):
            end = start + PLAN_ROWS_MAX
            part = BoardEntries(self.board, self.entries[start:end], self.indexes[start:end])
            if self.window is None:
                yield ImportResults(part, self.dry_run)
            else:
                yield ImportScores(part, self.dry_run, self.window, self.replace, self.by)


class ImportReceipt(NamedTuple):
    """The outcome of an import in one shard, or in all."""

    summary: Imported
    position: str
    fresh: Freshness


SHARD_IMPORT = ShardCall("import_rows", ImportRows, ImportReceipt, writes=True)


async def import_rows(
    region: Region, call: ShardCall[SomeRows, ImportReceipt], rows: SomeRows
) -> ImportReceipt:
    """Import rows. Those of a failed shard are listed as refused, unless every shard fails."""
    shards = region.shards
    if shards.count == 1:
        return await _import_here(region, rows)
    parts = defaultdict[int, SomeRows](lambda: rows._replace(entries=[], indexes=[]))
    for index, entry in zip(rows.indexes, rows.entries, strict=True):
        shard = shards.of(entry.member)
        parts[shard].entries.append(entry if shard == shards.own else sendable(entry))
        parts[shard].indexes.append(index)
    calls = (
        _import_here(region, part) if shard == shards.own else call.ask(shards, shard, part)
        for shard, part in sorted(parts.items())
    )
    outcomes = await asyncio.gather(*calls, return_exceptions=True)
    receipts = [outcome for outcome in outcomes if isinstance(outcome, ImportReceipt)]
    summary = Imported()
    for shard, outcome in zip(sorted(parts), outcomes, strict=True):
        if isinstance(outcome, ImportReceipt):
            summary.add(outcome.summary)
        elif receipts and isinstance(outcome, Refused | Indefinite):
            summary.refused += refused_with(outcome, parts[shard].indexes)
        elif not isinstance(outcome, Refused):
            raise outcome
    if outcomes and not receipts:  # the request is definite only if every shard's error is
        raise cast("Refused", outcomes[0])
    summary.refused.sort(key=lambda error: error.index)
    position = ",".join(receipt.position for receipt in receipts)
    return ImportReceipt(summary, position, least_fresh([receipt.fresh for receipt in receipts]))


async def import_for_shard(region: Region, rows: Rows) -> ImportReceipt:
    """Import the rows that another shard has forwarded."""
    restore_data(rows.entries, rows.media)
    return await _import_here(region, rows)


SHARD_IMPORT(import_for_shard)


async def _plan(region: Region, part: RowImport) -> ImportPlan:
    now_ms = region.board_now_ms()
    located = await region.async_store.read(lambda snapshot: part.with_located(snapshot.locate))
    try:
        return await region.async_store.read(
            lambda snapshot: plan_import(located, snapshot.state, snapshot.load, now_ms)
        )
    except (StoreError, DamagedCell):  # the writer will hit the same error, and report it
        return ImportPlan(Imported(), [located])


async def _rest(region: Region, began_s: float, rests_end_s: float) -> None:
    """Rest after a commit while clients are active.

    Projecting and replicating a commit cost more than the commit itself. Without rests, that work
    runs beside the next plan and commit, and live requests wait for the interpreter lock. The rate
    of all requests would be no sign of clients, because it includes the import's own.
    """
    now_s = time.monotonic()
    if region.queue.latency.is_recent() or pace.reads.per_s(now_s) >= pace.SERVING_REQUESTS_PER_S:
        await asyncio.sleep(min(pace.REST_TIMES_MAX * (now_s - began_s), rests_end_s - now_s))


async def _import_here(region: Region, rows: Rows) -> ImportReceipt:
    summary, has_written = Imported(), False
    rests_end_s = time.monotonic() + RESTING_S
    try:
        async with region.importing:
            for part in rows.operations():
                plan = await _plan(region, part)
                summary.add(plan.summary)
                for commit in plan.commits:
                    began_s = time.monotonic()
                    receipt = await region.queue.submit(commit)
                    assert isinstance(receipt.answer, Imported)
                    summary.add(receipt.answer)
                    has_written = not rows.dry_run
                    await _rest(region, began_s, rests_end_s)
    except Refused as error:
        if not has_written:
            raise
        detail = f"only some rows were imported: {error.detail}"
        raise Indefinite(detail, hint="repeat the request") from None
    summary.refused.sort(key=lambda error: error.index)
    state = region.queue.state
    if not rows.dry_run:
        region.counts.accepted += len(rows.entries) - len(summary.refused)
        region.counts.refused += len(summary.refused)
    return ImportReceipt(summary, region.position(state), region.freshness.of(state))
