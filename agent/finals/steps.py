"""Decides an agent's next action towards a window's final standings. It does no I/O.

Invariant: an agent freezes its own copy only if every required agent has published its digest.

1. It waits until it has all entries that those agents accepted before closing (`may_say`).
2. It sums its standings once, and then updates the sum with each commit (`DigestSum`).
3. It publishes the digest, again after each change, until all digests are equal.
4. It copies the standings. The copy is discarded unless it still has that digest.
5. It freezes the copy and certifies it, by the protocol in agent/boards/finals/protocol.py.
"""

from __future__ import annotations

from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TYPE_CHECKING, NamedTuple, TypeAlias

from agent.boards.bans import Bans
from agent.boards.catalog import BoardWindow
from agent.boards.definition import Definition
from agent.boards.finals.blockers import Waits, waits_of
from agent.boards.finals.protocol import (
    DIGEST_BYTES,
    Certificate,
    Final,
    FrozenCopy,
    Step,
    certifiable,
    content_digest,
    frozen_body,
    frozen_copy,
    next_step,
    rewards_in,
    vote_body,
    vote_in,
)
from agent.boards.finals.rows import SUM_MODULUS
from agent.boards.windows.retention_marks import series_window_of
from agent.crdt.slot import Kind
from agent.finals.deadline import deadline_ms, elected, vote_to_join
from agent.finals.parts import WindowShare, all_agents, are_settled, has_exact_ties, total_of
from agent.limits import BODY_BYTES_MAX
from agent.replica.final_marks import SetFinalMark, is_seated
from agent.replica.state import State

if TYPE_CHECKING:  # the decisions need no store
    from agent.store.committer import Commit

DISAGREE_S = 300.0  # digests that differ for this long raise an alarm


class Copied(NamedTuple):
    """A copy that was made: its hash, and the lsn of the snapshot that it was made from."""

    hash: bytes
    lsn: int


@dataclass(slots=True)
class DigestSum:
    """The sum of the digests of a window's members: read once, then updated by each commit.

    erased: the number of erased names when it was read; another erasure invalidates it.
    grouped_by: the definition whose groupings it covers; None if that has none.
    lsn: of the snapshot that it was read from; None during the read.
    usable: false during the read, and after a commit whose effect on the sum is unknown.
    """

    erased: int
    grouped_by: Definition | None = None
    total: int = 0
    lsn: int | None = None
    usable: bool = False
    _changes: list[tuple[int, int | None]] = field(default_factory=list)

    def add(self, lsn: int, added: int | None) -> None:
        """Apply a commit's change to the sum; None if the change is unknown."""
        if self.lsn is None:
            self._changes.append((lsn, added))
        elif added is None:  # a deletion has the lsn of the commit before it
            self.usable = self.usable and lsn < self.lsn
        elif lsn > self.lsn:
            self.total = (self.total + added) % SUM_MODULUS

    def read(self, total: int, lsn: int) -> None:
        """Start from a snapshot's sum, and apply the commits that followed the snapshot."""
        self.total, self.lsn, self.usable = total, lsn, True
        changes, self._changes = self._changes, []
        for changed_lsn, added in changes:
            self.add(changed_lsn, added)


@dataclass(slots=True)
class PendingWindow:
    """What a process knows of a closed window that it has not certified yet.

    sum: None until the window is settled.
    copied: digest -> the copy that was made of it.
    inherited: the hashes of the lists that preceded this process's first copy. They stay until the
        window is certified here, because a rolled-back database may lack their certificate.
    bans: the bans that this agent's published digest covers.
    bans_checked: the `basis` of the last KeepOut that was carried out.
    state: its certification state at the last step, as the API names it.
    waits: the agents that it waits for.
    differ_since: since when all digests have been published but differ; by a steady clock.
    fetching: whether the rows of its certificate are still missing.
    error: why its last copy, or the last query of the other shards, failed.
    copy_after_s: when a failed copy may be repeated; by a steady clock.
    obstacle: what an operator has to resolve; see obstacles.py.
    others: the other shards' last responses; None if one did not respond.
    """

    sum: DigestSum | None = None
    copied: dict[bytes, Copied] = field(default_factory=dict)
    inherited: frozenset[bytes] | None = None
    bans: Bans | None = None
    bans_checked: tuple[bytes, int] | None = None
    state: str = "closed"
    waits: tuple[str, ...] = ()
    differ_since: float | None = None
    fetching: bool = False
    error: str = ""
    obstacle: str = ""
    copy_after_s: float = 0.0
    others: Sequence[WindowShare] | None = ()

    def begin_sum(self, state: State, board_window: BoardWindow | None = None) -> DigestSum:
        """Start collecting commits for a new sum. The caller must then call its `read`."""
        self.sum = DigestSum(len(state.erased), board_window and _grouped_by(board_window))
        return self.sum

    def has_sum(self, state: State, board_window: BoardWindow) -> bool:
        """Whether the sum is known, for the present erasures and groupings."""
        if self.sum is None or not self.sum.usable or self.sum.erased != len(state.erased):
            return False
        # By identity: groupings that were removed and added again may have missed changes.
        return self.sum.grouped_by is _grouped_by(board_window)

    def said(self, step: Step, *, stored: bool) -> None:
        """Discard the copy that a step has shown to be out of date."""
        if step == Step.THAW or (step == Step.FREEZE and not stored):
            self.copied.clear()

    def disagrees(self, now_s: float) -> bool:
        """Whether digests have differed for too long."""
        return self.differ_since is not None and now_s - self.differ_since >= DISAGREE_S


