"""Actions that start an audit, and show its progress and findings."""

from __future__ import annotations

from collections.abc import Sequence
from copy import copy
from itertools import chain

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.erasures import NO_ERASURES, Erasures
from agent.errors import Malformed
from agent.repair.audit import AuditDifference, AuditPart, AuditRequest, AuditState, Report
from agent.service.answers import answer_from, time_text
from agent.service.dispatch import Context, Merged, Request, action

BOARDS_NAMED_MAX = 1_000


class PatrolAnswer(msgspec.Struct):
    """Statistics of the background Redis scrubber since the agent started.

    `round_ended_at` (sampled check) and `scan_ended_at` (full scan, daily by default) are null
    until the first one completes. `differences` counts mismatches, `repaired` rewritten members,
    `keys` windows whose metadata or expiry was fixed, and `refilled` rebuilt windows. `recent`
    describes the latest mismatches.
    """

    rounds: int
    scans: int
    windows: int
    members: int
    differences: int
    repaired: int
    keys: int
    refilled: int
    round_ended_at: str | None
    scan_ended_at: str | None
    recent: list[str]


class AuditAnswer(msgspec.Struct):
    """The latest audit since the agent started.

    `state` is `never`, `running`, `done` or `failed` (see `error`). `progress` ranges from 0 to 1
    and `step` names the current comparison. `found` and `mended` count all detected and repaired
    differences; `differences` lists the first of them. GET responses also include the Redis
    scrubber's statistics as `background`.
    """

    state: str
    repair: bool
    began_at: str | None
    ended_at: str | None
    step: str
    progress: float
    cells: int
    found: int
    mended: int
    peers: list[AuditPart]
    boards: list[AuditPart]
    differences: list[AuditDifference]
    error: str
    background: PatrolAnswer | UnsetType = UNSET


def merge_audits(_context: Context, _request: Request, parts: Sequence[AuditAnswer]) -> AuditAnswer:
    """Combine the audits of all shards. The whole is done when the last one is."""
    states = [AuditState.RUNNING, AuditState.FAILED, AuditState.NEVER, AuditState.DONE]
    first = min(parts, key=lambda part: states.index(AuditState(part.state)))
    ended = [part.ended_at for part in parts if part.ended_at is not None]
    return msgspec.structs.replace(
        first,
        began_at=_first([part.began_at for part in parts]),  # by which commands know the audit
        ended_at=max(ended) if len(ended) == len(parts) else None,
        progress=round(sum(part.progress for part in parts) / len(parts), 3),
        cells=sum(part.cells for part in parts),
        found=sum(part.found for part in parts),
        mended=sum(part.mended for part in parts),
        peers=_parts([part.peers for part in parts]),
        boards=_parts([part.boards for part in parts]),
        differences=list(chain(*(part.differences for part in parts))),
        background=_patrols([part.background for part in parts if part.background is not UNSET]),
    )


def _patrols(parts: Sequence[PatrolAnswer]) -> PatrolAnswer | UnsetType:
    """What all shards compared in the background: a round is over once each has ended its own."""
    if not parts:
        return UNSET
    return PatrolAnswer(
        rounds=min(part.rounds for part in parts),
        scans=min(part.scans for part in parts),
        windows=sum(part.windows for part in parts),
        members=sum(part.members for part in parts),
        differences=sum(part.differences for part in parts),
        repaired=sum(part.repaired for part in parts),
        keys=sum(part.keys for part in parts),
        refilled=sum(part.refilled for part in parts),
        round_ended_at=_first([part.round_ended_at for part in parts]),
        scan_ended_at=_first([part.scan_ended_at for part in parts]),
        recent=list(chain(*(part.recent for part in parts))),
    )


def _first(times: Sequence[str | None]) -> str | None:
    """The first of these times; None where one is missing."""
    known = [time for time in times if time is not None]
    return min(known) if len(known) == len(times) else None


def _parts(lists: Sequence[Sequence[AuditPart]]) -> list[AuditPart]:
    """What was compared by name, over all shards."""
    merged: dict[str, AuditPart] = {}
    for part in chain(*lists):
        if (known := merged.get(part.name)) is None:
            merged[part.name] = copy(part)  # this shard's parts belong to its running audit
        else:
            known.compared += part.compared
            known.differences += part.differences
            if part.skipped:
                known.skipped, known.reason = part.skipped, part.reason
    return list(merged.values())


class StartAudit(Request):
    """The options of a new audit."""

    options: AuditRequest = msgspec.field(default_factory=AuditRequest)


@action("admin", writes=True, placement=Merged(merge_audits))
async def start_audit(context: Context, request: StartAudit) -> AuditAnswer:
    """Start an audit.

    Compares all cells with peers and with Redis, and optionally repairs differences.
    """
    boards = request.options.boards or ()
    if len(boards) > BOARDS_NAMED_MAX:
        raise Malformed(f"boards: {len(boards)} items exceed the limit of {BOARDS_NAMED_MAX}")
    for board in boards:
        context.services.queue.state.catalog.board(board)
    return answer_of(
        context.services.auditor.start(request.options), context.services.queue.state.erased
    )


@action("admin", placement=Merged(merge_audits))
async def show_audit(context: Context, _: Request) -> AuditAnswer:
    """Get the progress and findings of the latest audit."""
    erased, scrubber = context.services.queue.state.erased, context.services.redis_scrubber
    answer = answer_of(context.services.auditor.report, erased)
    answer.background = answer_from(
        PatrolAnswer,
        scrubber.counts,
        round_ended_at=time_text(scrubber.report.round_ended_ms),
        scan_ended_at=time_text(scrubber.report.scan_ended_ms),
        recent=scrubber.report.lines(erased),
    )
    return answer


def answer_of(report: Report, erased: Erasures = NO_ERASURES) -> AuditAnswer:
    """An audit's report as an answer."""
    return answer_from(
        AuditAnswer,
        report,
        repair=report.options.repair,
        differences=report.differences(erased),
        began_at=time_text(report.began_ms or None),
        ended_at=time_text(report.ended_ms or None),
        progress=round(report.progress, 3),
    )
