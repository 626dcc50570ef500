"""Leaves out rules of finals, by patches of the agent's functions.

Each is a patch of the product's functions where the simulated agents use them, but for K, which is
in the rim.
"""

from __future__ import annotations

from collections.abc import Callable, Collection, Iterable
from dataclasses import replace
from typing import Any

from agent.boards.finals.protocol import Final, Step, content_digest, next_step
from agent.boards.windows.retention_marks import RetentionMarks
from agent.finals import steps
from agent.replica.final_marks import SetFinalMark
from agent.retention import expiry
from agent.retention.due import find_due
from tests.simulator import full_scan

FINAL_RULES = {
    "M": "each agent writes a mark when it closes a window",
    "G": "a certificate needs equal digests",
    "K": "a process looks at its clock before its first write",
    "2": "a frozen agent thaws if one that has not frozen has something else",
    "3": "a copy is frozen only if its window has not changed since",
    "4": "a digest says who has to agree",
    "5": "a digest is said once the vector covers all close marks",
    "6": "an agent whose disk was lost says nothing before it has read all other logs",
}
SLOW_MS = 3_000  # rule K left out: for how long a process goes by an older time, and how much older

Changes = list[tuple[object, str, object]]
NextStep = Callable[..., Step]


def changes() -> dict[str, Changes]:
    """By rule, what is put in the place of what, to leave it out."""
    return {
        "M": [
            (RetentionMarks, "settled", lambda *_: True),
            (steps, "next_step", _alone(next_step)),
        ],
        "G": [(steps, "next_step", _alone(next_step))],
        "2": [(steps, "next_step", _never_thawing(next_step))],
        "3": [(steps, "mark_of_digest", _whatever_has_come(steps.mark_of_digest))],
        "4": [(steps, "content_digest", _without_names(content_digest))],
        "5": [(RetentionMarks, "settled", _closed_by_all)],
        "6": [
            (steps, "may_say", _as_if_complete(steps.may_say, 2)),
            (expiry, "find_due", _as_if_complete(find_due, 1)),
            (full_scan, "find_due", _as_if_complete(find_due, 1)),
        ],
    }


def _closed_by_all(
    marks: RetentionMarks, series: bytes, window: str, members: Iterable[str], _vv: object
) -> bool:
    """Rule 5 left out: a close mark suffices, even if the vector does not cover it."""
    return all(marks.closed_by(name, series, window) for name in members)


def _alone(original: NextStep) -> NextStep:
    """Rules G and M left out: nobody waits for what others say."""

    def alone(final: Final, agent: str, members: Collection[str], *rest: object) -> Step:
        mine = [name for name in members if name == agent]
        return original(final, agent, mine, *rest)

    return alone


def _never_thawing(original: NextStep) -> NextStep:
    def frozen(*arguments: object) -> Step:
        step = original(*arguments)
        return Step.WAIT if step == Step.THAW else step

    return frozen


def _whatever_has_come(original: Callable[..., SetFinalMark]) -> Callable[..., SetFinalMark]:
    def said(*arguments: object) -> SetFinalMark:
        return replace(original(*arguments), lsn=None)

    return said


def _without_names(original: Callable[..., bytes]) -> Callable[..., bytes]:
    def digest(version: int, _required: Iterable[str], *rest: object, **named: object) -> bytes:
        return original(version, [], *rest, **named)

    return digest


def _as_if_complete(original: Callable[..., object], state_at: int) -> Callable[..., object]:
    def call(*arguments: Any, **named: object) -> object:
        state = replace(arguments[state_at], caught_up=True)
        return original(*arguments[:state_at], state, *arguments[state_at + 1 :], **named)

    return call
