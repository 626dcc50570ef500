"""Which agents delay the final of a window, and at which step."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable
from enum import StrEnum
from typing import Literal, NamedTuple, TypeAlias

from agent.boards.finals.protocol import DIGEST_BYTES, Final
from agent.crdt.slot import Kind

Stage: TypeAlias = Literal["open", "closed", "settled", "frozen", "certified"]
"""How far an agent is with a window."""


class Lack(StrEnum):
    """The next step of the agents that delay a final, in order."""

    CLOSE = "close"  # the window
    SETTLE = "settle"  # say the digest of their standings
    AGREE = "agree"  # have the standings that most others have
    FREEZE = "freeze"  # copy them
    CERTIFY = "certify"  # say that all have frozen the same
    NOTHING = "nothing"


class Waits(NamedTuple):
    """The agents that delay a final, and their next stage."""

    lack: Lack
    agents: tuple[str, ...] = ()


def waits_of(
    final: Final,
    agents: Iterable[str],
    closed: Callable[[str], bool],
    unsettled: Iterable[str] = (),
) -> Waits:
    """The agents that delay the version that is being made.

    Args:
        agents: of the ring, those that are not removed.
        closed: whether an agent has closed the window.
        unsettled: the agents whose entries another shard is waiting for.
    """
    if final.certified_by(()):
        return Waits(Lack.NOTHING)
    names = sorted(agents)
    if votes := final.votes(names):
        undecided = tuple(name for name in names if name not in votes)
        return Waits(Lack.FREEZE, undecided) if undecided else Waits(Lack.CERTIFY, tuple(names))
    required = final.required(names)
    if behind := {name for name in required if not closed(name)}.union(final.required(unsettled)):
        return Waits(Lack.CLOSE, tuple(sorted(behind)))
    digests = {name: final.said(Kind.DIGEST, name) for name in required}
    most = Counter(digests.values()).most_common(1)[0][0] if digests else None
    frozen = {name: (final.said(Kind.FROZEN, name) or b"")[:DIGEST_BYTES] for name in required}
    steps: tuple[tuple[Lack, Callable[[str], bool]], ...] = (
        (Lack.SETTLE, lambda name: digests[name] is not None),
        (Lack.AGREE, lambda name: digests[name] == most),
        (Lack.FREEZE, lambda name: frozen[name] == most),
    )
    for lack, done in steps:
        if delaying := tuple(name for name in required if not done(name)):
            return Waits(lack, delaying)
    return Waits(Lack.CERTIFY, tuple(required))


def stage_of(final: Final, agent: str, *, closed: bool) -> Stage:
    """How far one agent is with the newest version of a final."""
    if (final.version, agent) in final.certificates:
        return "certified"
    if not closed:
        return "open"
    if final.said(Kind.FROZEN, agent):
        return "frozen"
    return "closed" if final.said(Kind.DIGEST, agent) is None else "settled"
