"""Overrides: an operator certifies a window's final without some agents.

An override certifies nothing by itself: it says which agents the window does not wait for. The
others still have to agree on the same standings.
"""

from __future__ import annotations

import asyncio
from collections.abc import Collection, Mapping, Sequence
from itertools import chain
from typing import Annotated, cast

import msgspec
from msgspec import UNSET, UnsetType

from agent.boards.final_blockers import Lack, Stage, Waits, stage_of
from agent.boards.finals import certifiable, override_body, rewards_in
from agent.crdt.slot import Kind
from agent.entry import rfc3339
from agent.errors import Conflict, Indefinite, NotFound, OutOfRange, Refused, Unavailable
from agent.finals.steps import is_closed, waits
from agent.gossip.peer_connection import PeerConnection
from agent.region.shard_client import ShardCall
from agent.replica.final_marks import OverrideFinal
from agent.service.answers import answer_from, time_text
from agent.service.bans import BY_CHARACTERS_MAX, checked_reason
from agent.service.dispatch import (
    Context,
    Coordinated,
    Missing,
    action,
    parts_of,
    run_in,
    run_in_all,
)
from agent.service.finals.copy_reads import rewards_of
from agent.service.finals.lookup import (
    LACKS,
    FinalRequest,
    RequestedFinal,
    find_final,
    name_of_final,
    window_stage,
)
from agent.service.finals.shards import finals_of_shards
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
    refuses: str | UnsetType | None = UNSET


class OverrideRequest(msgspec.Struct, forbid_unknown_fields=True):
    """The regions or agents to exclude, and why. Set `revise` to replace a certified version."""

    without: Annotated[list[str], msgspec.Meta(max_length=WITHOUT_MAX)] = []
    reason: str = ""
    revise: bool = False


def _merged(parts: Sequence[OverrideAnswer | Missing]) -> OverrideAnswer:
    """The version that began in the shards whose finals wait, or are to be revised."""
    answered = [part for part in parts if not isinstance(part, Missing)]
    known = [part for part in answered if not part.refuses] or answered  # of a dry run
    newest = max(known, key=lambda part: part.version)
    agents: dict[str, FinalAgent] = {}
    for agent in chain(*(part.agents for part in known)):
        mine = agents.setdefault(agent.agent, agent)
        mine.waited_for = mine.waited_for or agent.waited_for
    differ = {tuple(part.without): part for part in known}  # an agent may serve some shards alone
    newest.waits_for = sorted({*chain(*(part.waits_for for part in known))})
    newest.without = sorted({*chain(*differ)})
    newest.agents = [agents[name] for name in sorted(agents)]
    newest.says = list(dict.fromkeys(chain(*(part.says for part in differ.values()))))
    return newest


class _Plan(msgspec.Struct):
    """What the receiving shard has decided for all shards.

    versions: as in an override's cell. is_checked: whether this shard has accepted a dry run.
    """

    version: int
    versions: tuple[int, ...] = ()
    is_checked: bool = False


class CertifyWindow(FinalRequest):
    """An override. Only the coordinating shard sets `plan`."""

    options: OverrideRequest = msgspec.field(default_factory=OverrideRequest)
    dry_run: bool = False
    plan: _Plan | None = None


async def _certify_shards(context: Context, request: CertifyWindow) -> OverrideAnswer:
    """Start one version in every shard that accepts it, including those not proven empty."""
    (shards,) = await finals_of_shards(context.services, [name_of_final(context.services, request)])
    candidates = [shard for shard, part in enumerate(shards) if not part.is_empty]
    if not any(part.has_entries for part in shards):
        await find_final(context.services, request)  # raises if the window is unknown
        raise _conflict(f"{request.window} has no entries on this agent")
    plan = _Plan(max(part.version for part in shards) + 1)
    preview = msgspec.structs.replace(request, dry_run=True, plan=plan)
    try:
        previews: list[OverrideAnswer] = await asyncio.gather(
            *(run_in(context, shard, certify_window, preview) for shard in candidates)
        )
    except Indefinite as error:
        raise Unavailable("busy", str(error), hint="nothing was changed; retry shortly") from None
    # A shard that is still open would miss the override and wait for the excluded agents.
    too_early = [
        each
        for shard, each in zip(candidates, previews, strict=True)
        if each.refuses and not shards[shard].is_closed
    ]
    if request.dry_run:
        return _merged(too_early or previews)
    if too_early:
        raise _conflict(str(too_early[0].refuses))
    accepting = [
        shard for shard, each in zip(candidates, previews, strict=True) if not each.refuses
    ]
    plan.is_checked = bool(accepting)
    if all(part.is_upgraded for part in shards):
        plan.versions = tuple(
            plan.version if shard in accepting else part.version
            for shard, part in enumerate(shards)
        )
    # If no shard accepts, the request is repeated to obtain its error.
    targets = accepting or sorted(candidates, key=lambda shard: not shards[shard].has_entries)
    planned = msgspec.structs.replace(request, plan=plan)
    outcomes: dict[int, OverrideAnswer | BaseException]
    outcomes = await run_in_all(context, targets, certify_window, planned)
    if all(isinstance(outcome, Refused) for outcome in outcomes.values()):
        raise cast("Refused", outcomes[targets[0]])
    return _merged(parts_of(outcomes, writes=True, missing={}))


