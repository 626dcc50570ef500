"""Says why certification cannot proceed, where the status of the peers does not explain it."""

from __future__ import annotations

from collections.abc import Collection

from agent.boards.finals.blockers import Lack
from agent.boards.finals.protocol import Final
from agent.finals.parts import outdated_agents
from agent.finals.steps import PendingWindow, is_undecided, waits
from agent.replica.features import BAND_TOTALS, SEATS
from agent.replica.state import State

LIST_MISSING = (
    "no reachable agent has the rows of a certified window; start an agent that has them, restore a"
    " backup or run 'tallyring certify --revise'"
)


def of_restore(unread: Collection[str]) -> str:
    """The obstacle of an agent that has yet to read the logs of these unreachable peers."""
    names = _named(unread)
    return names and (
        f"this agent is new or restored, and closes no window until it has read the log of {names};"
        f" bring {names} back, run 'tallyring ring remove' if it is lost, or, at another agent, run"
        f" 'tallyring certify --all --without' for {names} and this agent"
    )


def of_wait(space: bytes, window: PendingWindow, final: Final, state: State) -> str:
    """The obstacle of a window that waits; empty if there is none."""
    if not is_undecided(space, final, state):
        return ""
    if outdated := outdated_agents(state, window.others or ()):
        return f"a sharded ring certifies nothing until it is upgraded: {_named(outdated)}"
    needed = SEATS if final.in_force is None else BAND_TOTALS
    if window.differ_since is not None and (outdated := state.ring.agents_lacking(needed)):
        return f"revisions, and leagues with vacant seats, wait for an upgrade: {_named(outdated)}"
    if window.others is None:
        return window.error
    lack, agents = waits(space, final, state, window.others)
    if final.absent and lack == Lack.CLOSE:
        return (
            f"a deadline has passed, but {_named(agents)} has not closed the window; see its"
            f" status, or run 'tallyring certify --all --without' for"
            f" {_named({*agents, *final.absent})}"
        )
    return ""


def _named(agents: Collection[str]) -> str:
    return ", ".join(sorted(agents))
