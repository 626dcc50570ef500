"""The work on the sorted members of all shards, which runs on a thread or in a process.

This module imports little, so that its process starts fast.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import nullcontext
from itertools import chain, count, islice, takewhile
from pathlib import Path
from typing import TypeAlias, TypeVar

from agent.boards.erasures import Erasures
from agent.boards.finals.rows import Ranked
from agent.finals.drafting import Draft, merged_list
from agent.finals.progress import counter
from agent.finals.steps import CopyStandings
from agent.replica.state import State
from agent.store.lists.folder import read_list, write_part
from agent.store.lists.list_file import ListReader, Paced, StoredList

Result = TypeVar("Result")
Item = TypeVar("Item")

STEP_ROWS = 32

Pages: TypeAlias = Callable[[int], list[Ranked]]
"""Returns a page of one shard's sorted members by its number."""

DryRun: TypeAlias = Callable[[Draft, Collection[bytes], list[Iterator[Ranked]], Paced], Result]
"""Takes a draft, the members whom an expired ban keeps out, and each shard's sorted members."""


def write_merged(
    copy: CopyStandings,
    base: Path | None,
    shards: Sequence[Pages],
    report: Callable[[int], None],
    part: Path,
    erased: Erasures,
    rest: Paced,
) -> StoredList:
    """Write a list. Each member counts twice for `report`: when it is read, and when written."""
    step = counter(rest, report, STEP_ROWS)

    def counted(items: Iterable[Item]) -> Iterator[Item]:
        remaining = iter(items)
        while some := [*islice(remaining, STEP_ROWS)]:
            yield from some
            step()

    with read_list(base) if base else nullcontext() as reader:
        members = [counted(_members(pages)) for pages in shards]
        header, rows = merged_list(copy, members, reader, rest)
        return write_part(copy.window.space, header, counted(rows), rest, part, erased)


def dry_run_merged(
    use: DryRun[Result],
    draft: Callable[[State, ListReader], Draft],
    expired: Collection[bytes],
    base: Path,
    shards: Sequence[Pages],
    current_state: Callable[[], State],
    rest: Paced,
) -> Result:
    """Run a dry run with the current bans and erasures."""
    with read_list(base) as reader:
        state = current_state()  # it has every erasure that the list and the members reflect
        return use(draft(state, reader), expired, [*map(_members, shards)], rest)


def _members(pages: Pages) -> Iterator[Ranked]:
    # Only an empty page is the last, because another version may have another page size.
    return chain.from_iterable(takewhile(bool, map(pages, count())))