def _grouped_by(board_window: BoardWindow) -> Definition | None:
    return board_window.definition if board_window.definition.groups else None


def follow(pending: Mapping[bytes, PendingWindow], commit: Commit) -> None:
    """Apply a commit to the sums of closed windows."""
    if commit.repaired:
        for window in pending.values():
            window.sum = None  # a repair does not report the old values, so read it again
    for outcome in commit.outcomes:
        for space, added in outcome.late.items():
            known = pending.get(space)
            if known is not None and known.sum is not None:
                known.sum.add(outcome.state.lsn, added)


# --- actions -------------------------------------------------------------------------------


class Wait(NamedTuple):
    """Nothing can be done until another agent publishes a mark."""


class Finish(NamedTuple):
    """The window is certified here: remove all copies but those of these hashes."""

    kept: frozenset[bytes]


class MakeKey(NamedTuple):
    """Make the ring's key for hashing names."""


class SumStandings(NamedTuple):
    """Read the sum over the digests of the window's standings."""

    window: BoardWindow


class KeepOut(NamedTuple):
    """Before a revision, disqualify the members whom only the expiry of a ban would let in.

    basis: the hash of the current list, and the `hidden_sum` of the revision.
    """

    window: BoardWindow
    final: Final
    basis: tuple[bytes, int]


class CopyStandings(NamedTuple):
    """Copy the standings that have this digest.

    base: the list that a revision replaces; None for the first version, or if that list is lost.
    """

    window: BoardWindow
    final: Final
    state: State
    key: bytes
    digest: bytes
    others: Sequence[WindowShare] = ()
    base: Certificate | None = None

    def fits(self, total: int) -> bool:
        """Whether standings with this sum, over all shards, have the digest."""
        terms = self.window, self.final, self.state, self.key, total, self.others, self.base
        return digest_now(*terms) == self.digest


class FetchRows(NamedTuple):
    """Fetch the rows of a certificate that this agent did not make."""

    certificate: Certificate


class Say(NamedTuple):
    """Publish a mark. `certificate` is set if the mark is a certificate."""

    step: Step
    mark: SetFinalMark
    certificate: Certificate | None = None


Action: TypeAlias = (
    Wait | Finish | MakeKey | SumStandings | KeepOut | CopyStandings | FetchRows | Say
)


def next_action(
    space: bytes,
    pending: PendingWindow,
    final: Final,
    stored: Mapping[bytes, int],
    state: State,
    *,
    may_publish: bool = True,
    unreachable: Collection[str] = (),
    lost: Collection[bytes] = (),
) -> Action:
    """An agent's next action for a window.

    Args:
        pending: on a sharded ring, the caller keeps its `others` current.
        final: the marks that the agents have published for the window.
        stored: by hash, the number of rows of each complete list in this agent.
        may_publish: false while the agent's clock or its knowledge of the ring is in doubt. It then
            publishes no digest and no vote.
        unreachable: the agents whose lists cannot be fetched now.
        lost: the hashes of the lists that no agent has provided. A revision does without them.
    """
    final = final if gets_final(space, state) else final.ended()
    board_window, key, digest = state.catalog.window_of(space), state.erased.key, None
    current = final.in_force
    base = None if current is None or current.hash in lost else current
    if board_window is not None and may_publish and may_say(space, final, state):
        if base is not None and base.hash not in stored:
            return FetchRows(base)
        if key is None:
            # Only one agent makes the key, because each erased name is hashed with every key.
            if final.required(state.ring.names())[:1] == [state.agent]:
                return MakeKey()
        elif not pending.has_sum(state, board_window):
            return SumStandings(board_window)
        elif (total := _total(board_window, final, pending, state)) is not None:
            digest, state = _digest_to_say(board_window, final, state, key, pending, total, base)
            if current is not None:
                basis = current.hash, state.bans.hidden_sum(board_window.scope)
                if basis != pending.bans_checked:
                    return KeepOut(board_window, final, basis)
    is_voting = _is_voting(space, final, state)
    if is_voting and not (may_publish and state.caught_up):
        return Wait()
    if (
        is_voting
        and (action := _follow_votes(space, final, stored, state, unreachable)) is not None
    ):
        return action
    if is_voting and final.said(Kind.FROZEN, state.agent):
        return _vote_for_frozen(space, final, stored, state)
    action = _agreement_step(space, pending, final, stored, state, digest, may_publish)
    if isinstance(action, CopyStandings):
        return action._replace(base=base)
    if is_voting and isinstance(action, Say) and action.step == Step.FREEZE:
        assert digest is not None
        proposal = _certificate(action.mark.body, final, state, stored)
        vote = vote_body(digest, proposal._replace(absent=final.absent))
        if len(vote) > BODY_BYTES_MAX:  # too many absent agents to name
            return Wait()
        return Say(Step.FREEZE, replace(action.mark, body=vote))
    return action


