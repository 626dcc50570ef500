"""Graceful departure from the ring: stop accepting writes, hand over all data, then exit.

agent/replica/departure.py defines what must be handed over before each phase. An agent's status is
a cell that only advances, so a restarted agent resumes its departure.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial

import structlog

from agent.crdt.member_status import Status
from agent.errors import Conflict, Indefinite, Refused, StoreError
from agent.gossip.peers import Peers
from agent.replica.admission import RESEED
from agent.replica.departure import Departure, Phase, current, next_phase, removing
from agent.replica.exchange import PeerView
from agent.replica.membership import Ring
from agent.replica.ring_changes import ChangeAgent
from agent.replica.state import State
from agent.store.committer import Commit

logger = structlog.get_logger()

POLL_S = 0.1
LINGER_S = 5.0  # delay before exit, so that callers polling the status see that it has left


class Leaving:
    """Removes this agent from the ring.

    Args:
        peers: the shared peer state.
        lists_lacking: returns, by peer, how many lists of final standings it has yet to fetch.
        finish_archive: waits until the archive has every accepted entry.
    """

    def __init__(
        self,
        peers: Peers,
        lists_lacking: Callable[[], Awaitable[dict[str, int]]],
        finish_archive: Callable[[], Awaitable[None]],
    ) -> None:
        self._peers, self._lists_lacking = peers, lists_lacking
        self._finish_archive = finish_archive
        self._started = asyncio.Event()
        self._ring: Ring | None = None
        self._departure: Departure | None = None  # once writes are no longer accepted
        self._finals: dict[str, int] = {}  # peers fetch no lists from a removed agent
        self.phase: Phase | None = None
        self._follow_status(peers.state)

    def committed(self, commit: Commit) -> None:
        """Called after each commit. Starts the departure once this agent's status is LEAVING."""
        if commit.state.ring is not self._ring:
            self._follow_status(commit.state)

    def _follow_status(self, state: State) -> None:
        self._ring = state.ring
        me = state.ring.agents.get(state.agent)
        if me is None or self.phase is not None:
            return
        if me.status == Status.LEAVING:
            self._reject_writes()
            self.phase = Phase.DRAINING
            self._started.set()
        elif me.status == Status.REMOVED:
            self._peers.was_removed(f"agent {state.agent!r} was removed from the ring; {RESEED}")

    def _reject_writes(self) -> None:
        detail, hint = "this agent is leaving the ring", "write to another agent"
        self._peers.queue.refusing_clients["leaving"] = partial(
            Conflict, "leaving", detail, hint=hint
        )

    async def leave(self) -> None:
        """Start leaving. Writes that were already accepted are handed over too.

        Raises:
            Conflict: (`ring_conflict`) no peer would remain, so all data would be lost.
            Forbidden: (`removed`) this agent has already left.
            Refused: the writer is busy; writes are accepted again.
        """
        self.check()
        self._reject_writes()
        try:
            await self._peers.queue.submit(ChangeAgent(self._peers.state.agent, Status.LEAVING))
        except Refused:
            if self.phase is None:
                self._peers.queue.refusing_clients.pop("leaving", None)
            raise

    def check(self) -> None:
        """Check that a peer remains in the ring.

        Raises:
            Conflict: (`ring_conflict`)
        """
        if not self._peer_remains():
            raise Conflict(
                "ring_conflict",
                "this is the only remaining agent; leaving would lose the ring's data",
                hint="add another agent first, or stop this agent without leaving",
            )

    def _peer_remains(self) -> bool:
        """Whether a peer remains in the ring; raises an alarm if none does."""
        state = self._peers.state
        remains = state.ring.stays_without(state.agent)
        if remains:
            self._peers.alarms.pop("last_to_leave", None)
        elif self.phase == Phase.DRAINING and "last_to_leave" not in self._peers.alarms:
            self._peers.alarms["last_to_leave"] = detail = (
                "all other agents are also leaving; to avoid data loss, this agent waits until"
                " another agent is added. Start a new agent with this one in its ring.seeds"
            )
            logger.warning("leaving_waits", error=detail)
        return remains

    def lacking(self) -> dict[str, int | None]:
        """The peers that this agent waits for, and how many rows each lacks."""
        lacking = current(self._departure, self._peers.state).lacking(*self._peer_progress())
        for name, finals in self._finals.items():
            lacking[name] = (lacking.get(name) or 0) + finals
        return lacking

    def _peer_progress(self) -> tuple[dict[str, PeerView], set[str]]:
        """Return (each peer's view, the peers that know that this agent was removed)."""
        names = [peer.name for peer in self._peers.others()]
        links = {name: self._peers.link_of(name) for name in names}
        informed = {name for name, link in links.items() if link is not None and link.knows_removal}
        if informed and self.phase == Phase.REMOVING:
            # Unreachable peers learn of the removal from the others. They may have been removed
            # themselves; this agent would no longer learn that, and would wait for them forever.
            names = [name for name, link in links.items() if link and link.state != "down"]
        return {name: self._peers.view_of(name) for name in names}, informed

    async def run(self) -> None:
        """Wait for the departure to start, and return when this agent has left."""
        await self._started.wait()
        logger.info("leaving", waits_for=sorted(self.lacking()))
        while self._peers.queue.clients_wait:  # noqa: ASYNC110 -- drain already accepted writes
            await asyncio.sleep(POLL_S)
        await self._finish_archive()
        while (phase := self._next_phase()) != Phase.LEFT:
            if phase != self.phase and await self._finals_are_handed_over():
                await self._announce_removal()
            await asyncio.sleep(POLL_S)
        self.phase = Phase.LEFT
        logger.info("left_ring")
        await asyncio.sleep(LINGER_S)

    def _next_phase(self) -> Phase:
        """The phase that may begin now."""
        state = self._peers.state
        self._peer_remains()  # for its alarm
        self._departure = current(self._departure, state)
        return next_phase(self._departure, state, *self._peer_progress())

    async def _finals_are_handed_over(self) -> bool:
        """Whether every peer has the rows of the final standings stored on this agent."""
        try:
            self._finals = await self._lists_lacking()
        except StoreError as error:  # the next poll retries
            logger.warning("leaving_waits", error=str(error))
            return False
        return not self._finals

    async def _announce_removal(self) -> None:
        change = ChangeAgent(self._peers.state.agent, Status.REMOVED)
        try:
            receipt = await self._peers.queue.submit(change)
        except (Refused, Indefinite) as error:  # safe to retry: a status only advances
            logger.warning("leaving_waits", error=str(error))
            return
        self._departure = removing(receipt.state)
        self.phase = Phase.REMOVING
