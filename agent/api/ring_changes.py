"""Changes of the ring by an operator: leave, remove, change a URL."""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from itertools import chain

import msgspec
from msgspec import UNSET, UnsetType

from agent.api.call import Call
from agent.api.http.auth import ASKED_AGENT, CALLER
from agent.api.http.route import Route
from agent.api.queries import SHARD
from agent.api.ring import stamps_of_agents, unconfirmed
from agent.api.services import Services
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
from agent.replica.membership import RingAgent
from agent.replica.ring_changes import ChangeAgent
from agent.shards import url_of

URL_CHARACTERS_MAX = 500


class HoldingAnswer(msgspec.Struct):
    """How many commits of an incarnation an agent has for sure; null if unknown."""

    incarnation: str
    member: str
    commits: int | None


class AgentChangeAnswer(msgspec.Struct):
    """A change of the ring, or with `dry_run` what it would be.

    changed: whether anything changes.
    says: what happens, as sentences.
    waits_for: the active agents that have not confirmed it.
    holdings: of a removal: what each agent has of the removed agent's commits.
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
    """Make this agent leave the ring; `force`: also where it leaves a region without a shard."""

    dry_run: bool = False
    force: bool = False


class RemoveRequest(msgspec.Struct, forbid_unknown_fields=True):
    """Remove an agent from the ring; `force` removes one that was reached recently."""

    dry_run: bool = False
    force: bool = False


class UrlChange(msgspec.Struct, forbid_unknown_fields=True):
    """Change the URL under which an agent is reached."""

    url: str
    dry_run: bool = False


def _merged(_: Call, parts: Sequence[AgentChangeAnswer | None]) -> AgentChangeAnswer:
    """The change in all shards that the agent is in, as the first of them tells it."""
    known = [part for part in parts if part is not None]
    first = known[0]
    first.changed = any(part.changed for part in known)
    first.waits_for = sorted({*chain(*(part.waits_for for part in known))})
    return first


@Route(
    "POST",
    "/v1/ring/leave",
    "admin",
    (LeaveRequest,),
    body_required=False,
    query=(SHARD,),
    codes=("ring_conflict", "removed"),
    merge=_merged,
    lacking=("unknown_agent",),
)
async def leave(call: Call) -> AgentChangeAnswer:
    """Make this agent leave the ring, once every peer has all its data.

    This only begins it; GET /v1/ring shows the progress.
    """
    services = call.services
    request = await call.decode(LeaveRequest, optional=True)
    if call.query["shard"] is not None and CALLER in call.request.headers:
        # Another agent of the region may serve that shard as well, and would leave instead.
        raise Malformed(
            f"shard: {services.shards.own} is not that of the process that was asked",
            hint="ask its own: its port is that of shard 0 plus its number",
        )
    me = services.queue.state.ring.agent(services.queue.state.agent)
    asked = call.request.headers.get(ASKED_AGENT, me.name)
    if asked != me.name:  # it was not reached in this shard, or does not serve it; this one stays
        if asked in services.queue.state.ring.names():
            raise Unavailable(
                "busy",
                f"{asked} can't be reached in shard {services.shards.own}, and would stay there",
                hint="try again when that process is back; or name each `shard` that is to leave",
            )
        raise NotFound("unknown_agent", f"{me.name} was not asked to leave")
    services.leaving.check()
    if not request.force:
        _check_shard_stays(services, me)
    if me.status == Status.REMOVED:
        raise RemovedAgent(me.name)
    if not request.dry_run:
        await services.leaving.leave()
        me = services.queue.state.ring.agent(me.name)
    waits = services.leaving.lacking()
    says = [
        "clients' writes are refused here with 409 'leaving', for good",
        *_down(services, waits),
        (
            "once every other agent has everything, this agent is removed from the ring and ends;"
            " what it counted stays in every region"
        ),
        (
            "the region's Redis keeps the ranks as they were and is no longer kept up to date,"
            " unless another agent of the region is there"
        ),
    ]
    return _answer(me, request.dry_run, True, says, list(waits))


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
            f"no other agent of {region} has shard {shard}: entries of its members would be"
            " refused there, and tops with them",
            hint="start another agent with that shard first; or use `force` to end the region",
        )


@Route(
    "POST",
    "/v1/ring/members/{name}/remove",
    "admin",
    (RemoveRequest,),
    body_required=False,
    codes=("unknown_agent", "ring_conflict"),
    merge=_merged,
    lacking=("unknown_agent",),
)
async def remove(call: Call) -> AgentChangeAnswer:
    """Remove a dead agent from the ring for good."""
    services, name = call.services, call.path("name")
    request = await call.decode(RemoveRequest, optional=True)
    agent = services.queue.state.ring.agent(name)
    if name == services.queue.state.agent:
        raise Conflict(
            "ring_conflict",
            "an agent does not remove itself",
            hint="'tallyring ring leave' hands over everything first; or ask another agent",
        )
    gone = agent.status == Status.REMOVED
    silent_s = _silent_s(services, name)
    if not gone and not request.force and silent_s is not None and silent_s < DOWN_S:
        raise Conflict(
            "ring_conflict",
            f"agent {name!r} was heard from {silent_s:.0f} s ago: data that only this agent"
            " holds would be lost",
            hint="'tallyring ring leave' at that agent loses nothing; force removes it all the"
            " same",
        )
    holdings = _holdings(services, agent)
    says = (
        [f"{name} was removed already"] if gone else _removing(services, name, silent_s, holdings)
    )
    change = ChangeAgent(name, Status.REMOVED)
    answer = await _change(services, change, request.dry_run, not gone, says)
    answer.holdings = holdings
    return answer


def _removing(
    services: Services, name: str, silent_s: float | None, holdings: list[HoldingAnswer]
) -> list[str]:
    heard = "has not been heard from since this agent started"
    if silent_s is not None:
        heard = f"was last heard from {silent_s:.0f} s ago"
    return [
        f"{name} {heard}",
        *_missing(holdings),
        (
            "what other agents have received of it still counts in every region; what only it had"
            " is lost, unless 'tallyring import --quarantine' reads its file"
        ),
        "it is refused when it comes back, and its name is not used again",
        *_down(services, _others(services, name)),
    ]


@Route(
    "PUT",
    "/v1/ring/members/{name}/url",
    "admin",
    (UrlChange,),
    codes=("unknown_agent", "ring_conflict", "removed"),
    merge=_merged,
    lacking=("unknown_agent",),
)
async def readdress(call: Call) -> AgentChangeAnswer:
    """Change the URL under which the ring reaches an agent."""
    services, name = call.services, call.path("name")
    request = await call.decode(UrlChange)
    url = request.url.rstrip("/")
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
        says = [f"no agent of this ring answers at {url} now: {error}"]
    else:
        if answers != name:
            raise Conflict("ring_conflict", f"agent {answers!r} answers at {url}, not {name!r}")
        says = [f"agent {name!r} answers at {url}"]
    if agent.url == url:
        says.append("its peers call it there already: nothing changes")
    else:
        says += [
            f"its peers call it there instead of {agent.url}",
            "set ring.advertise in its own configuration as well: it announces that at each start",
        ]
    change = ChangeAgent(name, url=url)
    return await _change(services, change, request.dry_run, agent.url != url, says)


async def _who_answers(peers: Peers, url: str) -> str:
    """The name of the agent that answers at a URL, which may be this one.

    Raises:
        ExchangeRefused: none does, or one of another ring.
    """
    call = roster_call(peers.config.ring.name, peers.next_number(), peers.me())
    client = Client(peers.config.gossip)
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
        stamps = await services.readers.read(stamps_of_agents)
        waits = unconfirmed(services, change.name, stamps.get(change.name))
    agent = services.queue.state.ring.agent(change.name)
    return _answer(agent, dry_run, done, says, waits)


def _check_url(url: str) -> None:
    if len(url) > URL_CHARACTERS_MAX:
        raise Malformed(f"url: {len(url)} characters, at most {URL_CHARACTERS_MAX}")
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
        f"{peer.name} can't be reached ({peer.state}): it has to come back, or be removed,"
        " before all agents have confirmed"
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
        f" incarnation {held.incarnation}; it gets the others from agents that have them"
        for held in holdings
        if held.commits is not None and held.commits < newest[held.incarnation]
    ]