def _agreement_step(
    space: bytes,
    pending: PendingWindow,
    final: Final,
    stored: Mapping[bytes, int],
    state: State,
    digest: bytes | None,
    may_publish: bool,
) -> Action:
    """The action for `next_step`, by which all required agents agree on one copy."""
    board_window, key = state.catalog.window_of(space), state.erased.key
    hashes = {of: copy.hash for of, copy in pending.copied.items()}
    step = next_step(final, state.agent, state.ring.names(), digest, hashes, stored)
    match step:
        case Step.WAIT:
            return Wait()
        case Step.DONE:
            return Finish(final.hashes)
        case Step.FETCH:
            assert final.in_force is not None
            return FetchRows(final.in_force)
        case Step.COPY:
            assert board_window is not None
            assert key is not None
            assert digest is not None
            return CopyStandings(board_window, final, state, key, digest, pending.others or ())
        case Step.THAW:
            return Say(step, SetFinalMark(space, Kind.FROZEN, final.version, b""))
        case Step.ADOPT if not may_publish and state.agent in final.excluded:
            return Wait()  # its certificate's time determines how long late entries are kept
        case Step.ADOPT:
            assert final.in_force is not None
            return _say_certificate(step, space, final.in_force)
        case Step.CERTIFY:
            mine = final.said(Kind.FROZEN, state.agent) or b""
            return _say_certificate(step, space, _certificate(mine, final, state, stored))
        case Step.SAY | Step.FREEZE:
            assert digest is not None
            pending.bans = state.bans
            return Say(step, mark_of_digest(step, space, final, state, digest, pending))


def _is_voting(space: bytes, final: Final, state: State) -> bool:
    """Whether votes decide the pending version: by `certify_after`, or once any has been cast."""
    if final.certified_by(()):
        return False
    has_deadline = final.allows_majority and deadline_ms(space, state) is not None
    return has_deadline or bool(final.votes(state.ring.names()))


def _follow_votes(
    space: bytes,
    final: Final,
    stored: Mapping[bytes, int],
    state: State,
    unreachable: Collection[str],
) -> Action | None:
    """What the votes cast so far require; None if this agent may propose its own copy."""
    agents = state.ring.names()
    votes = final.votes(agents)
    if (winner := elected(votes, len(agents), final.version)) is not None:
        if winner.hash not in stored:
            return FetchRows(winner)
        return _say_certificate(Step.CERTIFY, space, winner)
    mine = final.said(Kind.FROZEN, state.agent)
    if mine and frozen_copy(mine).hash not in stored and [*votes.values()].count(mine) < 2:
        # A restore has lost the rows, and no other agent has voted for them.
        return Say(Step.THAW, SetFinalMark(space, Kind.FROZEN, final.version, b""))
    if state.agent in votes or not gets_final(space, state):
        return Wait()
    vote = vote_to_join(votes, frozen_copy(mine).hash if mine else None, stored, unreachable)
    if vote is None or (proposal := vote_in(vote, final.version)) is None:
        return None
    if proposal.hash not in stored:
        return FetchRows(proposal)
    return Say(Step.FREEZE, SetFinalMark(space, Kind.FROZEN, final.version, vote))


def _vote_for_frozen(space: bytes, final: Final, stored: Mapping[bytes, int], state: State) -> Say:
    """Vote for a copy that was frozen before the voting began: a peer may have certified it."""
    mine = final.said(Kind.FROZEN, state.agent) or b""
    vote = vote_body(
        mine[:DIGEST_BYTES], _certificate(mine, replace(final, absent=()), state, stored)
    )
    return Say(Step.FREEZE, SetFinalMark(space, Kind.FROZEN, final.version, vote))


def _say_certificate(step: Step, space: bytes, certificate: Certificate) -> Say:
    mark = SetFinalMark(space, Kind.CERTIFICATE, certificate.version, certificate.packed())
    return Say(step, mark, certificate)