SHARD_AGENTS: ShardCall[None, list[str]] = ShardCall("agents", None, list[str])


@SHARD_AGENTS
async def _names(services: Services, _: None) -> list[str]:
    """The names of the agents that serve this shard, and of their regions."""
    agents = services.queue.state.ring.active()
    return [*(agent.name for agent in agents), *(agent.region for agent in agents)]


@action("admin", writes=True, placement=Coordinated(_certify_shards))
async def certify_window(context: Context, request: CertifyWindow) -> OverrideAnswer:
    """Start a new version of the final standings, optionally excluding unreachable agents."""
    services, options, dry_run = context.services, request.options, request.dry_run
    requested = await find_final(services, request)
    state, final = services.queue.state, requested.final
    members = {agent.name: agent.region for agent in state.ring.active()}
    newest = max((version for version, _ in final.certificates), default=0)
    plan = request.plan or _Plan(max(final.version, newest) + 1)
    override = OverrideFinal(
        requested.space,
        plan.version,
        await _named(services, options.without),
        checked_reason(options.reason),
        context.caller.name[:BY_CHARACTERS_MAX],
        plan.versions,
    )
    count = services.shards.count
    longest = (plan.version,) * count if count > 1 else ()
    override_body(override.without, override.reason, override.by, longest)  # also in a dry run
    answer = _answer(services, requested, override, members, dry_run=dry_run)
    if await _changes_rewards(services, requested):
        answer.says.append(
            f"the board's bands or groupings have changed; version {plan.version} uses the new ones"
        )
    try:
        if not plan.is_checked:
            _check(services, requested, override.without, members, options)
    except Refused as refused:
        if not dry_run:
            raise
        answer.refuses = refused.detail if not refused.hint else f"{refused.detail}; {refused.hint}"
        return answer
    if dry_run:
        answer.refuses = None
    else:
        await services.queue.submit(override)
    return answer


async def _changes_rewards(services: Services, requested: RequestedFinal) -> bool:
    """Whether a new version would have other rewards than the current one."""
    certificate, placed = requested.final.in_force, requested.placed
    if certificate is None or placed is None or certificate.hash not in requested.held:
        return False
    try:
        certified = await rewards_of(services, requested.held[certificate.hash])
    except Unavailable:  # its rows are corrupt, which a revision repairs
        return False
    return certified != rewards_in(placed.definition)


async def _named(services: Services, without: list[str]) -> tuple[str, ...]:
    """The agents of this shard with these names, or in these regions.

    Raises:
        NotFound: `unknown_agent`, where no shard has one of them.
    """
    known = {*await _names(services, None)}
    if not known.issuperset(without):
        known.update(*await SHARD_AGENTS.ask_others(services.shards, None))
    for name in without:
        if name not in known:
            raise NotFound(
                "unknown_agent",
                f"without: {name[:80]!r} is not a known agent or region",
                hint="'tallyring ring status' lists the agents; removed agents need no exclusion",
            )
    agents = services.queue.state.ring.active()
    return tuple(agent.name for agent in agents if {agent.name, agent.region} & {*without})


def _check(
    services: Services,
    requested: RequestedFinal,
    without: tuple[str, ...],
    members: Collection[str],
    options: OverrideRequest,
) -> None:
    """Refuse a version that leaves out the agent that was asked, or changes nothing."""
    state, placed = services.queue.state, requested.placed
    final, in_force = requested.final, requested.final.in_force
    if placed is None or state.catalog.placed(requested.space) is None or not certifiable(placed):
        raise _conflict(f"{requested.window} is not eligible for certification")
    if placed.slides or not is_closed(requested.space, state.agent, state):
        closes = rfc3339(placed.closes_ms)
        raise _conflict(
            f"{requested.window} is not closed on this agent; it accepts entries until {closes}",
            hint="closing also requires a confirmed clock; see 'tallyring final'",
        )
    if state.marks.collects(requested.space):
        raise _conflict(f"the entries of {requested.window} have expired")
    if requested.empty and services.shards.count == 1:
        raise _conflict(f"{requested.window} has no entries on this agent")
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
    lacking = waits(requested.space, final, state)
    if options.without and not without:  # they serve other shards
        raise _not_awaited(requested, options.without, lacking)
    if certified:
        return
    override = final.override
    excluded = set() if override is None else set(override.without) & set(members)
    if set(without) < excluded:
        return  # it includes agents that the last version left out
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
    override: OverrideFinal,
    members: Mapping[str, str],
    *,
    dry_run: bool,
) -> OverrideAnswer:
    state = services.queue.state
    left = [name for name in sorted(members) if name not in override.without]
    # Each agent writes its marks again for the new version, once all have closed the window.
    waits_for = [name for name in left if not is_closed(requested.space, name, state)] or left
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
    stage = window_stage(services.queue.state, requested.placed, requested.final, now_ms)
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
