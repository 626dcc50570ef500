"""The part of a revision's dry run that lists whose result would change."""

from __future__ import annotations

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.catalog import BoardWindow
from agent.boards.finals.rewards import GroupPlace
from agent.boards.score_format import ScoreFormat
from agent.crdt.profile import Profile
from agent.entry import Score, rfc3339
from agent.finals.comparison import SHOWN_MAX, Change, Result
from agent.service.finals.lookup import RequestedFinal
from agent.service.services import Services


class RevisedResult(msgspec.Struct):
    """A member's result in one version. `groups` has its place in each of its groups."""

    rank: int
    score: Score
    band: str | None
    groups: dict[str, GroupPlace]


class RevisedMember(msgspec.Struct):
    """A member that enters or leaves, or whose score, band, group or league move changes.

    banned_until: present if it leaves because of a temporary ban. A later revision lets it back in,
        unless the ban began before the window's review ended.
    """

    member: str
    change: Change
    before: RevisedResult | None
    after: RevisedResult | None
    banned_until: str | UnsetType = UNSET
    profile: Profile | UnsetType | None = UNSET


class RevisionChanges(msgspec.Struct):
    """How a revision would differ from the current version, by the data in this region.

    ready: false while a large window is being compared. Repeat the request with `id` as
        `comparison`; the counts and lists are empty until then.
    enters, leaves, changes: the number of members with each kind of change.
    members: those with the best ranks, up to `shown_max`. A change of rank alone is not listed.
    kept_out: members that stay out because their ban merely expired, up to `shown_max`.
    erased: how many of those that leave are erased, and therefore not in `members`.
    outcome: pass it as `expect` to start the revision only if its dry run is still the same.
    """

    id: str
    ready: bool
    enters: int
    leaves: int
    changes: int
    members: list[RevisedMember]
    kept_out: list[str]
    shown_max: int
    erased: int = 0
    outcome: str = ""


async def revision_changes(
    services: Services, requested: RequestedFinal, comparison: str | None, *, current_rules: bool
) -> RevisionChanges:
    """Compare a certified window with the list that a revision would make now."""
    board_window, current = requested.board_window, requested.final.in_force
    assert board_window is not None
    assert current is not None
    preview = await services.previews.wait_for(
        board_window, requested.final, comparison, current_rules=current_rules
    )
    if preview.result is None:
        return RevisionChanges(preview.id, False, 0, 0, 0, [], [], SHOWN_MAX)
    (counts, shown, nameless), kept_out, outcome = preview.result
    is_erased = services.queue.state.erased.in_space(board_window.space).closed
    return RevisionChanges(
        id=preview.id,
        ready=True,
        enters=counts["enters"],
        leaves=counts["leaves"],
        changes=counts["changes"],
        members=[
            RevisedMember(
                each.member.decode(errors="replace"),
                each.change,
                _shown(each.before, current.score_format),
                _shown(each.after, board_window.definition.score_format),
                _banned_until(services, board_window, each.member) if each.after is None else UNSET,
            )
            for each in shown
            if not is_erased(each.member)
        ],
        kept_out=[each.decode(errors="replace") for each in kept_out if not is_erased(each)],
        shown_max=SHOWN_MAX,
        erased=nameless + sum(each.after is None and is_erased(each.member) for each in shown),
        outcome=outcome,
    )


def _banned_until(services: Services, board_window: BoardWindow, member: bytes) -> str | UnsetType:
    until_ms = services.queue.state.bans.hidden_until(member, board_window.scope)
    return UNSET if until_ms is None else rfc3339(until_ms)


def _shown(result: Result | None, score_format: ScoreFormat) -> RevisedResult | None:
    if result is None:
        return None
    return RevisedResult(result.rank, score_format.show(result.score), result.band, result.groups)
