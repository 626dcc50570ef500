"""Changes of the ring by an operator: leave, remove, change a URL."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain

import msgspec
from msgspec import UNSET, UnsetType

from agent.config import check_url
from agent.crdt.member_status import Status
from agent.errors import (
    ConfigError,
    Conflict,
    ExchangeRefused,
    Malformed,
    NotFound,
    RemovedAgent,
    Unavailable,
)
from agent.gossip.client import Client
from agent.gossip.peer_connection import DOWN_S, PeerConnection
from agent.gossip.peers import Peers
from agent.gossip.roster import roster_call, unpack_roster
from agent.replica.membership import UPLOAD_SETTINGS, RingAgent
from agent.replica.ring_changes import ChangeAgent
from agent.service.admin.ring import stamps_of_agents, unconfirmed
from agent.service.dispatch import Context, Merged, Missing, Request, action
from agent.service.services import Services
from agent.shards import moved_url, url_of

URL_CHARACTERS_MAX = 500
TRENDS_LOST = (
    "a split is in progress, and trend scores do not replicate between shard counts: the removed"
    " agent's since the split began will be lost, unless a remaining agent has its count"
)


class HoldingAnswer(msgspec.Struct):
    """The number of an incarnation's commits that an agent has confirmed; null if unknown."""

    incarnation: str
    member: str
    commits: int | None


class AgentChangeAnswer(msgspec.Struct):
    """The result of a membership change, or a preview with `dry_run`.

    changed: whether the request has any effect.
    says: a human-readable description of the effects.
    waits_for: the active agents that have not acknowledged the change.
    holdings: for a removal, how many of the removed agent's commits each agent has.
    """

    name: str
    status: str
    url: str
    dry_run: bool
    changed: bool
    says: list[str]
    waits_for: list[str]
    holdings: list[HoldingAnswer] | UnsetType = UNSET


class LeaveRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Leave the ring; with `force`, even if that ends a shard, the backups or the archive."""

    dry_run: bool = False
    force: bool = False


class RemoveRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Remove an agent from the ring; `force` removes one that was reached recently."""

    dry_run: bool = False
    force: bool = False


class UrlChange(msgspec.Struct, forbid_unknown_fields=True):
    """The new URL at which peers reach an agent."""

    url: str
    dry_run: bool = False


def merge_changes(
    _context: Context, _request: Request, parts: Sequence[AgentChangeAnswer | Missing]
) -> AgentChangeAnswer:
    """Combine the shards that know the agent, and name the others as unchanged."""
    known = [part for part in parts if not isinstance(part, Missing)]
    first = known[0]
    first.changed = any(part.changed for part in known)
    first.waits_for = sorted({*chain(*(part.waits_for for part in known))})
    if first.holdings is not UNSET:
        further = [held for part in known[1:] for held in part.holdings or ()]
        first.holdings += further
        first.says += _missing(further)
    if TRENDS_LOST not in first.says and any(TRENDS_LOST in part.says for part in known):
        first.says.append(TRENDS_LOST)
    first.says += [
        f"shard {shard} does not know {first.name} and is unchanged"
        for shard, part in enumerate(parts)
        if part is Missing.EMPTY
    ]
    return first


_WHERE_KNOWN = Merged(merge_changes, {"unknown_agent": Missing.EMPTY})


class Leave(Request):
    """A departure of the contacted agent, with all of its shards or only `shard`."""

    options: LeaveRequest = msgspec.field(default_factory=LeaveRequest)
    shard: int | None = None


