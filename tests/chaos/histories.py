"""The oracle for corrections, imports, discounts and `best_of`. No I/O.

A history is a few operations on one member, sent one after another to any agents. Its result
depends on the *view* of each operation: the earlier ones that its agent had received. The oracle
tries every view that includes the agent's own operations and explains the response, and applies the
table of corrections in docs/reference/concurrent-updates.md. Amounts are chosen so that a response
identifies its view, which usually leaves one possible score.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator, Sequence
from dataclasses import dataclass, field
from enum import StrEnum
from itertools import combinations
from typing import NamedTuple

from tests.chaos.boards import BEST_OF, BOARDS, COUNTED_RESULTS
from tests.chaos.ledger import Loss, Outcome


class Action(StrEnum):
    """What an operation does."""

    ENTRY = "entry"
    IMPORT = "import"
    SET = "set"
    REMOVE = "remove"
    DISCOUNT = "discount"
    RETRACT = "retract"


CORRECTIONS = (Action.SET, Action.REMOVE)


@dataclass(frozen=True, slots=True)
class Operation:
    """One request that was not rejected. Each is dated later than those before it.

    number: the amount or score. On the `best_of` board it also identifies the result.
    target: the agent whose entries a discount subtracts.
    reported: the new score for an entry, the previous score for a correction, or the amount of a
        discount; None if the response has none.
    """

    action: Action
    agent: str
    number: int = 0
    target: str = ""
    outcome: Outcome = Outcome.OK
    reported: int | None = None

    def __str__(self) -> str:
        result = self.reported if self.outcome is Outcome.OK else self.outcome
        return f"{self.agent} {self.action} {self.target or self.number} -> {result}"


@dataclass(slots=True)
class History:
    """The operations on one member. Only the last can be indefinite, and all imports are equal."""

    board: str
    member: str
    began_s: float = 0.0
    ended_s: float = 0.0
    operations: list[Operation] = field(default_factory=list)


class _Effect(NamedTuple):
    """An operation with the part of its view that matters later.

    covers: the indexes of the entries that a correction replaces or a discount subtracts.
    follows: the index of the newest correction in the view of an entry.
    """

    position: int
    operation: Operation
    covers: frozenset[int] = frozenset()
    follows: int | None = None


def possible_scores(history: History, losses: Collection[Loss]) -> set[int | None]:
    """Every score that the member can have after convergence; empty if a response is impossible."""
    replaced = {loss.agent for loss in losses if history.began_s <= loss.at_s <= history.ended_s}
    runs: set[tuple[_Effect, ...]] = {()}
    for index, operation in enumerate(history.operations):
        own = {
            earlier
            for earlier in range(index)
            if history.operations[earlier].agent == operation.agent
            and operation.agent not in replaced
        }
        runs = {
            (*run, effect)
            for run in runs
            for view in _subsets(run, own)
            if (effect := _effect(history.board, index, operation, view)) is not None
        }
    lost = any((history.board, history.member) in loss.members for loss in losses)
    durable = {
        index
        for index, operation in enumerate(history.operations)
        if operation.outcome is Outcome.OK and not lost
    }
    return {_score(history.board, stored) for run in runs for stored in _subsets(run, durable)}


def _subsets(effects: Sequence[_Effect], required: Collection[int]) -> Iterator[list[_Effect]]:
    optional = [index for index in range(len(effects)) if index not in required]
    for size in range(len(optional) + 1):
        for omitted in combinations(optional, size):
            yield [effect for effect in effects if effect.position not in omitted]


def _effect(board: str, index: int, operation: Operation, view: list[_Effect]) -> _Effect | None:
    """The effect of an operation with this view; None if the response contradicts the view."""
    effect, expected = _Effect(index, operation), None
    corrections, entries = _having(view, *CORRECTIONS), _having(view, Action.ENTRY)
    if operation.action is Action.ENTRY:
        effect = effect._replace(follows=corrections[-1].position if corrections else None)
        expected = _score(board, [*view, effect])
    elif operation.action in CORRECTIONS:
        effect = effect._replace(covers=frozenset(entry.position for entry in entries))
        expected = _score(board, view)
    elif operation.action is Action.DISCOUNT:
        earlier = _discounted(view) | (corrections[-1].covers if corrections else frozenset())
        chosen = [entry for entry in entries if entry.operation.agent == operation.target]
        effect = effect._replace(covers=frozenset(entry.position for entry in chosen))
        expected = sum(entry.operation.number for entry in chosen if entry.position not in earlier)
    agrees = (expected or None) == (operation.reported or None)
    return effect if agrees or operation.outcome is Outcome.INDEFINITE else None


def _score(board: str, effects: list[_Effect]) -> int | None:
    """The score at an agent that has received exactly these operations."""
    entries, corrections = _having(effects, Action.ENTRY), _having(effects, *CORRECTIONS)
    imported = _numbers(_having(effects, Action.IMPORT))[:1]
    if board == BEST_OF:
        results = set(_numbers(_having(effects, Action.ENTRY, Action.IMPORT)))
        results -= set(_numbers(_having(effects, Action.RETRACT)))
        return sum(sorted(results)[-COUNTED_RESULTS:]) if results else None
    newest = corrections[-1] if corrections else None
    base = imported if newest is None else _numbers(_having([newest], Action.SET))
    match BOARDS[board].rule:
        case "best":
            since = None if newest is None else newest.position
            return max(base + _numbers([e for e in entries if e.follows == since]), default=None)
        case "latest":
            later = [e for e in entries if newest is None or e.position > newest.position]
            return next(reversed(base + _numbers(later)), None)
    return _sum(base, effects, newest)


def _sum(base: list[int], effects: list[_Effect], correction: _Effect | None) -> int | None:
    """The base score plus all entries, less those that were replaced or discounted.

    An entry is subtracted even where it has not arrived, because these are stored as amounts.
    """
    entries = _having(effects, Action.ENTRY)
    subtracted = _discounted(effects) | (correction.covers if correction else frozenset())
    total = sum(base) + sum(_numbers(entries)) - sum(map(entry_amount, subtracted))
    if correction is not None and correction.operation.action is Action.REMOVE:
        return total or None
    return total if base or entries or subtracted else None


def entry_amount(position: int) -> int:
    """The amount of the entry at this position of a `sum` history. No two subsets have one sum."""
    return 1 << position


def _discounted(effects: list[_Effect]) -> frozenset[int]:
    return frozenset().union(*(effect.covers for effect in _having(effects, Action.DISCOUNT)))


def _having(effects: list[_Effect], *actions: Action) -> list[_Effect]:
    return [effect for effect in effects if effect.operation.action in actions]


def _numbers(effects: list[_Effect]) -> list[int]:
    return [effect.operation.number for effect in effects]
