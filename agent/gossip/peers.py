"""State of all peers, shared by the exchange client and server.

All of it is in memory only and owned by the event loop.
"""

from __future__ import annotations

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable, Sequence
from functools import partial
from importlib.metadata import version

from cachetools import LRUCache

from agent.config import Config
from agent.crdt.cell import Key
from agent.crdt.member_status import Status
from agent.errors import Conflict, ExchangeRefused, Forbidden
from agent.gossip.backlogs import Backlogs
from agent.gossip.incidents import AlarmName, Incidents, Restarts
from agent.gossip.peer_connection import DOWN_S, Joiner, PeerConnection
from agent.gossip.ring_secret import Secrets
from agent.gossip.seeds import Seeds
from agent.replica.admission import RESEED, CopyRuns, Removed, consequence_of, yields_to_copy
from agent.replica.exchange import (
    Boot,
    Cursor,
    PeerView,
    Reply,
    Request,
    Sender,
    Times,
    answered,
    heard_reply,
    heard_request,
    is_beyond_head,
)
from agent.replica.membership import Cause, RingAgent, uploads_of
from agent.replica.ring_changes import Announce, RetireIncarnation
from agent.replica.state import State
from agent.scheduling.pauses import Pauses
from agent.scheduling.ring_clock import RingClock
from agent.shards import ShardId
from agent.store.async_store import AsyncStore
from agent.store.commit_queue import CommitQueue
from agent.store.token import read_token

VERSION = version("tallyring")  # read once, because that parses the package metadata
FIRST_NUMBER = 1_000_000  # first call number; above those of the calls made during startup
DAMAGED_MAX = 10_000  # corrupt cells tracked; a scrub finds the others again
VIEWS_MAX = 512  # peer processes tracked; all of them are authenticated
JOINING = "joining"  # the cause for which clients are rejected until `Peers.joined` is set
REJOIN = (
    "it rejoins under a new name when it restarts and reaches a seed, and restarts by itself within"
    " minutes. Stop it to keep it out of the ring"
)


