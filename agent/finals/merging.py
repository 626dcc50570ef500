"""The work on the sorted members of all shards, which runs on a thread or in a process.

It gets them through the call `page`. This module imports little, so that its process starts fast.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable, Iterator
from contextlib import nullcontext
from itertools import chain, count, islice, takewhile
from pathlib import Path
from typing import TypeAlias, TypeVar

from agent.boards.erasures import Erasures
from agent.boards.finals.rows import Ranked
from agent.finals.drafting import Draft, merged_list
from agent.finals.progress import counter
from agent.finals.steps import CopyStandings
from agent.finals.worker import Work
from agent.replica.state import State
from agent.store.lists.folder import read_list, write_part
from agent.store.lists.list_file import ListReader, Paced, StoredList

Result = TypeVar("Result")
Item = TypeVar("Item")

STEP_ROWS = 32

DryRun: TypeAlias = Callable[[Draft, Collection[bytes], list[Iterator[Ranked]], Paced], Result]
"""Takes a draft, the members whom an expired ban keeps out, and each shard's sorted members."""


def write_merged(
    copy: CopyStandings, base: Path | None, shards: int, part: Path, erased: Erasures, work: Work
) -> StoredList:
    """Write a list. Each member counts twice for `progress`: when it is read, and when written."""
    step = counter(work, STEP_ROWS)

    def counted(items: Iterable[Item]) -> Iterator[Item]:
        remaining = iter(items)
        while some := [*islice(remaining, STEP_ROWS)]:
            yield from some
            step()

    with read_list(base) if base else nullcontext() as reader:
        members = [counted(_members(shard, work)) for shard in range(shards)]
        header, rows = merged_list(copy, members, reader, work.rest)
        return write_part(copy.window.space, header, counted(rows), work.rest, part, erased)


def dry_run_merged(
    use: DryRun[Result],
    draft: Callable[[State, ListReader], Draft],
    expired: Collection[bytes],
    base: Path,
    shards: int,
    work: Work,
) -> Result:
    """Run a dry run. It gets the bans and erasures through the call `state`."""
    with read_list(base) as reader:
        state = work.call("state")  # it has every erasure that the list and the members reflect
        members = [_members(shard, work) for shard in range(shards)]
        return use(draft(state, reader), expired, members, work.rest)


def _members(shard: int, work: Work) -> Iterator[Ranked]:
    # Only an empty page is the last, because another version may have another page size.
    pages = (work.call("page", shard, number) for number in count())
    return chain.from_iterable(takewhile(bool, pages))
