"""Overrides: an operator certifies a window's final without some agents.

An override certifies nothing by itself: it says which agents the window does not wait for. The
others still have to agree on the same standings.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Annotated

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.finals.blockers import Lack, Stage, Waits, stage_of
from agent.boards.finals.protocol import Final, certifiable, order_of, rewards_in
from agent.boards.finals.rows import ListHeader
from agent.crdt.slot import Kind
from agent.entry import rfc3339
from agent.errors import Changed, Conflict, NotFound, OutOfRange, Refused, Unavailable
from agent.finals.obstacles import of_catching_up
from agent.finals.parts import WindowShare, outdated_agents, stranded
from agent.finals.shard_calls import PartQuery, other_parts
from agent.finals.steps import is_closed, waits
from agent.gossip.peer_connection import PeerConnection
from agent.replica.final_marks import OverrideFinal
from agent.retention.due import has_expired
from agent.service.answers import answer_from, time_text
from agent.service.bans import BY_CHARACTERS_MAX, checked_reason
from agent.service.dispatch import Context, action
from agent.service.finals.list_reads import read_list
from agent.service.finals.lookup import (
    LACKS,
    FinalRequest,
    RequestedFinal,
    check_converted,
    find_final,
    window_stage,
)
from agent.service.finals.revision_changes import RevisionChanges, revision_changes
from agent.service.services import Services

WITHOUT_MAX = 64


class FinalAgent(msgspec.Struct):
    """One agent's certification progress, as known to the responding agent.

    state: its stage in the pending version, or otherwise in the newest one.
    agrees: whether both agents' digests match; null until both have published one.
    without: whether it is excluded.
    waited_for: whether certification is waiting for it.
    contact: ok, suspect or down; null for the responding agent and for peers never contacted.
    last_exchange: when it was last reached.
    as_of: the time up to which its writes have been replicated here.
    """

    agent: str
    region: str
    state: Stage
    agrees: bool | None
    without: bool
    waited_for: bool
    contact: str | None
    last_exchange: str | None
    as_of: str | None


class OverrideAnswer(msgspec.Struct):
    """The new version of a window's final standings, or a preview with `dry_run`.

    without: the excluded agents.
    waits_for: the agents that certification is waiting for.
    says: a human-readable description of the effects.
    changes: only with `dry_run`, if the window is certified; how the new version would differ. Null
        if the current rows are lost.
    refuses: only with `dry_run`; why the request would be rejected, or null.
    """

    board: str
    window: str
    version: int
    dry_run: bool
    without: list[str]
    reason: str
    waits_for: list[str]
    says: list[str]
    agents: list[FinalAgent]
    changes: RevisionChanges | UnsetType | None = UNSET
    refuses: str | UnsetType | None = UNSET


class OverrideRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The regions or agents to exclude, and why. Set `revise` to replace a certified version.

    current_rules: revise with the board's present ties, bands and groupings.
    expect: the `changes.outcome` of a dry run. The revision is rejected with `final_changed` if a
        dry run differs now. While that is being checked, the response is an unfinished dry run.
    """

    without: Annotated[list[str], msgspec.Meta(max_length=WITHOUT_MAX)] = []
    reason: str = ""
    revise: bool = False
    current_rules: bool = False
    expect: Annotated[str, msgspec.Meta(max_length=64)] | None = None


class CertifyWindow(FinalRequest):
    """An override, or its preview."""

    options: OverrideRequest = msgspec.field(default_factory=OverrideRequest)
    dry_run: bool = False
    comparison: str | None = None
    profiles: bool = False


@action("admin", writes=True, placement="policy")
async def certify_window(context: Context, request: CertifyWindow) -> OverrideAnswer:
    """Start a new version of the final standings, optionally excluding unreachable agents."""
    services, options, dry_run = context.services, request.options, request.dry_run
    requested = await find_final(services, request)
    check_converted(services, requested.space)
    (others,) = await other_parts(services.shards, [PartQuery(requested.space)])
    state, final = services.queue.state, requested.final
    regions = {name: region for part in others for name, region in part.regions.items()}
    regions |= {agent.name: agent.region for agent in state.ring.active()}
    without = _named(regions, options.without)
    override = OverrideFinal(
        requested.space,
        final.next_version,
        tuple(sorted(without | stranded(state.ring, others, without))),
        checked_reason(options.reason),
        context.caller.name[:BY_CHARACTERS_MAX],
        final.known,
        options.current_rules,
    )
    override.body()  # checks its size
    answer = _answer(services, requested, others, override, regions, dry_run=dry_run)
    current = await _current_header(services, requested)
    answer.says += _rule_notes(requested, current, override)
    try:
        _check(services, requested, others, override.without, regions, options)
    except Refused as refused:
        if not dry_run:
            raise
        answer.refuses = refused.detail if not refused.hint else f"{refused.detail}; {refused.hint}"
        return answer
    changes = None
    if current is not None and (dry_run or options.expect is not None):
        changes = await revision_changes(
            services, requested, request.comparison, current_rules=options.current_rules
        )
        answer.says += [
            *_ban_notes(changes, final),
            *_tier_notes(requested, current, changes, current_rules=options.current_rules),
        ]
    if dry_run or (changes is not None and not changes.ready):
        answer.dry_run, answer.refuses = True, None
        answer.changes = UNSET if final.in_force is None else changes
        return answer
    if options.expect not in (None, changes and changes.outcome):
        raise Changed(
            "final_changed",
            f"expect: the revision of {requested.window} has changed since its dry run",
            hint="review a new dry run",
        )
    await services.queue.submit(override)
    return answer


