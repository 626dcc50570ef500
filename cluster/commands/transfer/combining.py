"""Combines two scores of one member by the board's rule."""

from __future__ import annotations

import json
from typing import Any

from agent.boards.definition import Definition
from agent.crdt.total import NEVER_MS
from agent.errors import Refused
from cluster.commands.transfer.spool import Row
from cluster.commands.transfer.validation import Validator
from cluster.tables.errors import InputError


class Combiner:
    """Chooses the sum, the better or the later of two rows."""

    def __init__(self, definition: Definition, *, results: bool = False) -> None:
        self._definition = definition
        self._totals = Validator(definition, results=results, rounding=True)

    def combine(self, first: Row, second: Row) -> Row:
        """Return the row that replaces both. Raises InputError if they contradict each other."""
        rule, sign = self._definition.rule_type, 1 if self._definition.low else -1
        row = max(second, first, key=_time_ms)
        if rule.additive:
            row = second._replace(score=self._sum(first, second), at_ms=row.at_ms)
        elif rule.best_wins:
            row = min(first, second, key=lambda each: (sign * each.score, _time_ms(each)))
        elif first.at_ms == second.at_ms and first.score != second.score:
            raise InputError(
                f"{row.member!r:.60} has two scores, and neither is later; add a column `at`, or"
                " import the sources one by one, the newest last"
            )
        if first.groups == second.groups:
            return row
        ours, theirs = (json.loads(each.groups or "{}") for each in (first, second))
        if ours | theirs != theirs | ours:
            raise InputError(f"{row.member!r:.60} has two groups; keep one, or pass --no-groups")
        return row._replace(groups=json.dumps(ours | theirs, sort_keys=True))

    def gain(self, earlier: Row, later: Row) -> int:
        """The difference of two running totals. Raises InputError if it is out of range."""
        return self._sum(later, earlier, sign=-1)

    def _sum(self, first: Row, second: Row, sign: int = 1) -> int:
        """Columns are added separately, because one that overflowed would carry into the next."""
        pair: list[Any] = [self._totals.format.show(each.score) for each in (first, second)]
        total = (
            {name: pair[0][name] + sign * pair[1][name] for name in pair[0]}
            if self._totals.format.columns
            else pair[0] + sign * pair[1]
        )
        try:
            return self._totals.stored_value(total)
        except Refused as error:
            raise InputError(f"the sum for {first.member!r:.60}: {error.detail}") from None


def _time_ms(row: Row) -> int:
    return NEVER_MS if row.at_ms is None else row.at_ms