@action("admin", writes=True, placement=_WHERE_KNOWN)
async def leave(context: Context, request: Leave) -> AgentChangeAnswer:
    """Leave the ring after replicating all data to every peer.

    The request returns immediately; GET /v1/ring reports progress.
    """
    services = context.services
    options = request.options
    if request.shard is not None and context.origin is not None:
        # Another agent of the region may serve that shard as well, and would leave instead.
        raise Malformed(
            f"shard: {services.shards.own} is not served by the process that received the request",
            hint="send the request directly to that shard, at the base port plus the shard number",
        )
    me = services.queue.state.ring.agent(services.queue.state.agent)
    asked = context.origin or me.name
    if asked != me.name:  # it was not reached in this shard, or does not serve it; this one stays
        if asked in services.queue.state.ring.names():
            raise Unavailable(
                "busy",
                f"shard {services.shards.own} of {asked} is unreachable and cannot leave",
                hint="retry when that process is running, or specify each `shard` that should"
                " leave",
            )
        raise NotFound("unknown_agent", f"the leave request is not addressed to {me.name}")
    services.leaving.check()
    if me.status == Status.ACTIVE:
        _check_no_split(services)
        if not options.force:
            _check_uploads_continue(services, me)
    if not options.force:
        _check_shard_stays(services, me)
    if me.status == Status.REMOVED:
        raise RemovedAgent(me.name)
    if not options.dry_run:
        await services.leaving.leave()
        me = services.queue.state.ring.agent(me.name)
    waits = services.leaving.lacking()
    says = [
        "this agent permanently rejects client writes with 409 'leaving'",
        *_upload_warnings(services, me),
        *_down(services, waits),
        (
            "once all peers have its data and final standings, this agent leaves the ring and"
            " exits; its entries remain in every region"
        ),
        ("the region's Redis keeps its ranks, but is only updated if the region has another agent"),
    ]
    if services.config.agent.rejoin:
        says.append(
            "agent.rejoin is set: the process stays idle until it is stopped, and rejoins under a"
            " new name at its next start"
        )
    return _answer(me, options.dry_run, True, says, list(waits))


def _check_no_split(services: Services) -> None:
    """Raise `ring_conflict` during a split, because not all data crosses the bridge."""
    if names := services.peers.split_peers():
        raise Conflict(
            "ring_conflict",
            f"a split is in progress: this agent has another shard count than {', '.join(names)},"
            " and cannot hand over all of its data",
            hint="split the remaining regions first",
        )


def _last_uploads(services: Services, agent: RingAgent) -> dict[str, list[str]]:
    """The uploads that no other active agent is known to make, each with the agents that might."""
    peers = services.queue.state.ring.peers_of(agent.name)
    staying = [peer for peer in peers if peer.status == Status.ACTIVE]
    return {
        upload: [peer.name for peer in staying if peer.uploads is None]
        for upload in UPLOAD_SETTINGS
        if upload in (agent.uploads or ())
        and not any(upload in (peer.uploads or ()) for peer in staying)
    }


def _upload_warnings(services: Services, agent: RingAgent) -> list[str]:
    return [
        f"the ring's {upload} will end unless another agent sets {UPLOAD_SETTINGS[upload]}"
        + (f"; check {', '.join(unknown)}, whose version does not report it" if unknown else "")
        for upload, unknown in _last_uploads(services, agent).items()
    ]


def _check_uploads_continue(services: Services, me: RingAgent) -> None:
    """Raise `ring_conflict` if the ring's backups or archive would certainly end."""
    if ending := [upload for upload, unknown in _last_uploads(services, me).items() if not unknown]:
        settings = " and ".join(UPLOAD_SETTINGS[upload] for upload in ending)
        raise Conflict(
            "ring_conflict",
            f"the ring's {' and '.join(ending)} would end, because only this agent sets {settings}",
            hint=f"set {settings} on a remaining agent and restart it; or pass --force"
            " (`force` in the API) to stop uploading",
        )


def _check_shard_stays(services: Services, me: RingAgent) -> None:
    """Refuse to take a shard out of a region whose other shards run on other machines.

    Raises:
        Conflict: (`ring_conflict`)
    """
    region, shard = services.config.agent.region, services.shards.own
    ring = services.queue.state.ring
    if services.config.ring.machines and not ring.stays_without(me.name, region):
        raise Conflict(
            "ring_conflict",
            f"no other agent in {region} serves shard {shard}; writes for its members and top-N"
            " reads would fail in that region",
            hint="start another agent for that shard first, or use `force` to shut down the region",
        )


