"""Checks imported members and scores as the agent will, after removing floating-point drift."""

from __future__ import annotations

import math
from decimal import ROUND_HALF_UP, Decimal

from agent.boards.definition import COUNTERS, Definition
from agent.crdt.space import BOARD_NAME
from agent.entry import Score, check_in_path, name_bytes
from agent.errors import Malformed
from agent.limits import SCORE_MAX
from agent.pairs import WILDCARD

# Drift is the error that repeated additions of doubles, such as ZINCRBY 0.1, accumulate. It grows
# with the score, between these fractions of the board's last decimal place.
DRIFT_RELATIVE = 1e-9
DRIFT_UNITS_MIN, DRIFT_UNITS_MAX = 1e-6, 5e-4
BOARD = "~board"  # the field of a row's board; no score column can have this name


class NeedsRounding(Malformed):
    """A score has more decimal places than the board."""


class Validator:
    """Converts rows for one board.

    `rounded` counts the values that `rounding` changed. `adds_results` is whether the rows are
    past results of which the board stores only the sums.
    """

    def __init__(
        self,
        definition: Definition,
        *,
        results: bool,
        rounding: bool,
        past: bool = False,
        board: str = "",
        prefixes: tuple[str, str] = ("", ""),
    ) -> None:
        self.board = board
        self.is_for_counters = board == COUNTERS
        self.prefixes = prefixes
        self.rule = definition.rule_type
        self._increments = results and self.rule.has_amounts
        least, greatest = definition.score_range()
        self._range = max(least, 0) if definition.grow_only else least, greatest
        self._rounding = rounding
        self.definition = definition
        self.results = results
        self.adds_results = past and self.rule.plain_total
        self.format = definition.entry_format
        self.decimals = {column.name: column.decimals for column in self.format.columns} or {
            "score": self.format.decimals
        }
        self.rounded = 0

    def renamed(self, name: str) -> str:
        """Replace the first of `prefixes` with the second. Raises Refused if a name lacks it."""
        old, new = self.prefixes
        if not name.startswith(old):  # otherwise two names could become one
            raise Malformed(f"{name!r:.60} lacks the --strip-prefix {old!r}", field="member")
        return new + name[len(old) :]

    def check_in_family(self, board: str) -> None:
        """Raise Refused unless a row's board matches the family that is imported into."""
        if not (
            BOARD_NAME.fullmatch(board) and board.startswith(self.board.removesuffix(WILDCARD))
        ):
            raise Malformed(f"{board!r:.80} is not a board of {self.board!r}", field=BOARD)

    def stored_score(self, member: str, score: Score) -> int:
        """Return the score as the board stores it, or raise Refused."""
        check_in_path(name_bytes(member), "member")
        return self.stored_value(score)

    def stored_value(self, score: Score) -> int:
        """As `stored_score`, for a member that was checked before."""
        if isinstance(score, dict):
            score = {name: self._fitted(name, number) for name, number in score.items()}
        else:
            score = self._fitted("score", score)
        try:
            stored = self.format.parse(score, "score", increment=self._increments)
        except Malformed as error:
            hint = "pass --round"
            if not self.is_for_counters:
                hint += ", or define the board with more --decimals"
            raise NeedsRounding(error.text, field=error.field, hint=hint) from None
        if not self._increments and not self._range[0] <= stored <= self._range[1]:
            least, greatest = map(self.format.show, self._range)
            cause = f"{score} is outside the board's range {least}..{greatest}"
            raise Malformed(cause, field="score")
        return stored

    def _fitted(self, column: str, number: int | float) -> int | float:
        if isinstance(number, float) and not math.isfinite(number):
            raise Malformed(f"{number} is not a number", field=column)
        if isinstance(number, int) or not abs(number) <= SCORE_MAX or number.is_integer():
            return number
        unit = Decimal(1).scaleb(-self.decimals[column])
        nearest = float(Decimal(repr(number)).quantize(unit, ROUND_HALF_UP))
        drift_units = max(DRIFT_UNITS_MIN, abs(number) / float(unit) * DRIFT_RELATIVE)
        if abs(number - nearest) <= min(drift_units, DRIFT_UNITS_MAX) * float(unit):
            return nearest
        self.rounded += self._rounding
        return nearest if self._rounding else number