def _tier_notes(
    requested: RequestedFinal, current: ListHeader, changes: RevisionChanges, *, current_rules: bool
) -> Iterator[str]:
    """Name the tiers that a revision assigns although the board has renamed or removed them."""
    present = requested.board_window and rewards_in(requested.board_window.definition)
    for name, league in ((current.rewards and current.rewards.leagues) or {}).items():
        now = present.league(name) if present else None
        rules = now if current_rules else league
        if now is None or rules is None:
            continue
        places = (each.after.groups.get(name) for each in changes.members if each.after)
        tiers = {rules.after(each.tier, each.move or None) for each in places if each and each.tier}
        for lost in sorted(tier for tier in tiers if now.tier(tier) is None):
            yield (
                f"league {name!r} no longer has the tier {lost!r}, so the members that this"
                f" revision puts there play in {now.tiers[0].name!r}; move them with 'tallyring"
                " tier set', or see whether `current_rules` does"
            )


def _rule_notes(
    requested: RequestedFinal, current: ListHeader | None, override: OverrideFinal
) -> Iterator[str]:
    """Say which rules a revision uses, if there is a choice."""
    board_window, version = requested.board_window, f"version {override.version}"
    if board_window is None or requested.final.in_force is None:
        return
    orders = None, order_of(board_window.encoding), order_of(board_window.encoding.exact())
    if current is None:
        yield f"the certified rows are missing; if no agent has them, {version} uses today's rules"
    elif current.rewards != rewards_in(board_window.definition) or current.order not in orders:
        choice = "keeps the certified ones, unless `current_rules` is set"
        choice = "uses the new ones" if override.current_rules else choice
        yield f"the board's ties, bands or groupings have changed; {version} {choice}"


def _ban_notes(changes: RevisionChanges, final: Final) -> Iterator[str]:
    temporary = [each for each in changes.members if each.banned_until]
    if temporary and not final.is_held:
        more = f", like {len(temporary) - 1} more" if temporary[1:] else ""
        yield (
            f"{temporary[0].member!r} leaves because of a temporary ban{more}; it ends at"
            f" {temporary[0].banned_until}, and a revision after that lets the member back in"
            + (", unless it began before the release" if final.approvals else "")
        )


async def _current_header(services: Services, requested: RequestedFinal) -> ListHeader | None:
    """The header of the current list; None without one, or if its rows are lost."""
    if (certificate := requested.final.in_force) is None:
        return None
    try:
        return await read_list(services, requested, certificate, lambda its: its.summary.header)
    except Unavailable:  # a revision repairs this
        return None


def _named(regions: Mapping[str, str], without: list[str]) -> set[str]:
    """The agents with these names, or in these regions; or raise `unknown_agent`."""
    for name in without:
        if name not in regions and name not in regions.values():
            raise NotFound(
                "unknown_agent",
                f"without: {name[:80]!r} is not a known agent or region",
                hint="'tallyring ring status' lists the agents; removed agents need no exclusion",
            )
    return {name for name, region in regions.items() if name in without or region in without}


def _check(
    services: Services,
    requested: RequestedFinal,
    others: Sequence[WindowShare],
    without: tuple[str, ...],
    members: Collection[str],
    options: OverrideRequest,
) -> None:
    """Refuse a version that leaves out the agent that was asked, or changes nothing."""
    state, board_window = services.queue.state, requested.board_window
    final, in_force = requested.final, requested.final.in_force
    if (
        board_window is None
        or state.catalog.window_of(requested.space) is None
        or not certifiable(board_window)
    ):
        raise _conflict(f"{requested.window} is not eligible for certification")
    if board_window.is_combined or not is_closed(requested.space, state.agent, state):
        if board_window.closes_ms <= services.board_now_ms() and (
            why := of_catching_up(services.peers)
        ):
            raise _conflict(f"{requested.window} cannot be closed on this agent yet", why)
        closes = rfc3339(board_window.closes_ms)
        raise _conflict(
            f"{requested.window} is not closed on this agent; it accepts entries until {closes}",
            hint="closing also requires a confirmed clock; see 'tallyring final'",
        )
    now_ms = services.board_now_ms()
    if state.marks.collects(requested.space) or has_expired(board_window, final, state, now_ms):
        raise _conflict(f"the entries of {requested.window} have expired")
    if requested.empty and not any(part.has_entries for part in others):
        raise _conflict(f"{requested.window} has no entries on this agent")
    if outdated := ", ".join(outdated_agents(state, others)):
        raise Conflict(
            "feature_unsupported",
            "a sharded ring certifies nothing during an upgrade",
            hint=f"upgrade or remove {outdated}",
        )
    if state.agent in without:
        raise OutOfRange(
            "not_excludable",
            f"without: agent {state.agent!r} cannot exclude itself",
            hint="send the request to an agent that is not excluded",
        )
    certified = in_force is not None and in_force.version >= final.version
    if in_force is not None and certified and not options.revise:
        raise _conflict(
            f"{requested.window} is certified as version {in_force.version}",
            "set `revise` to start a new version that includes late entries",
        )
    lacking = waits(requested.space, final, state, others)
    if certified:
        return
    override = final.override
    excluded = set() if override is None else set(override.without) & set(members)
    if set(without) < excluded:
        return  # it includes agents that the last version left out
    if not without and in_force is not None:
        raise _conflict(
            f"version {final.version} of {requested.window} is still being certified",
            "wait, or list an unreachable region or agent in `without`",
        )
    if not without:
        raise _conflict(
            f"{requested.window} is not certified yet, and `without` is empty",
            "list the unreachable region or agent in `without`",
        )
    if override is not None and set(override.without) == set(without):
        raise _conflict(f"version {override.version} already excludes these agents")
    if lacking.lack == Lack.CERTIFY or not set(lacking.agents) & set(without):
        raise _not_awaited(requested, without, lacking)