class RemoveAgent(Request):
    """The agent to remove."""

    name: str
    options: RemoveRequest = msgspec.field(default_factory=RemoveRequest)


@action("admin", writes=True, placement=_WHERE_KNOWN)
async def remove(context: Context, request: RemoveAgent) -> AgentChangeAnswer:
    """Permanently remove a failed agent from the ring."""
    services, name = context.services, request.name
    options = request.options
    agent = services.queue.state.ring.agent(name)
    if name == services.queue.state.agent:
        raise Conflict(
            "ring_conflict",
            "an agent cannot remove itself",
            hint="use 'tallyring ring leave', or send this request to another agent",
        )
    gone = agent.status == Status.REMOVED
    silent_s = _silent_s(services, name)
    if not gone and not options.force and silent_s is not None and silent_s < DOWN_S:
        raise Conflict(
            "ring_conflict",
            f"agent {name!r} was reachable {silent_s:.0f} s ago; its unreplicated data would be"
            " lost",
            hint="'tallyring ring leave' on that agent keeps its data; force removes it anyway",
        )
    holdings = _holdings(services, agent)
    says = (
        [f"{name} was already removed"] if gone else _removing(services, name, silent_s, holdings)
    )
    change = ChangeAgent(name, Status.REMOVED)
    answer = await _change(services, change, options.dry_run, not gone, says)
    answer.holdings = holdings
    return answer


def _removing(
    services: Services, name: str, silent_s: float | None, holdings: list[HoldingAnswer]
) -> list[str]:
    heard = "has been unreachable since this agent started"
    if silent_s is not None:
        heard = f"was last reached {silent_s:.0f} s ago"
    return [
        f"{name} {heard}",
        *_missing(holdings),
        (
            "its replicated writes still count in every region; unreplicated writes are lost"
            " unless recovered with 'tallyring import --quarantine'"
        ),
        *_split_warnings(services, name),
        *_upload_warnings(services, services.queue.state.ring.agent(name)),
        "its name cannot be reused; with agent.rejoin, it returns under a new name if it runs",
        *_down(services, _others(services, name)),
    ]


def _split_warnings(services: Services, name: str) -> list[str]:
    split_peers = services.peers.split_peers()
    warnings = [TRENDS_LOST] if split_peers else []
    if others := ", ".join(peer for peer in split_peers if peer != name):
        warnings.append(
            f"membership does not replicate between shard counts either: repeat the removal at"
            f" {others}. It is confirmed when the split ends"
        )
    return warnings


class Readdress(Request):
    """An agent and its new URL."""

    name: str
    options: UrlChange


@action("admin", writes=True, placement=_WHERE_KNOWN)
async def readdress(context: Context, request: Readdress) -> AgentChangeAnswer:
    """Change the URL at which peers reach an agent."""
    services, name = context.services, request.name
    options = request.options
    url = options.url.rstrip("/")
    _check_url(url)
    if services.shards.own:  # the request has that of shard 0
        url = url_of(url, services.shards.own)
    agent = services.queue.state.ring.agent(name)
    for other in services.queue.state.ring.active():
        if other.url == url and other.name != name:
            raise Conflict("ring_conflict", f"{url} is the URL of agent {other.name!r}")
    if agent.status == Status.REMOVED:
        raise RemovedAgent(name)
    try:
        answers = await _who_answers(services.peers, url)
    except ExchangeRefused as error:
        says = [f"no agent of this ring responds at {url}: {error}"]
    else:
        if answers != name:
            raise Conflict("ring_conflict", f"agent {answers!r} responds at {url}, not {name!r}")
        says = [f"agent {name!r} responds at {url}"]
    offset = agent.shard - services.shards.own  # the stored URL is that of the announcing shard
    if agent.url == url:
        says.append("peers already use this URL; nothing changes")
    else:
        says += [
            f"peers will use this URL instead of {agent.url}",
            "also update ring.advertise on that agent, which announces it at every start",
        ]
    change = ChangeAgent(name, url=moved_url(url, offset))
    return await _change(services, change, options.dry_run, agent.url != url, says)