def _total(
    board_window: BoardWindow, final: Final, pending: PendingWindow, state: State
) -> int | None:
    """The sum over all shards; None while one of them is unknown, or may lack entries or seats."""
    assert pending.sum is not None
    if not is_seated(state, board_window.space, pending.sum.total):
        return None
    if pending.others is None or not are_settled(state.ring, pending.others, final):
        return None
    elsewhere = total_of(pending.others, board_window)
    return None if elsewhere is None else pending.sum.total + elsewhere


def _digest_to_say(
    board_window: BoardWindow,
    final: Final,
    state: State,
    key: bytes,
    pending: PendingWindow,
    total: int,
    base: Certificate | None,
) -> tuple[bytes, State]:
    """The digest of the standings, and the state with the bans that it was made with.

    Once all agents have published the same digest, later bans are ignored and apply to the
    certified list instead. Otherwise frequent bans could invalidate every copy before it is frozen.
    """
    others = pending.others or ()
    if pending.bans is not None:
        then = replace(state, bans=pending.bans)
        agreed = digest_now(board_window, final, then, key, total, others, base)
        said = [final.said(Kind.DIGEST, name) for name in final.required(state.ring.names())]
        if said.count(agreed) == len(said):
            return agreed, then
    return digest_now(board_window, final, state, key, total, others, base), state


def mark_of_digest(
    step: Step, space: bytes, final: Final, state: State, digest: bytes, pending: PendingWindow
) -> SetFinalMark:
    """A digest or frozen mark. It is not written if the window has changed since it was read."""
    if step == Step.SAY:
        return SetFinalMark(space, Kind.DIGEST, final.version, digest, state.lsn)
    copy, board_window = pending.copied[digest], state.catalog.window_of(space)
    assert board_window is not None
    agents = (
        tuple(final.required(all_agents(state.ring, pending.others))) if pending.others else None
    )
    review = final.review_of_next(board_window)
    mark = frozen_body(
        digest, FrozenCopy(copy.hash, board_window.definition.score_format, agents, review)
    )
    return SetFinalMark(space, Kind.FROZEN, final.version, mark, copy.lsn)


def _certificate(
    frozen: bytes, final: Final, state: State, stored: Mapping[bytes, int]
) -> Certificate:
    hash_, score_format, agents, review = frozen_copy(frozen)
    required = agents or tuple(final.required(state.ring.names()))
    return Certificate(final.version, hash_, stored[hash_], required, score_format, review=review)


# --- conditions ----------------------------------------------------------------------------


def gets_final(space: bytes, state: State) -> bool:
    """Whether a window gets final standings, and has not expired."""
    board_window = state.catalog.window_of(space)
    return (
        board_window is not None and certifiable(board_window) and not state.marks.collects(space)
    )


def is_closed(space: bytes, agent: str, state: State) -> bool:
    """Whether an agent has closed a window."""
    place = series_window_of(space)
    return place is not None and state.marks.closed_by(agent, *place)


def waits(
    space: bytes, final: Final, state: State, others: Sequence[WindowShare] | None = ()
) -> Waits:
    """The agents that a window's certification waits for."""
    unsettled = [name for part in others or () for name in part.unsettled]
    return waits_of(
        final, state.ring.names(), lambda name: is_closed(space, name, state), unsettled
    )


def is_undecided(space: bytes, final: Final, state: State) -> bool:
    """Whether a window's newest version is still to be certified."""
    return gets_final(space, state) and not final.certified_by(())


def closed_windows(spaces: Iterable[bytes], state: State) -> set[bytes]:
    """The given windows that this agent has closed and that get final standings."""
    return {
        space
        for space in spaces
        if is_closed(space, state.agent, state) and gets_final(space, state)
    }


def may_say(space: bytes, final: Final, state: State) -> bool:
    """Whether this agent may publish a digest for the pending version.

    It must be a required agent, have recovered everything that it ever acknowledged, and have all
    entries that the required agents accepted before they closed the window.
    """
    place, required = series_window_of(space), final.required(state.ring.names())
    if place is None or not is_undecided(space, final, state):
        return False
    if not state.caught_up or state.agent not in required:
        return False
    return state.marks.settled(place.series, place.window, required, state.vv)


def digest_now(
    board_window: BoardWindow,
    final: Final,
    state: State,
    key: bytes,
    total: int,
    others: Sequence[WindowShare] = (),
    base: Certificate | None = None,
) -> bytes:
    """The digest of a window's standings. `total` is the sum of its members' digests."""
    hidden = state.bans.hidden_sum(board_window.scope)
    required = final.required(all_agents(state.ring, others))
    rewards = rewards_in(board_window.definition)
    return content_digest(
        final.version,
        required,
        board_window.encoding,
        key,
        hidden,
        total,
        rewards,
        is_sharded=state.shard is not None,
        base=base and (base.hash, final.current_rules),
        review=final.review_of_next(board_window),
        has_exact_ties=has_exact_ties(state.ring),
    )