def _not_awaited(requested: RequestedFinal, without: Sequence[str], lacking: Waits) -> Conflict:
    """The refusal of a version that leaves out agents which do not delay it."""
    names = ", ".join(lacking.agents)
    return _conflict(
        f"{requested.window} is not waiting for {', '.join(without)}",
        f"waiting for {names}: {LACKS[lacking.lack]}" if names else "",
    )


def _conflict(detail: str, hint: str = "") -> Conflict:
    return Conflict("final_conflict", detail, hint=hint)


def _answer(
    services: Services,
    requested: RequestedFinal,
    others: Sequence[WindowShare],
    override: OverrideFinal,
    members: Mapping[str, str],
    *,
    dry_run: bool,
) -> OverrideAnswer:
    state = services.queue.state
    left = [name for name in sorted(members) if name not in override.without]
    # Each agent writes its marks again for the new version, once all have closed the window.
    unclosed = {name for name in state.ring.names() if not is_closed(requested.space, name, state)}
    unclosed.update(*(part.unsettled for part in others))
    waits_for = [name for name in left if name in unclosed] or left
    contacts = {peer.name: peer for peer in services.peers.status()}
    agents = [
        _agent(services, requested, override.without, waits_for, name, region, contacts.get(name))
        for name, region in sorted(members.items())
    ]
    return answer_from(
        OverrideAnswer,
        override,
        board=requested.board.name,
        window=requested.window,
        dry_run=dry_run,
        waits_for=waits_for,
        says=_says(services, requested, override, agents, dry_run=dry_run),
        agents=agents,
    )


def _agent(
    services: Services,
    requested: RequestedFinal,
    without: tuple[str, ...],
    waits_for: list[str],
    name: str,
    region: str,
    contact: PeerConnection | None,
) -> FinalAgent:
    final = requested.final
    state = services.queue.state
    own_digest, digest = (final.said(Kind.DIGEST, agent) for agent in (state.agent, name))
    is_self = name == state.agent
    as_of = services.now_ms() if is_self and state.caught_up else state.times.get(name)
    reached = None if contact is None else contact.last_success_ms
    stage = stage_of(final, name, closed=is_closed(requested.space, name, state))
    return FinalAgent(
        agent=name,
        region=region,
        state=stage,
        agrees=None if own_digest is None or digest is None else own_digest == digest,
        without=name in without,
        waited_for=name in waits_for,
        contact=None if contact is None or is_self else contact.state,
        last_exchange=time_text(reached),
        as_of=time_text(as_of),
    )


def _says(
    services: Services,
    requested: RequestedFinal,
    override: OverrideFinal,
    agents: list[FinalAgent],
    *,
    dry_run: bool,
) -> list[str]:
    now_ms = services.board_now_ms()
    stage = window_stage(services.queue.state, requested.board_window, requested.final, now_ms)
    begins = "would begin" if dry_run else "begins"
    left = ", ".join(agent.agent for agent in agents if not agent.without) or "no agent"
    sentences = [
        f"{requested.window} is {stage} on this agent",
        f"version {override.version} {begins}: {left} must agree",
    ]
    for agent in agents:
        if agent.without:
            upto = (
                "none of its writes" if agent.as_of is None else f"its writes up to {agent.as_of}"
            )
            sentences.append(
                f"{agent.agent} is excluded: the final standings include {upto}, as replicated to"
                " the other agents; its remaining entries are listed as late when it reconnects"
            )
        elif agent.waited_for and agent.contact == "down":
            sentences.append(f"{agent.agent} is required but unreachable")
    in_force = requested.final.in_force
    if in_force is not None:
        sentences.append(
            f"version {in_force.version} remains current until version {override.version} is"
            " certified"
        )
    return sentences