async def _who_answers(peers: Peers, url: str) -> str:
    """The name of the agent that answers at a URL, which may be this one.

    Raises:
        ExchangeRefused: none does, or one of another ring.
    """
    call = roster_call(peers.config.ring.name, peers.next_number(), peers.me())
    client = Client.for_agent(peers.config)
    try:
        reply = await client.call(PeerConnection(url), peers.secrets.current(), call)
    except ExchangeRefused as error:
        if error.reason == "self" and error.proven:
            return peers.state.agent
        raise
    finally:
        await client.close()
    return unpack_roster(reply).sender.agent


def _others(services: Services, name: str) -> list[str]:
    return [agent.name for agent in services.peers.others() if agent.name != name]


async def _change(
    services: Services, change: ChangeAgent, dry_run: bool, done: bool, says: list[str]
) -> AgentChangeAnswer:
    """Submit a change, or with `dry_run` say what it would be: `done` if it had an effect."""
    waits = _others(services, change.name)
    if not dry_run:
        receipt = await services.queue.submit(change)
        done = bool(receipt.changed)
        stamps = await services.async_store.read(stamps_of_agents)
        waits = unconfirmed(services, change.name, stamps.get(change.name))
    agent = services.queue.state.ring.agent(change.name)
    return _answer(agent, dry_run, done, says, waits)


def _check_url(url: str) -> None:
    if len(url) > URL_CHARACTERS_MAX:
        raise Malformed(f"url: {len(url)} characters exceeds the limit of {URL_CHARACTERS_MAX}")
    try:
        check_url("url", url)
    except ConfigError as error:
        raise Malformed(f"url: {error.detail}", hint=error.hint) from None


def _answer(
    agent: RingAgent, dry_run: bool, done: bool, says: list[str], waits: list[str]
) -> AgentChangeAnswer:
    status = agent.status.name.lower()
    return AgentChangeAnswer(agent.name, status, agent.url, dry_run, done, says, waits)


def _silent_s(services: Services, name: str) -> float | None:
    """Seconds since an agent was last reached; None if this process never reached it."""
    link = services.peers.link_of(name)
    heard_ms = None if link is None else link.last_success_ms
    return None if heard_ms is None else max(0, services.now_ms() - heard_ms) / 1000


def _down(services: Services, names: Iterable[str]) -> list[str]:
    """A sentence for each of these agents that can't be reached now."""
    awaited = set(names)
    return [
        f"{peer.name} is unreachable ({peer.state}); the change is not fully confirmed until it"
        " reconnects or is removed"
        for peer in services.peers.status()
        if peer.name in awaited and peer.state != "ok"
    ]


def _holdings(services: Services, agent: RingAgent) -> list[HoldingAnswer]:
    """How many of an agent's commits this agent and its peers have."""
    state, peers = services.queue.state, services.peers
    holdings = []
    for inc in agent.incs:
        holdings.append(HoldingAnswer(f"{inc:x}", state.agent, state.vv.get(inc, 0)))
        for other in _others(services, agent.name):
            link = peers.link_of(other)
            vv = peers.view(link.log).vv if link is not None and link.log else None
            commits = None if vv is None else vv.get(inc, 0)
            holdings.append(HoldingAnswer(f"{inc:x}", other, commits))
    return holdings


def _missing(holdings: list[HoldingAnswer]) -> list[str]:
    """A sentence for each agent that lacks commits which another one has."""
    newest: dict[str, int] = {}
    for held in holdings:
        newest[held.incarnation] = max(newest.get(held.incarnation, 0), held.commits or 0)
    return [
        f"{held.member} has {held.commits} of the {newest[held.incarnation]} known commits of"
        f" incarnation {held.incarnation}; it will receive the rest from its peers"
        for held in holdings
        if held.commits is not None and held.commits < newest[held.incarnation]
    ]
