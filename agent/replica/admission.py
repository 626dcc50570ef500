"""Admission of peers: decides whose messages an agent takes. Pure.

The agent (agent/gossip) and the simulator (cluster/simulator) decide by these functions, and carry
out what follows: over HTTP and SQLite, or in virtual time.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import TypeAlias

from cachetools import LRUCache

from agent.errors import ExchangeRefused
from agent.replica.exchange import Boot, Sender
from agent.replica.membership import Cause, Confirmation
from agent.replica.ring_changes import RetireIncarnation
from agent.replica.state import State

CALLERS_MAX = 4096  # processes remembered; each has proven the secret
NUMBERS_BEHIND_MAX = 1024  # how far calls of one process may pass each other on the way
COPY_RETURNS = 3  # fewer may be delayed requests of a dead process
COPY_SILENT_S = 120.0  # a copy that is silent for this long has stopped; well above the backoff
HEARD_LATELY_S = 5.0
RESEED = (
    "reseed the agent with an empty data_dir and a new name; recover its unreplicated data with"
    " 'tallyring import --quarantine'"
)


@dataclass(slots=True)
class _Returns:
    """How often a process has called again after `rival`, the nonce of another of its name."""

    rival: int
    last_s: float
    count: int = 0


@dataclass(slots=True)
class _Process:
    """A process that has called: its highest number, and when it last called.

    seen: which of the NUMBERS_BEHIND_MAX numbers up to the highest one were here, as bits.
    """

    number: int
    heard_s: float
    returns: _Returns | None = None
    seen: int = 0

    def take(self, number: int) -> bool:
        """Take in a number; returns whether it is new. Calls in flight may pass each other."""
        behind = self.number - number
        if behind < 0:
            kept = self.seen << -behind if -behind < NUMBERS_BEHIND_MAX else 0
            self.seen = (kept | 1) % 2**NUMBERS_BEHIND_MAX
            self.number = number
            return True
        if behind >= NUMBERS_BEHIND_MAX or self.seen >> behind & 1:
            return False
        self.seen |= 1 << behind
        return True

    def returned(self, rival: int, now_s: float) -> None:
        """Count a call that follows one of `rival`. Another rival or a pause restarts the count."""
        returns = self.returns
        if returns is None or returns.rival != rival or now_s - returns.last_s >= COPY_SILENT_S:
            returns = self.returns = _Returns(rival, now_s)
        returns.count += 1
        returns.last_s = now_s


class Callers:
    """The processes that have called an agent: admits each call once, and detects copies."""

    def __init__(self, url: str) -> None:
        self._url = url
        self._processes: LRUCache[tuple[str, int], _Process] = LRUCache(CALLERS_MAX)
        self._latest: LRUCache[str, int] = LRUCache(CALLERS_MAX)

    def admit(
        self, state: State, sender: Sender, number: int, now_s: float, *, confirms: bool = False
    ) -> None:
        """Accept a proven call once.

        Args:
            number: of the call: each process numbers its calls.
            now_s: of a clock that only goes on.
            confirms: whether the caller asks for a confirmation. Then it is answered though it was
                removed or is an older process, and draws the consequence itself.

        Raises:
            ExchangeRefused: `self` for this very process, `fork` for a copy of this agent or of the
                sender, `removed`, `stale_boot` for an older process, `replay` for a known number.
        """
        if sender.boot == state.boot:
            raise ExchangeRefused("self", "this agent called itself")
        if is_copy(state, sender):
            raise ExchangeRefused(
                "fork",
                f"agent name {sender.agent!r} is already in use; configure a unique name and a"
                " separate data_dir",
                about=(state.agent, state.inc, self._url),
            )
        if not confirms:
            if state.ring.was_removed(sender.agent):
                detail = f"agent {sender.agent!r} was removed from the ring; {RESEED}"
                raise ExchangeRefused("removed", detail, about=(sender.agent, sender.inc, ""))
            check_process(state, sender)
        key = (sender.agent, sender.boot.nonce)
        known = key in self._processes
        process = self._processes.setdefault(key, _Process(-1, now_s))
        if not process.take(number):
            raise ExchangeRefused("replay", f"message {number} was already received")
        process.heard_s = now_s
        latest = self._latest.get(sender.agent, sender.boot.nonce)
        if known and latest != sender.boot.nonce:
            process.returned(latest, now_s)
        self._latest[sender.agent] = sender.boot.nonce

    def alternates(self, sender: Sender) -> bool:
        """Whether the sender's last call alternated with those of a copy: both are running."""
        process = self._processes[sender.agent, sender.boot.nonce]
        returns = process.returns
        if returns is None or returns.count < COPY_RETURNS or returns.last_s < process.heard_s:
            return False
        rival = self._processes.get((sender.agent, returns.rival))
        theirs = rival.returns if rival else None
        return theirs is not None and theirs.count >= COPY_RETURNS

    def copies_heard(self, sender: Sender, now_s: float) -> set[int]:
        """The other processes of the sender's name, by nonce, that have called within seconds."""
        return {
            nonce
            for name, nonce in list(self._processes)
            if name == sender.agent
            and nonce != sender.boot.nonce
            and now_s - self._processes[name, nonce].heard_s < HEARD_LATELY_S
        }


