"""The permanent boards of a chaos run, and conversions between their scores and plain integers."""

from __future__ import annotations

from dataclasses import dataclass
from decimal import Decimal
from typing import Any

from cluster.expected import BoardSpec
from cluster.expected_windows import WindowSpec

COUNTERS = "counters"
SUMS, BESTS, LATEST = "chaos-sum", "chaos-best", "chaos-latest"
DECIMALS, COLUMNS, BEST_OF = "chaos-decimals", "chaos-columns", "chaos-best-of"
CORRECTED = {rule: f"chaos-corrected-{rule}" for rule in ("sum", "best", "latest")}
ITEMS = "chaos-items"
COUNTED_RESULTS = 2
COLUMN_MAX = 500_000
# The documented width of a `sum` column: the bit length of its range, and 3 guard bits.
POINT = 2 ** ((2 * COLUMN_MAX).bit_length() + 3)


class DecimalBoard(BoardSpec):
    """A board with two decimals. The ledger counts hundredths."""

    def document(self) -> dict[str, Any]:
        """The body of the PUT that defines it."""
        return super().document() | {"decimals": 2}

    def shown(self, number: int) -> Any:
        """The API form of an integer."""
        return number / 100

    def stored(self, score: Any) -> int:
        """The integer behind a score. Raises ValueError if it has more decimals."""
        hundredths = Decimal(repr(score)) * 100
        if hundredths % 1:
            raise ValueError(f"{self.name} shows {score!r}, which has more than two decimals")
        return int(hundredths)


class ColumnBoard(BoardSpec):
    """A board with two columns. The ledger counts `points * POINT + difference`."""

    def document(self) -> dict[str, Any]:
        """The body of the PUT that defines it."""
        columns = [
            {"name": "points", "min": 0, "max": COLUMN_MAX},
            {"name": "difference", "min": -COLUMN_MAX, "max": COLUMN_MAX},
        ]
        return super().document() | {"columns": columns}

    def shown(self, number: int) -> Any:
        """The API form of an integer."""
        points = (number + POINT // 2) // POINT
        return {"points": points, "difference": number - points * POINT}

    def stored(self, score: Any) -> int:
        """The integer behind a score. Raises ValueError if one column carried into the other."""
        if abs(score["difference"]) > COLUMN_MAX:
            raise ValueError(f"{self.name} shows {score!r}, which is outside its range")
        return int(score["points"] * POINT + score["difference"])


@dataclass(frozen=True)
class BestOfBoard(BoardSpec):
    """A board that counts each member's best results. Its day outlasts any shifted clock."""

    windows: tuple[WindowSpec, ...] = (WindowSpec("day", grace_days=7, keep_days=7),)

    def document(self) -> dict[str, Any]:
        """The body of the PUT that defines it."""
        return super().document() | {"results": "keep", "best_of": COUNTED_RESULTS}


class ItemBoard(BoardSpec):
    """A board whose members outlive the erasure of their names."""

    def document(self) -> dict[str, Any]:
        """The body of the PUT that defines it."""
        return super().document() | {"members": "items"}


BOARDS = {
    spec.name: spec
    for spec in (
        BoardSpec(SUMS, "sum", ties="member"),
        BoardSpec(BESTS, "best", ties="member"),
        BoardSpec(LATEST, "latest", ties="member"),
        BoardSpec(COUNTERS, "sum", ties="member"),  # built in
        DecimalBoard(DECIMALS, "sum", ties="member"),
        ColumnBoard(COLUMNS, "sum", ties="member"),
        BestOfBoard(BEST_OF, "sum", ties="member"),
        ItemBoard(ITEMS, "sum", ties="member"),
        *(BoardSpec(name, rule, ties="member") for rule, name in CORRECTED.items()),
    )
}