class Peers:
    """The connections to peers, what each of them has, and this agent's own identity.

    Args:
        config: settings of this agent.
        secrets: the ring's secrets.
        queue: where chunks are submitted and the newest state is found.
        async_store: where snapshots are read.
        clock: the ring's clock, as this agent knows it.
        local_shards: all shards of this machine.
        region_alarms: returns this region's alarms. Exchanges send them to the peers' status.
        dropping: whether cells are being deleted here, which makes the fingerprint meaningless.
    """

    def __init__(
        self,
        config: Config,
        secrets: Secrets,
        queue: CommitQueue,
        async_store: AsyncStore,
        clock: RingClock,
        local_shards: Sequence[int],
        region_alarms: Callable[[], Sequence[str]],
        dropping: Callable[[], bool],
    ) -> None:
        self.config = config
        self._local_shards = tuple(local_shards or config.served) if config.ring.shards > 1 else ()
        self.secrets = secrets
        self.queue = queue
        self.async_store = async_store
        self.clock = clock
        self.now_ms = clock.now_ms
        self.links: dict[str, PeerConnection] = {}
        # By incarnation at another shard count, the commit up to which its rows have arrived.
        self.bridged: dict[int, int] = {}
        self.refused = Counter[str]()
        self.alarms: dict[AlarmName, str] = {}  # active alarms and their messages
        self.region_alarms, self.dropping = region_alarms, dropping
        self.incidents = Incidents()
        self._restarts = Restarts(self.incidents)
        token = read_token(config.agent.data_dir)
        starts_ms = () if token is None else token.starts
        self._restarts.check(config.name, [ms / 1_000 for ms in starts_ms])
        self.joining: dict[str, Joiner] = {}
        self.seeds = Seeds(config)
        self.backlogs = Backlogs(config.gossip.request_timeout_s)
        self.pauses = Pauses(self.backlogs.restart_after_pause)
        self.joined = asyncio.Event()  # see agent/startup/joining.py
        self.joined.set()
        # By peer: the process that last reported its time zones, and those that differ here.
        self.differing_zones: dict[str, tuple[Boot, list[str]]] = {}
        self._views: LRUCache[int, PeerView] = LRUCache(VIEWS_MAX)
        self._number = FIRST_NUMBER
        self._progressed = asyncio.Event()  # see `wake_waiters`
        self.waiters = 0  # the requests that wait for an exchange
        # The projector's side of `request_turn_of`, in the called agent and in the caller.
        self.take_turn: Callable[[], Awaitable[None]] = partial(asyncio.sleep, 0)
        self.turn_taken: Callable[[], None] = lambda: None
        # Corrupt cells awaiting repair, each with the error of the last attempt.
        self.damaged: dict[Key, str] = {}
        self.damage_found: Callable[[], None] = lambda: None

    # --- this agent ------------------------------------------------------------------------

    @property
    def state(self) -> State:
        """The newest durable state."""
        return self.queue.state

    def me(self) -> Sender:
        """This process, as it identifies itself in messages."""
        state = self.queue.state
        return Sender(state.agent, state.inc, state.log, state.boot)

    def times(self) -> Times:
        """By agent, the time up to which the newest state has its writes."""
        state = self.queue.state
        return state.times if self.queue.is_revising else state.times_at(self.now_ms())

    def check_joined(self) -> None:
        """Raise `busy` while this agent lacks the ring's data."""
        if not self.joined.is_set():
            self.queue.check_refusing(from_client=True)

    def announcement(self) -> Announce:
        """This agent's announcement to the ring."""
        region, url = self.config.agent.region, self.config.advertise
        uploads = uploads_of(self.config)
        return Announce(region, url, VERSION, shards=self._local_shards, uploads=uploads)

    def next_number(self) -> int:
        """Return a call number greater than all previous ones."""
        self._number += 1
        return self._number

    def found_damage(self, key: Key) -> None:
        """Record a corrupt cell and trigger its repair."""
        if len(self.damaged) < DAMAGED_MAX:
            self.damaged.setdefault(key, "")
        self.damage_found()

    async def check_reader(self, name: str, cursor: Cursor | None) -> None:
        """Retire the incarnation if a peer has read past the end of this agent's log."""
        me = self.me()
        if not is_beyond_head(cursor, me, self.state.lsn):
            return
        # What it read may be durable but not yet published here, so check the database.
        if is_beyond_head(
            cursor, me, await self.async_store.read(lambda snapshot: snapshot.newest_lsn)
        ):
            await self.queue.submit(
                RetireIncarnation(
                    me.inc,
                    Cause.BEHIND,
                    f"{name} has read past the end of this agent's log",
                )
            )

    async def take_consequence(self, rejection: ExchangeRefused) -> None:
        """Act on what a peer's rejection says about this agent."""
        match consequence_of(rejection, self.state):
            case RetireIncarnation() as retirement:
                await self.queue.submit(retirement)
            case Removed(detail):
                self.was_removed(detail)
            case CopyRuns(inc, url):
                self.met_copy(inc, url)

    def was_removed(self, detail: str) -> None:
        """Reject all writes, because the ring has removed this agent."""
        hint = RESEED
        if self.config.agent.rejoin:
            hint = REJOIN
            detail = f"agent {self.state.agent!r} was removed from the ring; {hint}"
        self.alarms["removed"] = detail
        self.queue.refusing_clients["removed"] = partial(
            Forbidden, detail, code="removed", hint=hint
        )

    def met_copy(self, inc: int, url: str) -> None:
        """Report a running copy of this agent; the newer incarnation stops accepting writes."""
        state = self.queue.state
        where = f" at {url}" if url else ""
        detail = (
            f"another agent named {state.agent!r} is running{where}; agent names must be unique"
        )
        self.incidents.note(
            "twin",
            f"{detail}. Stop either that agent (incarnation {inc:x}) or this one ({state.inc:x}),"
            " and restart the remaining one if it rejects writes",
        )
        if yields_to_copy(state, inc):
            hint = (
                "once 'tallyring ring status' shows nothing to send, stop this agent and give it a"
                " unique name and an empty data_dir"
            )
            self.queue.refusing_clients["fork"] = partial(Conflict, "fork", detail, hint=hint)

    # --- what peers have -------------------------------------------------------------------

    def others(self) -> list[RingAgent]:
        """The ring's agents that are not removed, excluding this one."""
        state = self.queue.state
        return state.ring.peers_of(state.agent)

    def link_of(self, name: str) -> PeerConnection | None:
        """The connection to an agent."""
        return next((link for link in self.links.values() if link.name == name), None)

    def is_in_contact(self, name: str) -> bool:
        """Whether an exchange with an agent has succeeded in the last few seconds."""
        link = self.link_of(name)
        return link is not None and link.last_success is not None and link.state == "ok"

    def at_other_counts(self) -> list[str]:
        """The peers that have another shard count, because a split is in progress."""
        return sorted(link.name for link in self.links.values() if link.bridge)

    def split_peers(self) -> list[str]:
        """As `at_other_counts`, plus unreached peers that only an ancestor shard has announced."""
        shard = ShardId.of(self.config.ring.name).shard
        unsplit = {agent.name for agent in self.others() if agent.shard != shard}
        return sorted(unsplit.union(self.at_other_counts()))

    def has_bridged(self) -> bool:
        """Whether a split is in progress, and the logs of all peers were read to the end."""
        bridges = {link.name: link.bridge for link in self.links.values() if link.bridge}
        read = self.logs_read() | {
            name for name, each in bridges.items() if each.read_s is not None
        }
        return bool(bridges) and all(agent.name in read for agent in self.others())

    def view(self, log: int) -> PeerView:
        """What is known of the peer's process that writes a log."""
        return self._views.get(log, PeerView())

    def view_of(self, name: str) -> PeerView:
        """What is known of a peer's process, by the agent's name."""
        link = self.link_of(name)
        return PeerView() if link is None else self.view(link.log)

    def heard_request(self, request: Request) -> PeerView:
        """Update the view of a request's sender."""
        self._record_sender(request.sender)
        link = self.link_of(request.sender.agent)
        if link is not None:
            link.alarms = request.alarms
        return self._store_view(
            request.sender.log, heard_request(self.view(request.sender.log), request)
        )

    def answered(self, request: Request, reply: Reply) -> None:
        """Record what a reply to a peer contained."""
        log = request.sender.log
        self._store_view(log, answered(self.view(log), reply))

    def heard_reply(self, link: PeerConnection, request: Request, reply: Reply) -> PeerView:
        """Update the view of a reply's sender."""
        self._record_sender(reply.sender)
        log = reply.sender.log
        link.log = log
        if reply.head:
            link.times, link.behind = reply.chunks[-1].times or {}, reply.behind or {}
            link.told_ms = self.now_ms()
        return self._store_view(log, heard_reply(self.view(log), request, reply))

    def _record_sender(self, sender: Sender) -> None:
        zones = self.differing_zones.get(sender.agent)
        if zones is not None and zones[0] != sender.boot:  # restarted, possibly with other tzdata
            del self.differing_zones[sender.agent]
        if sender.agent in self.queue.state.ring.agents:
            self._restarts.heard(sender, asyncio.get_running_loop().time())

    def _store_view(self, log: int, view: PeerView) -> PeerView:
        self._views[log] = view
        self.wake_waiters()
        return view

    # --- what peers have of this agent -----------------------------------------------------

    def rows_behind(self, name: str) -> int | None:
        """How many entries of this log a peer has not acknowledged; None if unknown."""
        state = self.queue.state
        return self.view_of(name).behind(state.log, state.lsn)

    def behind(self) -> dict[str, int]:
        """By peer, how many entries of this log it has not acknowledged."""
        backlogs = {
            link.name: self.rows_behind(link.name) for link in self.links.values() if link.name
        }
        return {name: rows for name, rows in backlogs.items() if rows is not None}

    def holds(self, name: str, inc: int, seq: int) -> bool:
        """Whether a peer has acknowledged that it stored a commit durably."""
        return self.view_of(name).covers({inc: seq})

    # --- requests that wait for an exchange ------------------------------------------------

    async def replicated(self, inc: int, seq: int, timeout_s: float) -> bool:
        """Wait until an agent in another region has stored a commit durably; False on timeout."""

        def is_replicated() -> bool:
            return any(self.holds(name, inc, seq) for name in self._names_in_other_regions())

        names = self._names_in_other_regions()
        links = [link for link in self.links.values() if link.name in names]
        return await self._exchange_until(is_replicated, links, timeout_s)

    async def received(self, inc: int, is_stored: Callable[[], bool], timeout_s: float) -> bool:
        """Wait until `is_stored` reports a commit of an incarnation; False on timeout.

        It is requested from the agent that made it or, if that is unknown or failing, from all.
        """
        origin = self.state.ring.agent_of.get(inc)
        links = [link for link in self.links.values() if link.is_working]
        origins = [link for link in links if link.name == origin]
        return await self._exchange_until(is_stored, origins or links, timeout_s)

    def request_turn_of(self, name: str) -> None:
        """Send the newest commits to the agent that projects, and have it project them at once."""
        if (link := self.link_of(name)) is not None and link.is_working:
            link.wants_turn = True
            link.call_now()

    def wake_waiters(self) -> None:
        """Call this after a commit, and after a change of a peer's view or of `bridged`."""
        if self.waiters:
            self._progressed.set()
            self._progressed = asyncio.Event()

    async def _exchange_until(
        self, is_done: Callable[[], bool], links: Iterable[PeerConnection], timeout_s: float
    ) -> bool:
        """Start exchanges now. Should they not suffice, later ones do not wait to collect rows."""
        if is_done():
            return True
        for link in links:
            if link.is_working:
                link.call_now()
        self.waiters += 1
        try:
            async with asyncio.timeout(timeout_s):
                while not is_done():
                    await self._progressed.wait()
        except TimeoutError:
            return False
        finally:
            self.waiters -= 1
        return True

    def _names_in_other_regions(self) -> list[str]:
        region = self.config.agent.region
        active = (agent for agent in self.others() if agent.status == Status.ACTIVE)
        return [agent.name for agent in active if agent.region != region]

    # --- what this agent has of its peers --------------------------------------------------

    def unread(self) -> list[str]:
        """The peers or seeds that a new or restored agent awaits; see `State.awaited`."""
        return self.state.awaited(self.logs_read(), self.awaited_seeds())

    def is_behind(self) -> bool:
        """Whether this agent cannot store its peers' writes, or has yet to catch up with them."""
        self.pauses.check()
        if self.queue.refusing:
            self.backlogs.restart()
            return bool(self.others())
        if self.backlogs.has_ended:
            return False
        return self.backlogs.remain({name: self.link_of(name) for name in self._peer_names()})

    def awaited_seeds(self) -> list[str]:
        """The seeds that must respond before this agent certifies final standings."""
        return self.seeds.awaited(self.state.ring)

    def logs_read(self) -> set[str]:
        """The agents whose logs were read to the end since this process started."""
        return {link.name for link in self.links.values() if link.has_read}

    def awaits_first_log(self) -> bool:
        """Whether this process has caught up with no peer yet, although one may be reachable."""
        links = (self.link_of(agent.name) for agent in self.others())
        return not self.logs_read() and any(link is None or link.state == "ok" for link in links)

    def heard_clock(self, agent: str, its_ms: int, took_ms: int) -> int:
        """Record a peer's clock reading, and return how far it is ahead of this machine's."""
        return self.clock.hear(agent, its_ms, took_ms, self._peer_names())

    def confirmed_ms(self) -> int | None:
        """The time if it is confirmed, otherwise None; see agent/scheduling/ring_clock.py."""
        return self.clock.confirmed_ms(self._peer_names())

    def _peer_names(self) -> list[str]:
        return [agent.name for agent in self.others()]

    # --- status ----------------------------------------------------------------------------

    def status(self) -> list[PeerConnection]:
        """The connection state of every peer, sorted by name."""
        cursors = self.queue.state.cursors
        for link in self.links.values():
            cursor = cursors.get(link.log)
            link.cursor = None if cursor is None else Cursor(link.log, cursor.lsn)
            link.rows_behind = self.rows_behind(link.name)
        return sorted(self.links.values(), key=lambda link: (link.name, link.url))

    def joiners(self) -> list[Joiner]:
        """The new agents that are downloading a snapshot from this one, sorted by name."""
        cutoff_s = asyncio.get_running_loop().time() - DOWN_S
        self.joining = {name: each for name, each in self.joining.items() if each.heard > cutoff_s}
        return [self.joining[name] for name in sorted(self.joining)]
