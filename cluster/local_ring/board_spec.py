"""The definitions of the boards that the demo and the sample game create."""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any

DAY_MS = 86_400_000
ACTED = ("distinct", "unique")  # rules that count who does something to a member


@dataclass(frozen=True, slots=True)
class WindowSpec:
    """A window as a board's owner writes it; `grace_days` and `keep_days` not for `all`."""

    name: str
    zone: str = "UTC"
    grace_days: int = 0
    keep_days: int = 0

    def document(self) -> dict[str, Any]:
        """Its place in the body of PUT /v1/boards/{board}."""
        if self.name == "all":
            return {"name": "all"}
        times = {"grace": f"{self.grace_days}d", "keep": f"{self.keep_days}d"}
        return {"name": self.name, "zone": self.zone, **times}


EVER = (WindowSpec("all"),)
"""The windows of a board that names none."""


@dataclass(frozen=True, slots=True)
class BoardSpec:
    """A board as its owner defines it: the fields of PUT /v1/boards/{board}."""

    name: str
    rule: str
    order: str = "high"
    ties: str = "first"
    grow_only: bool = False
    score: tuple[int, int] | None = None
    windows: tuple[WindowSpec, ...] = EVER
    key_retention: str | None = None
    groupings: tuple[str, ...] = field(default=(), kw_only=True)

    def document(self) -> dict[str, Any]:
        """The body of the PUT that defines it."""
        document: dict[str, Any] = {"rule": self.rule, "order": self.order, "ties": self.ties}
        if self.rule in (*ACTED, "trend"):
            document["members"] = "players"
        if self.grow_only:
            document["grow_only"] = True
        if self.score is not None:
            document["score"] = {"min": self.score[0], "max": self.score[1]}
        if self.windows != EVER:
            document["windows"] = [window.document() for window in self.windows]
        if self.key_retention is not None:
            document["key_retention"] = self.key_retention
        if self.groupings:
            document["groups"] = [{"name": name} for name in self.groupings]
        return document

    @property
    def number_field(self) -> str:
        """Which field of an entry carries its number; `actor` where it has none."""
        if self.rule in ACTED:
            return "actor"
        return "add" if self.rule == "sum" else "score"

    @property
    def low(self) -> bool:
        """Whether lower scores are better."""
        return self.order == "low"
