"""Families: what their definitions allow, and the versions of their subboards.

agent/pairs.py describes how a family is stored. A subboard has no cell of its own until it is reset
or retired. It then has a *version*, which is even while it is in use and odd while it is retired:

    member in ~boards              slot    value
    family's name, then suffix     G       (version, hybrid time, b"")

The greatest version wins, so a reset wins over a concurrent retirement. Entries are stored under
the label of the version that their shard knows. Pairs of an older version are *superseded*: they
leave Redis, and stay on disk for exports, like the scores of a board's earlier generation.
"""

from __future__ import annotations

from typing import NamedTuple

from msgspec.structs import replace

from agent.boards.definition import Definition
from agent.crdt.cell import Key
from agent.crdt.slot import Kind, slot_of_one
from agent.crdt.space import BOARDS_SPACE
from agent.errors import Malformed
from agent.pairs import WILDCARD, label_of

VERSION_SLOT = slot_of_one(Kind.GENERATION)
_RULES = ("best", "latest", "sum")
_REJECTED_FIELDS = ("results", "best_of", "bands", "groups", "review")
_REJECTED_WINDOW_FIELDS = ("certify_after", "keep_finals", "keep_yesterday")
_HINT = "use an ordinary board for this: define it under its own name, even one in the family"


class Subboard(NamedTuple):
    """One board of a family. `suffix` is the part of its name that the wildcard matches."""

    family: str
    suffix: str
    version: int

    @property
    def name(self) -> str:
        """The name that callers use."""
        return self.family.removesuffix(WILDCARD) + self.suffix

    @property
    def label(self) -> bytes:
        """The label of its pairs."""
        return label_of(self.suffix, self.version)

    @property
    def generation(self) -> int:
        """How often it was reset."""
        return self.version // 2

    @property
    def retired(self) -> bool:
        """Whether it rejects entries and reads."""
        return self.version % 2 == 1

    @property
    def version_key(self) -> Key:
        """The cell of its version."""
        return BOARDS_SPACE, (self.family + self.suffix).encode(), VERSION_SLOT

    def in_generation(self, generation: int) -> Subboard:
        """The subboard as it is while a generation is in use."""
        return self._replace(version=2 * generation)


def versioned_subboard(member: bytes, version: int) -> Subboard | None:
    """The subboard of a member in `~boards`; None if that member is a board."""
    prefix, _, suffix = member.decode(errors="replace").partition(WILDCARD)
    return Subboard(prefix + WILDCARD, suffix, version) if suffix else None


def family_definition(definition: Definition) -> Definition:
    """A checked definition as a family stores it: none of its windows is certified.

    Raises:
        Malformed: it has an option that only ordinary boards support.
    """
    if definition.rule not in _RULES:
        raise Malformed(f"rule: a family supports only {', '.join(_RULES)}", hint=_HINT)
    fields = [name for name in _REJECTED_FIELDS if getattr(definition, name)]
    for index, spec in enumerate(definition.windows):
        if spec.slides:
            raise Malformed(f"windows[{index}].name: a family has no sliding windows", hint=_HINT)
        names = (name for name in _REJECTED_WINDOW_FIELDS if getattr(spec, name))
        fields += (f"windows[{index}].{name}" for name in names)
    if fields:
        raise Malformed(f"{fields[0]}: not supported by a family", hint=_HINT)
    windows = (
        spec if spec.endless else replace(spec, certify=False) for spec in definition.windows
    )
    return replace(definition, windows=tuple(windows))
