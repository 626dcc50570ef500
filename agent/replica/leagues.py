"""Operations on leagues: apply certified moves, seat members, and set tiers."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from agent.boards.leagues import BoardLeague, find_league, leagues_of
from agent.boards.rules.counting import ReadSet
from agent.boards.windows.series import Window
from agent.crdt import tier
from agent.crdt.cell import Key, Value
from agent.crdt.group import group_in
from agent.errors import EntryError, MemberErased
from agent.replica.grouping import GroupWriter
from agent.replica.operation import Imported, Operation
from agent.replica.state import State
from agent.replica.write_batch import WriteBatch


@dataclass(frozen=True, slots=True)
class ApplyMoves(Operation):
    """Write the tiers from part of a certified list, and record that `rows` rows are applied."""

    tiers: Mapping[Key, Value]
    progress: Key
    rows: int

    @property
    def cost(self) -> int:
        """The number of members."""
        return len(self.tiers) + 1

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The members' tiers and the progress."""
        return ReadSet({*self.tiers, self.progress})

    def apply(self, batch: WriteBatch) -> bool:
        """Rewrite the progress even if it is equal: the vector may never cover a peer's stamp."""
        batch.write_all(
            {
                key: value
                for key, value in self.tiers.items()
                if ((current := batch.value(key)) is None or value > current)
                and not batch.erased(key[1])
            }
        )
        rows, attempt, _ = batch.value(self.progress) or (0, 0, b"")
        if self.rows >= rows:
            batch.write(self.progress, (self.rows, attempt + 1, b""))
        return True


@dataclass(frozen=True, slots=True)
class OpenSeating(Operation):
    """Let entries seat their members in the windows that start by `start_ms`."""

    league: BoardLeague
    start_ms: int

    def apply(self, batch: WriteBatch) -> bool:
        """Advance this incarnation's seating cell."""
        key = self.league.seating_key(batch.state.inc)
        current = batch.value(key)
        if is_new := current is None or current[0] < self.start_ms:
            batch.write(key, (self.start_ms, 0, b""))
        return is_new


@dataclass(frozen=True, slots=True)
class SeatMembers(Operation):
    """Seat the given members that have no seat in a window, or one in the wrong tier."""

    league: BoardLeague
    window: Window
    members: Sequence[bytes]
    is_certified: bool = False

    @property
    def cost(self) -> int:
        """The number of members."""
        return len(self.members) + 1

    def reads(self, batch: WriteBatch) -> ReadSet:
        """The members' seats and tiers."""
        return _seats_and_tiers(self.league, self.window, self.members)

    def apply(self, batch: WriteBatch) -> bool:
        """Take the seats, unless the league has changed or the window has expired meanwhile."""
        league, state = self.league, batch.state
        board = state.catalog.find(league.board.name)
        if board is None or league[1:] not in [each[1:] for each in leagues_of(board)]:
            return False
        if state.marks.collects(league.counted.space_of(self.window)):
            return False
        seats = GroupWriter(board, batch, batch.writer())
        members = [each for each in self.members if not batch.erased(each)]
        seats.seat(league, self.window, members, is_certified=self.is_certified)
        batch.write_all(seats.values)
        return bool(seats.values)


@dataclass(frozen=True, slots=True)
class MarkSeated(Operation):
    """Replace `State.seated`."""

    seated: Mapping[tuple[bytes, str], int]

    def writes(self, state: State) -> bool:
        """It changes no cell."""
        return False

    def apply(self, batch: WriteBatch) -> bool:
        """Change the state."""
        batch.state = batch.state.updated(seated=self.seated)
        return True


@dataclass(frozen=True, slots=True)
class SetTiers(Operation):
    """Set members' tiers from the current window on, and move those that have a seat in it.

    changes: tuples of (index in the request, member, tier).
    """

    board: str
    grouping: str
    changes: Sequence[tuple[int, bytes, str]]

    from_client = True

    @property
    def cost(self) -> int:
        """The number of members."""
        return len(self.changes) + 1

    def apply(self, batch: WriteBatch) -> Imported:
        """Write each cell, even with the same tier: it must win over results not yet applied."""
        league = find_league(batch.state.catalog.board(self.board), self.grouping)
        for name in {name for _, _, name in self.changes}:
            league.grouping.check_tier(name, "tier")
        window, outcome = league.counted.series.upcoming(batch.now_ms), Imported()
        members = [member for _, member, _ in self.changes]
        batch.prefetch(_seats_and_tiers(league, window, members).cells)
        for index, member, name in self.changes:
            if batch.erased(member):
                error = MemberErased()
                outcome.refused.append(EntryError(index, error.code, error.text, error.hint))
                continue
            current = batch.value(key := league.tier_key(member))
            start_ms = batch.now_ms if window is None else window.start_ms
            batch.write(key, tier.assigned(current, start_ms, batch.now_ms, name))
            outcome.unchanged += league.tier_in(current) == name
            outcome.imported += league.tier_in(current) != name
        if window is not None:
            space, slot = league.counted.space_of(window), league.grouping.slot
            seated = [member for member in members if group_in(batch.value((space, member, slot)))]
            SeatMembers(league, window, seated).apply(batch)
        return outcome


def _seats_and_tiers(
    league: BoardLeague, window: Window | None, members: Sequence[bytes]
) -> ReadSet:
    cells = {*map(league.tier_key, members)}
    if window is not None:
        space, slot = league.counted.space_of(window), league.grouping.slot
        cells.update((space, member, slot) for member in members)
    return ReadSet(cells)
