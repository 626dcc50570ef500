"""The ranks that a write returns. Requesting them never makes a write fail.

The agent adds them to its response to a write to one board. Any other write is followed by a read.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import fields, replace
from typing import Any

from tallyring._http.transport import Query, Transport
from tallyring.answers import RankedWritten, Written
from tallyring.batch_reads import READS_PATH
from tallyring.entry import Entry
from tallyring.errors import TallyringError

READS_MAX = 100  # per request; an agent also ranks at most so many members of a write
# An agent delays its acknowledgement for up to 0.5 s while it waits for ranks. With a shorter
# timeout than this, a stored write could time out.
TIMEOUT_MIN_S = 1.0


def fits_in_write(entries: Sequence[Entry], timeout_s: float) -> bool:
    """Whether the write's own request can return the ranks."""
    return timeout_s >= TIMEOUT_MIN_S and len({entry.board for entry in entries}) == 1


def rank_query(rank: bool | str) -> Query:
    """The query parameters of a write with this `rank` argument."""
    return {"rank": "true", **_window(rank)} if rank else {}


async def with_ranks(
    transport: Transport,
    written: Written,
    entries: Sequence[Entry],
    rank: bool | str,
    wait_s: float,
) -> Written:
    """Add the ranks that a read with the write's position returns within `wait_s`."""
    names = list(dict.fromkeys((entry.board, entry.member) for entry in entries))
    if written.queued or len(names) > READS_MAX or wait_s <= 0:
        return written
    reads = [{"board": board, "member": member, **_window(rank)} for board, member in names]
    call = transport.call(wait_s, ranks=True, first=written.region)
    try:
        response = await transport.answer(
            call, "POST", READS_PATH, {"reads": reads}, {"after": written.position}
        )
    except TallyringError:
        return written
    read_by_name = dict(zip(names, response["reads"], strict=True))
    outcomes = [
        _ranked(outcome, read_by_name[entry.board, entry.member])
        for entry, outcome in zip(entries, written, strict=True)
    ]
    if not written.entries:
        return outcomes[0]
    return replace(outcomes[0], position=written.position, region=written.region, entries=outcomes)


def _window(rank: bool | str) -> dict[str, str]:
    return {"window": rank} if isinstance(rank, str) else {}


def _ranked(written: Written, read: Mapping[str, Any]) -> Written:
    if "rank" not in read:  # the read failed, as for an unranked member
        return written
    values = {each.name: getattr(written, each.name) for each in fields(Written)}
    return RankedWritten(**values, rank=read["rank"], exact=read.get("exact", True))
