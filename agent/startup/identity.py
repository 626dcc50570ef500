"""Decides whether a starting agent keeps its identity (protocol rules ID2 and ID3). Pure.

An incarnation's slots must never go backwards, and its numbers never be used twice. Whatever a
crash, a restored file, a rolled back disk or a copied folder did, it shows in one of these: the
file's own mark of a clean end, the token beside it, the marker in the region's Redis, or what the
peers know. A new incarnation is always safe: it costs one more slot for each cell that is written
later. So the old one is retired wherever something does not agree, or can't be asked.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from agent.crdt.member_status import Status
from agent.errors import ExchangeRefused
from agent.replica.exchange import Boot
from agent.replica.membership import Cause, Confirmation, Retirement, Ring
from agent.store.identity import Identity, Life
from agent.store.token import Token

Answer: TypeAlias = Confirmation | ExchangeRefused
"""What a peer knows of the starting agent, or why it did not say."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """Everything that the decision is made from.

    life: what the file says.
    file: which file it is.
    token: what lies beside it, if anything does.
    identity_marker: (log, boot) in the region's Redis; None where it can't be asked or has none.
    boot: the process that starts: its number is one above the file's.
    answers: by peer.
    system: the running system that the file is on; empty where that can't be known.
    """

    life: Life
    file: str
    token: Token | None
    identity_marker: tuple[int, int] | None
    boot: Boot
    answers: Mapping[str, Answer]
    system: str = ""

    @property
    def confirmations(self) -> list[Confirmation]:
        """The answers of the peers that have answered."""
        return [answer for answer in self.answers.values() if isinstance(answer, Confirmation)]

    @property
    def process_died(self) -> bool:
        """Whether only the last process ended, and the machine that it ran on goes on.

        Everything that it wrote is in the file then. A copy that was put in its place may have the
        same inode, so at least one peer has to answer, which would know of later writes.
        """
        token = self.token
        same = token is not None and token.system == self.system != ""
        return same and bool(self.confirmations)


class StartRecord(NamedTuple):
    """What a starting process writes into its file: the arguments of the store's `begin`."""

    new_log: int | None
    retired_because: Retirement | None
    above: int
    new_inc: int | None
    incomplete: bool


def decide(evidence: Evidence, identity_above: Callable[[int], Identity]) -> StartRecord:
    """Decide under which identity a process runs; `identity_above` makes a fresh one."""
    life, answers = evidence.life, evidence.confirmations
    heard_of = max((a.boot.number for a in answers if a.boot != evidence.boot), default=0)
    if life.boot == 0:
        # What a file holds before its first process is in every copy of it, and comes back when a
        # disk is put back to then: so the process itself brings its identity.
        new = identity_above(max([life.inc, *(answer.newest_inc for answer in answers)]))
        return StartRecord(new.log, None, heard_of, new.inc, incomplete=False)
    why = why_retired(evidence)
    new_log = None if why is None else identity_above(life.inc).log
    return StartRecord(new_log, why, heard_of, None, incomplete=was_set_back(evidence))


def why_retired(evidence: Evidence) -> Retirement | None:
    """Why a used file's incarnation and log may not go on; else None."""
    life, token, marker = evidence.life, evidence.token, evidence.identity_marker
    if life.retired_because is not None:
        return life.retired_because
    if not life.clean and not evidence.process_died:
        return Retirement(Cause.UNCLEAN, "the previous process did not shut down cleanly")
    if token is None:
        return Retirement(Cause.FILE, "the data directory has no identity token")
    if (token.log, token.boot) != (life.log, life.boot):
        detail = "the identity token belongs to a different database"
        return Retirement(Cause.FILE, detail)
    if token.file != evidence.file:
        return Retirement(Cause.FILE, "the database is a copy")
    if marker is None and not evidence.answers:
        detail = "no peer or Redis identity marker is available to confirm the incarnation"
        return Retirement(Cause.UNCONFIRMED, detail)
    if marker is not None and marker != (life.log, life.boot):
        detail = "the region's Redis was last used by another process of this agent"
        return Retirement(Cause.REDIS, detail)
    for name, answer in sorted(evidence.answers.items()):
        if isinstance(answer, ExchangeRefused):
            return Retirement(
                Cause.UNCONFIRMED, f"{name} did not confirm the incarnation: {answer.detail}"
            )
        objection = _objection(answer, evidence)
        if objection is not None:
            return objection._replace(detail=f"{name} {objection.detail}")
    return None


