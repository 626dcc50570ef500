"""Decides whether a starting agent keeps its identity (docs/internals/protocol.md). Pure.

An incarnation's slots must never decrease, and its sequence numbers must never be reused. A crash,
a restored file, a disk rollback or a copied folder shows in at least one of these: the database's
clean-shutdown flag, the token next to it, the marker in the region's Redis, or the peers' records.
A new incarnation is always safe, and costs one more slot in each cell that is written later. The
old one is therefore retired whenever a source disagrees or is unreachable.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass
from typing import NamedTuple, TypeAlias

from agent.crdt.member_status import Status
from agent.errors import ExchangeRefused
from agent.replica.exchange import Boot
from agent.replica.membership import Cause, Confirmation, Retirement, Ring
from agent.store.identity import Identity, LastProcess
from agent.store.token import Token

Answer: TypeAlias = Confirmation | ExchangeRefused
"""A peer's record of the starting agent, or the reason why the request failed."""


@dataclass(frozen=True, slots=True)
class Evidence:
    """The inputs of the decision.

    life: the identity and positions that the database records.
    file: identifies the database file.
    token: the token next to that file, if there is one.
    identity_marker: (log, boot) in the region's Redis; None if that is unreachable or has no
        marker.
    boot: the starting process. Its number is one above the database's.
    answers: the responses, by peer.
    system: identifies the running operating system; empty if that is unknown.
    may_lack_commits: whether `has_last_commit` is false.
    may_have_misread: see `Ring.may_have_misread`.
    """

    life: LastProcess
    file: str
    token: Token | None
    identity_marker: tuple[int, int] | None
    boot: Boot
    answers: Mapping[str, Answer]
    system: str = ""
    may_lack_commits: bool = False
    may_have_misread: bool = False

    @property
    def confirmations(self) -> list[Confirmation]:
        """The responses of the peers that sent a confirmation."""
        return [
            response for response in self.answers.values() if isinstance(response, Confirmation)
        ]

    @property
    def process_died(self) -> bool:
        """Whether only the previous process died, while its machine kept running.

        The file then has everything that the process wrote. A snapshot with the machine's memory
        restores all local evidence, so at least one peer must respond: it may know of later writes.
        """
        token = self.token
        same = token is not None and token.system == self.system != ""
        return same and not self.may_lack_commits and bool(self.confirmations)


class StartRecord(NamedTuple):
    """What a starting process writes to its database: the arguments of the store's `begin`."""

    new_log: int | None
    retired_because: Retirement | None
    above: int
    new_inc: int | None
    incomplete: bool


def decide(evidence: Evidence, identity_above: Callable[[int], Identity]) -> StartRecord:
    """Decide which identity a process uses. `identity_above` creates a new one."""
    life, confirmations = evidence.life, evidence.confirmations
    newest_boot = max((a.boot.number for a in confirmations if a.boot != evidence.boot), default=0)
    if life.boot == 0:
        # An identity stored before the first start is in every copy of the file, and returns if the
        # disk is rolled back that far. The first process therefore creates its own.
        new = identity_above(max([life.inc, *(response.newest_inc for response in confirmations)]))
        return StartRecord(new.log, None, newest_boot, new.inc, incomplete=False)
    retirement = why_retired(evidence)
    new_log = None if retirement is None else identity_above(life.inc).log
    return StartRecord(new_log, retirement, newest_boot, None, incomplete=was_set_back(evidence))


def why_retired(evidence: Evidence) -> Retirement | None:
    """Why a used database must not continue its incarnation and log; None if it may."""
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
    if evidence.may_have_misread:  # with a new log, the ranks are filled again from the cells
        return Retirement(Cause.UNCONFIRMED, "the previous release may have misread newer data")
    if marker is None and not evidence.answers:
        detail = "no peer or Redis identity marker is available to confirm the incarnation"
        return Retirement(Cause.UNCONFIRMED, detail)
    if marker is not None and marker != (life.log, life.boot):
        detail = "the region's Redis was last used by another process of this agent"
        return Retirement(Cause.REDIS, detail)
    for name, response in sorted(evidence.answers.items()):
        if isinstance(response, ExchangeRefused):
            return Retirement(
                Cause.UNCONFIRMED, f"{name} did not confirm the incarnation: {response.detail}"
            )
        conflict = _conflict(response, evidence)
        if conflict is not None:
            return conflict._replace(detail=f"{name} {conflict.detail}")
    return None


