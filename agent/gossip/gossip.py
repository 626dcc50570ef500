"""Gossip loop: exchanges with each peer at the interval, and soon after a write.

The rules of an exchange are in agent/replica/exchange.py. The event loop owns everything here;
only large messages are read and packed on the readers' threads.
"""

from __future__ import annotations

import asyncio
from collections.abc import Iterable
from dataclasses import replace
from random import Random

import structlog

from agent.crdt.member_status import Status
from agent.errors import DamagedCell, ExchangeRefused, Indefinite, Refused, TallyringError
from agent.gossip import schedule
from agent.gossip.client import Client
from agent.gossip.exchange_client import ExchangeClient, FetchRecord
from agent.gossip.peer_connection import DOWN_S, SUSPECT_S, PeerConnection
from agent.gossip.peers import Peers
from agent.replica.exchange import ChunkLimits
from agent.replica.membership import Ring
from agent.replica.ring_changes import CaughtUp
from agent.replica.state import State
from agent.scheduling import batching
from agent.scheduling.background_loop import is_set_within
from agent.store.committer import Commit

logger = structlog.get_logger()


class Gossip:
    """Exchanges state with peers until it is cancelled.

    Args:
        peers: the shared peer state.
        client: sends the calls.
        limits: the size limits of a chunk.
        random: for jitter and fan-out only.
        fetch_record: see `ExchangeClient`.
    """

    def __init__(
        self,
        peers: Peers,
        client: Client,
        limits: ChunkLimits,
        random: Random,
        fetch_record: FetchRecord,
    ) -> None:
        self._peers = peers
        self._settings = peers.config.gossip
        self._queue = peers.queue
        self._now_ms = peers.now_ms
        self._random = random
        self._seeds = peers.seeds
        # Failing peers must not occupy the slots of responsive ones.
        self._in_flight = asyncio.Semaphore(self._settings.in_flight_max)
        self._failing_in_flight = asyncio.Semaphore(max(1, self._settings.in_flight_max // 4))
        self._poke_at: asyncio.TimerHandle | None = None
        self._own_commits = 0  # the commits so far that need an early exchange
        self._new_links = asyncio.Event()
        self._ring: Ring | None = None  # as of the newest commit
        self._exchange_client = ExchangeClient(peers, client, limits, fetch_record)

    async def run(self) -> None:
        """Exchange with peers until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._peers.pauses.run())
            running: dict[str, asyncio.Task[None]] = {}
            while True:
                self._refresh_links()
                for url, link in self._peers.links.items():
                    if url not in running:
                        running[url] = tasks.create_task(self._call_when_due(link))
                for url in [url for url in running if url not in self._peers.links]:
                    running.pop(url).cancel()
                self._make_due(self._peers.links.values())
                await self._seeds.note_owners(self._queue.state.ring)
                await self._check_own_state()
                self._new_links.clear()
                pause_s = schedule.jittered(self._settings.interval_s, self._random)
                await is_set_within(self._new_links, pause_s)

    async def _check_own_state(self) -> None:
        """Record when this agent has caught up, and correct its membership record."""
        state, peers = self._queue.state, self._peers
        try:
            if not (state.caught_up or peers.unread()):
                await self._queue.submit(CaughtUp())
            me = state.ring.agents.get(state.agent)
            if me is None or me.status != Status.ACTIVE or "fork" in self._queue.refusing_clients:
                return
            link = peers.links.get(me.url)
            if me.url in self._seeds.own_urls:
                # An earlier record can win the merge after a restore, or after a concurrent change
                # of the URL at another agent.
                announcement = replace(peers.announcement(), url=me.url)
                recorded = me.features, me.shards, me.uploads
                if recorded != (announcement.features, announcement.shards, announcement.uploads):
                    await self._queue.submit(announcement)
            elif link is not None and (link.failures or link.exchanges):
                logger.warning("own_address_corrected", former_url=me.url)
                await self._queue.submit(peers.announcement())
        except (Refused, Indefinite) as error:  # writer busy or failing; the next check retries
            logger.warning("own_state_not_stored", error=str(error))

    def _refresh_links(self) -> None:
        """Keep one connection for each peer's URL, and for the seeds that may know other agents.

        A seed is retried until it has been reached, even if peers respond. Otherwise, agents that
        share a temporarily unreachable seed could find each other and remain a separate ring. After
        that, a seed is called while its agent does not respond at the recorded URL, because the
        new URL may be at the end of a long log. All seeds are retried whenever no peer responds.
        """
        state = self._queue.state
        names = {peer.url: peer.name for peer in state.ring.peers_of(state.agent)}
        now = asyncio.get_running_loop().time()
        responding = {
            link.name
            for link in self._peers.links.values()
            if link.url in names
            and link.last_success is not None
            and now - link.last_success < DOWN_S
        }
        isolated, silent = not responding, {*names.values()} - responding
        reached = {url for url, name in self._seeds.reached.items() if name not in silent}
        settled = set() if isolated else reached | self._seeds.without_shard
        for url in self._seeds.urls - state.ring.former_urls() - settled:
            names.setdefault(url, "")
        me = state.ring.agents.get(state.agent)
        if me is not None:  # another agent may respond at that URL: see _check_own_state
            names.setdefault(me.url, "")
        # A hostname shared by agents, such as a load balancer's, may reach another one next time.
        for url in {self._peers.config.advertise} if isolated else self._seeds.own_urls:
            names.pop(url, None)
        self._peers.links = {
            url: self._peers.links.get(url) or PeerConnection(url, name, began=now)
            for url, name in names.items()
        }
        for url, name in names.items():  # a name that the peer itself reported wins
            self._peers.links[url].name = self._peers.links[url].name or name

    def _make_due(self, links: Iterable[PeerConnection]) -> None:
        """Mark the chosen connections as due for an exchange, except those in backoff."""
        now = asyncio.get_running_loop().time()
        ready = [link for link in links if link.not_before <= now]
        ready.sort(key=lambda link: link.last_success or 0.0)
        for link in schedule.chosen(ready, self._settings.fanout_all_max, self._random):
            link.due.set()

    def committed(self, commit: Commit) -> None:
        """Called after each commit. Schedules one early exchange for all commits until it starts.

        Rows received from peers trigger it only if a round does not include every peer. Otherwise
        they are sent at the regular interval, or by the agent that wrote them.
        """
        self._peers.wake_waiters()
        if commit.state.ring is not self._ring:
            self._ring = commit.state.ring
            self._ring_changed(commit.state)
        links = self._peers.links.values()
        is_urgent = commit.own or (commit.rows and len(links) > self._settings.fanout_all_max)
        if not is_urgent:
            return
        self._own_commits += 1
        if self._poke_at is not None or all(link.due.is_set() for link in links):
            return
        self._poke_at = asyncio.get_running_loop().call_later(self._settings.poke_s, self._poke)

    def _ring_changed(self, state: State) -> None:
        """Connect to new agents soon."""
        known = self._peers.links.keys() | self._seeds.own_urls
        if any(agent.url not in known for agent in state.ring.active()):
            self._new_links.set()

    def _poke(self) -> None:
        """Call the peers, except those that were called since the last commit.

        A needless exchange would make the next waiting request wait for its round trip.
        """
        self._poke_at = None
        links = self._peers.links.values()
        self._make_due(link for link in links if link.own_commits_seen < self._own_commits)

    async def _call_when_due(self, link: PeerConnection) -> None:
        """Exchange with one peer whenever it is due: one exchange at a time."""
        loop = asyncio.get_running_loop()
        gap = batching.Gap(self._settings.poke_s)
        while True:
            await link.due.wait()
            await self._collect_rows(link)
            if (self._peers.waiters or link.wants_turn) and (gap_s := gap.left_s()):
                await asyncio.sleep(gap_s)
            gap.begin()
            link.due.clear()
            link.own_commits_seen = self._own_commits
            semaphore = self._failing_in_flight if link.failures_in_a_row else self._in_flight
            try:
                async with semaphore:
                    has_more = await self._exchange_client.exchange(link)
                if link.failure_log.is_failing:
                    logger.info("exchange_works_again", peer=link.name or link.url)
                link.failure_log.succeeded()
                link.succeeded(loop.time(), self._now_ms())
                if link.url in self._seeds.urls and link.name in self._queue.state.ring.agents:
                    self._seeds.reached[link.url] = link.name
                if has_more:
                    link.due.set()  # requeue behind the other peers
            except ExchangeRefused as error:
                if error.reason == "self" and error.proven:
                    await self._seeds.reached_self(link.url)
                self._failed(link, error)
                if error.reason in schedule.PROBED_ERRORS:
                    await self._wait_until_reachable(link)
            except DamagedCell as error:
                self._peers.found_damage(error.key)
                self._failed(link, error)
            except Refused as error:  # rejected by the local writer; the peer did respond
                self._failed(link, error, answered=True)
            except TallyringError as error:
                self._failed(link, error)

    async def _collect_rows(self, link: PeerConnection) -> None:
        """Delay a due exchange under sustained writes, unless a client waits for replication.

        The peer's own exchanges carry the rows meanwhile and extend the delay. It ends after one
        interval, because only a caller learns clock offsets and acknowledgements.
        """
        clock = asyncio.get_running_loop().time
        deadline_s = clock() + self._settings.interval_s
        while not (self._peers.waiters or link.wants_turn):
            remaining_s = min(link.batches_until, deadline_s) - clock()
            if remaining_s < batching.TIMER_RESOLUTION_S:
                return
            link.rescheduled.clear()
            await is_set_within(link.rescheduled, remaining_s)

    async def _wait_until_reachable(self, link: PeerConnection) -> None:
        """Probe a peer until it responds or calls. A probe does not wait for the previous one.

        After an outage, exchanges resume at once. If only they fail, their backoff continues.
        """
        failures = link.failures
        period_s = min(schedule.PROBE_S, self._settings.backoff_max_s)
        probes: set[asyncio.Task[None]] = set()
        link.reachable.clear()
        async with asyncio.TaskGroup() as tasks:
            while not await is_set_within(
                link.reachable, schedule.jittered(period_s, self._random)
            ):
                probes.add(probe := tasks.create_task(self._probe(link)))
                probe.add_done_callback(probes.discard)
            was_hanging = len(probes) > 1
            for probe in probes:
                probe.cancel()
        now = asyncio.get_running_loop().time()
        if link.failures > failures or was_hanging:
            link.failures_in_a_row, link.not_before = min(link.failures_in_a_row, 1), now
            # The peer is about to pull: a push would duplicate its first chunk.
            link.pulls_until = max(link.pulls_until, now + min(period_s, self._settings.interval_s))
        if link.not_before <= now:
            link.due.set()
        else:
            link.due.clear()

    async def _probe(self, link: PeerConnection) -> None:
        try:
            await self._exchange_client.probe(link)
        except ExchangeRefused as error:
            if error.reason in schedule.PROBED_ERRORS:
                self._failed(link, error)
                return
        link.reachable.set()

    def _failed(
        self, link: PeerConnection, error: TallyringError, *, answered: bool = False
    ) -> None:
        link.failed(error, self._now_ms())
        backoff_max_s = self._settings.backoff_max_s
        if answered:  # only local writes are failing, so do not report the peer as unreachable
            link.reached(asyncio.get_running_loop().time(), self._now_ms())
            backoff_max_s = min(backoff_max_s, SUSPECT_S / 2)
        backoff_s = schedule.backoff_s(link.failures_in_a_row, backoff_max_s, self._random)
        link.not_before = asyncio.get_running_loop().time() + backoff_s
        link.failure_log.failed(error, peer=link.name or link.url)