def is_copy(state: State, sender: Sender) -> bool:
    """Whether a message comes from another process of this agent's name."""
    return sender.agent == state.agent and sender.boot != state.boot


def gives_way(state: State, inc: int) -> bool:
    """Whether this agent stops taking writes for a copy that writes as `inc`: the younger does."""
    return state.inc > inc


def check_process(state: State, sender: Sender) -> None:
    """Refuse (`stale_boot`, `fork`) a sender of whose incarnation a newer process was heard of."""
    fence, about = state.fences.get(sender.inc), (sender.agent, sender.inc, "")
    if fence is None or sender.boot >= fence:
        return
    if sender.boot.number < fence.number:
        raise ExchangeRefused(
            "stale_boot",
            f"boot {sender.boot.number} of agent {sender.agent!r} was superseded by boot"
            f" {fence.number} of incarnation {sender.inc:x}",
            about=about,
        )
    raise ExchangeRefused(
        "fork",
        f"two processes write as agent {sender.agent!r}, incarnation {sender.inc:x}; stop one and"
        " give it a unique name and a separate data_dir",
        about=about,
    )


def confirmation(
    state: State, sender: Sender, before: Boot, *, copy_runs: bool, now_ms: int | None = None
) -> Confirmation:
    """What an agent knows of a process that starts.

    Args:
        state: after the sender's older processes were fenced off.
        before: the newest process of its incarnation before that.
        copy_runs: whether a copy of the sender was heard lately.
        now_ms: what this machine's clock shows.
    """
    member, reading = state.ring.agents.get(sender.agent), state.cursors.get(sender.log)
    return Confirmation(
        seen=max(state.seen.get(sender.inc, 0), state.vv.get(sender.inc, 0)),
        boot=before,
        newest_inc=state.ring.newest_inc(sender.agent),
        read_to=0 if reading is None else reading.lsn,
        status=None if member is None else member.status,
        other_url=member.url if copy_runs and member is not None else "",
        now_ms=now_ms,
    )


@dataclass(frozen=True, slots=True)
class Removed:
    """The ring has removed this agent: it takes no more writes."""

    detail: str


@dataclass(frozen=True, slots=True)
class CopyRuns:
    """A copy of this agent is running and writes as another incarnation."""

    inc: int
    url: str


Consequence: TypeAlias = RetireIncarnation | Removed | CopyRuns


def consequence_of(refusal: ExchangeRefused, state: State) -> Consequence | None:
    """What a peer's refusal says about this agent; None where it says nothing."""
    agent, inc, url = refusal.about
    if not refusal.proven or agent != state.agent:
        return None
    match refusal.reason:
        case "removed":
            return Removed(refusal.detail)
        case "stale_boot" if inc == state.inc:
            return RetireIncarnation(inc, Cause.BEHIND, refusal.detail)
        case "fork" if inc == state.inc:
            return RetireIncarnation(inc, Cause.COPY, refusal.detail)
        case "fork" if url:  # else it is about the sender, whose incarnation is over already
            return CopyRuns(inc, url)
        case _:
            return None