def _conflict(response: Confirmation, evidence: Evidence) -> Retirement | None:
    life = evidence.life
    if response.seen > life.seq:
        detail = f"has commit {response.seen}, but this database ends at {life.seq}"
    elif response.read_to > life.lsn:
        detail = f"has read the log up to {response.read_to}, but this database ends at {life.lsn}"
    elif _knows_later_boot(response, evidence):
        detail = f"has seen boot {response.boot.number}, but this database ends at {life.boot}"
    elif response.boot.number == life.boot and response.boot.nonce not in (0, life.nonce):
        return Retirement(Cause.COPY, f"has seen another process with boot {life.boot}")
    elif response.newest_inc > life.inc:
        detail = "knows a newer incarnation of this agent"
    else:
        return None
    return Retirement(Cause.BEHIND, detail)


def _knows_later_boot(response: Confirmation, evidence: Evidence) -> bool:
    return response.boot.number > evidence.life.boot and response.boot != evidence.boot


def was_set_back(evidence: Evidence) -> bool:
    """Whether there is evidence that the database lacks writes that its agent acknowledged.

    Such an agent does not claim to have its own region's history until it has read all other logs.
    A crash alone loses no acknowledged write, and an unreachable peer is no evidence.
    """
    life = evidence.life
    marks = [evidence.identity_marker] if evidence.identity_marker is not None else []
    marks += [(evidence.token.log, evidence.token.boot)] if evidence.token is not None else []
    return any(log == life.log and boot > life.boot for log, boot in marks) or any(
        response.seen > life.seq
        or response.read_to > life.lsn
        or _knows_later_boot(response, evidence)
        for response in evidence.confirmations
    )


# --- whether the ring admits the agent -----------------------------------------------------


def peers_to_ask(ring: Ring, agent: str, url: str, seeds: Iterable[str]) -> dict[str, str]:
    """The names of the peers that a starting agent queries, by URL; without peers, its seeds.

    Args:
        url: where peers reach the agent. If the ring records another URL for it, that is queried
            too, without a name, because a copy may be running there.
    """
    targets = {peer.url: peer.name for peer in ring.peers_of(agent)}
    targets = targets or {url: url for url in seeds if url not in ring.former_urls()}
    known = ring.agents.get(agent)
    if known is not None:
        targets.setdefault(known.url, "")
    targets.pop(url, None)
    return targets


class RunningCopy(NamedTuple):
    """Another process with the name of a starting agent.

    answers: whether that process itself responded. If so, the request is not repeated. Peers reject
        an incarnation's older process once a newer one has contacted them, so the running copy
        would switch to a new incarnation, and then yield to the older incarnation that is still
        retrying.
    """

    url: str
    answers: bool


def running_copy(answers: Iterable[Answer], agent: str, url: str) -> RunningCopy | None:
    """The running copy of a starting agent, according to the responses; None if there is none."""
    reported = None
    for response in answers:
        if isinstance(response, Confirmation):
            if response.other_url not in ("", url):
                reported = RunningCopy(response.other_url, answers=False)
        elif response.proven and response.reason == "fork" and response.about[0] == agent:
            return RunningCopy(response.about[2], answers=True)
    return reported


def removed_by(answers: Mapping[str, Answer]) -> str:
    """The name of a peer that reports this agent as removed; empty if none does."""
    for name, response in sorted(answers.items()):
        if isinstance(response, Confirmation) and response.status == Status.REMOVED:
            return name
    return ""