def _objection(answer: Confirmation, evidence: Evidence) -> Retirement | None:
    life = evidence.life
    if answer.seen > life.seq:
        detail = f"has commit {answer.seen}, but this database ends at {life.seq}"
    elif answer.read_to > life.lsn:
        detail = f"has read the log up to {answer.read_to}, but this database ends at {life.lsn}"
    elif _knows_later_boot(answer, evidence):
        detail = f"has seen boot {answer.boot.number}, but this database ends at {life.boot}"
    elif answer.boot.number == life.boot and answer.boot.nonce not in (0, life.nonce):
        return Retirement(Cause.COPY, f"has seen another process with boot {life.boot}")
    elif answer.newest_inc > life.inc:
        detail = "knows a newer incarnation of this agent"
    else:
        return None
    return Retirement(Cause.BEHIND, detail)


def _knows_later_boot(answer: Confirmation, evidence: Evidence) -> bool:
    return answer.boot.number > evidence.life.boot and answer.boot != evidence.boot


def was_set_back(evidence: Evidence) -> bool:
    """Whether something shows that this file lacks what its agent has acknowledged.

    Such an agent does not claim to hold its own region's past until it has read all other logs. A
    crash alone takes nothing that was acknowledged, and silence shows nothing.
    """
    life = evidence.life
    marks = [evidence.identity_marker] if evidence.identity_marker is not None else []
    marks += [(evidence.token.log, evidence.token.boot)] if evidence.token is not None else []
    return any(log == life.log and boot > life.boot for log, boot in marks) or any(
        answer.seen > life.seq or answer.read_to > life.lsn or _knows_later_boot(answer, evidence)
        for answer in evidence.confirmations
    )


# --- whether the ring takes the agent in ---------------------------------------------------


def peers_to_ask(ring: Ring, agent: str, url: str, seeds: Iterable[str]) -> dict[str, str]:
    """The peers that a starting agent asks, by URL; else its seeds.

    Args:
        url: where peers reach the agent. Where the ring has another one for it, that is asked as
            well, without a name: a copy may answer there.
    """
    targets = {peer.url: peer.name for peer in ring.peers_of(agent)}
    targets = targets or {url: url for url in seeds if url not in ring.former_urls()}
    known = ring.agents.get(agent)
    if known is not None:
        targets.setdefault(known.url, "")
    targets.pop(url, None)
    return targets


class RunningCopy(NamedTuple):
    """Another process of a starting agent's name.

    answers: whether it has answered itself. Then it is not asked again: its peers refuse the older
        process of an incarnation once the newer one has asked them, so it would take another one,
        and give way to the older incarnation that still asks.
    """

    url: str
    answers: bool


def running_copy(answers: Iterable[Answer], agent: str, url: str) -> RunningCopy | None:
    """The running copy of a starting agent, by what its peers say; else None."""
    heard = None
    for answer in answers:
        if isinstance(answer, Confirmation):
            if answer.other_url not in ("", url):
                heard = RunningCopy(answer.other_url, answers=False)
        elif answer.proven and answer.reason == "fork" and answer.about[0] == agent:
            return RunningCopy(answer.about[2], answers=True)
    return heard


def removed_by(answers: Mapping[str, Answer]) -> str:
    """The peer that says that this agent was removed; else empty."""
    for name, answer in sorted(answers.items()):
        if isinstance(answer, Confirmation) and answer.status == Status.REMOVED:
            return name
    return ""
