"""Routes imported rows to their members' shards and adds up the outcomes."""

from __future__ import annotations

import asyncio
from collections import defaultdict
from typing import NamedTuple, cast

from agent.boards.rules.base import BoardEntries
from agent.entry import Entry
from agent.errors import Indefinite, Refused
from agent.region.consistency import Freshness, least_fresh
from agent.region.counting import restore_data, sendable
from agent.region.region import Region
from agent.region.shard_client import ShardCall
from agent.region.writing import refused_with
from agent.replica.imports import ImportResults, ImportScores
from agent.replica.operation import Imported

COMMIT_ROWS_MAX = 1_000  # live writes wait behind at most this many rows of a request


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


class ImportReceipt(NamedTuple):
    """The outcome of an import in one shard, or in all."""

    summary: Imported
    position: str
    fresh: Freshness


SHARD_IMPORT: ShardCall[ImportRows, ImportReceipt]
SHARD_IMPORT = ShardCall("import_rows", ImportRows, ImportReceipt, writes=True)


async def import_rows(region: Region, rows: ImportRows) -> ImportReceipt:
    """Import rows. Those of a failed shard are listed as refused, unless every shard fails."""
    shards = region.shards
    if shards.count == 1:
        return await _import_here(region, rows)
    parts = defaultdict[int, ImportRows](lambda: rows._replace(entries=[], indexes=[]))
    for index, entry in zip(rows.indexes, rows.entries, strict=True):
        shard = shards.of(entry.member)
        parts[shard].entries.append(entry if shard == shards.own else sendable(entry))
        parts[shard].indexes.append(index)
    calls = (
        _import_here(region, part) if shard == shards.own else SHARD_IMPORT.ask(shards, shard, part)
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


@SHARD_IMPORT
async def _import_for_shard(region: Region, rows: ImportRows) -> ImportReceipt:
    restore_data(rows.entries, rows.media)
    return await _import_here(region, rows)


async def _import_here(region: Region, rows: ImportRows) -> ImportReceipt:
    summary, state = Imported(), region.queue.state
    for start in range(0, len(rows.entries), COMMIT_ROWS_MAX):
        end = start + COMMIT_ROWS_MAX
        board_entries = BoardEntries(rows.board, rows.entries[start:end], rows.indexes[start:end])
        try:
            receipt = await region.queue.submit(
                ImportResults(board_entries, rows.dry_run)
                if rows.window is None
                else ImportScores(board_entries, rows.dry_run, rows.window, rows.replace, rows.by)
            )
        except Refused as error:
            if not start or rows.dry_run:
                raise
            detail = f"only some rows were imported: {error.detail}"
            raise Indefinite(detail, hint="repeat the request") from None
        assert isinstance(receipt.answer, Imported)
        summary.add(receipt.answer)
        state = receipt.state
    if not rows.dry_run:
        region.counts.accepted += len(rows.entries) - len(summary.refused)
        region.counts.refused += len(summary.refused)
    return ImportReceipt(summary, region.position(state), region.freshness.of(state))
