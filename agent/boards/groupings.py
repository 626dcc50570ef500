"""Groupings: their definition, the text form of a group, and a member's groups in a window."""

from __future__ import annotations

import re
from collections.abc import Iterable, Sequence
from typing import Annotated, NamedTuple, TypeAlias

import msgspec
from msgspec.structs import replace

from agent.boards.bands import Bands, checked_bands
from agent.boards.tiers import Tiers, check_size, checked_tiers
from agent.crdt.cell import Value
from agent.crdt.group import is_division
from agent.crdt.slot import Kind, slot_of_name
from agent.entry import Number, Whole
from agent.errors import Malformed
from agent.limits import GROUP_BYTES_MAX, GROUPINGS_MAX

GROUPING_NAME = re.compile(r"[a-z][a-z0-9_-]{0,31}")
DIVISION_BYTES_MAX = GROUP_BYTES_MAX + 40  # a tier, an incarnation and a number


class Grouping(msgspec.Struct, frozen=True, forbid_unknown_fields=True, omit_defaults=True):
    """A way to divide a board's members into groups, such as by country.

    - `name`: the key under which entries name a group.
    - `size`: makes the entries' value a tier. A member is seated in one of that tier's divisions,
      which hold at most this many members.
    - `bands`: named ranges of ranks within each group.
    - `lock`: keep each member's first group for the rest of the window.
    - `tiers`: with `size`, makes it a league. Listed from the lowest, in which new members start.
      Each window's certified result sets the members' tiers for the next, and entries name none.
    - `min_score`: in a league, members with a worse score are not promoted.
    - `window`: the window of a league, if the board has several that repeat.
    """

    name: str
    size: Whole | None = None
    bands: Bands | None = None
    lock: bool = False
    tiers: Tiers | None = None
    min_score: Number | None = None
    window: str | None = None

    def __post_init__(self) -> None:
        """Have integers where the body has `10.0`."""
        for name in ("size", "min_score"):
            if type(number := getattr(self, name)) is float and number.is_integer():
                msgspec.structs.force_setattr(self, name, int(number))

    def check_tier(self, name: str, field: str) -> None:
        """Raise Malformed unless this league has a tier of this name."""
        if all(tier.name != name for tier in self.tiers or ()):
            names = ", ".join(tier.name for tier in self.tiers or ())
            detail = f"{self.name!r} has no tier {name[:40]!r}"
            raise Malformed(detail, field=field, hint=f"its tiers: {names}")

    def size_of(self, tier: str) -> Whole | None:
        """The size of a tier's divisions; None if the tier is not divided."""
        size = next((each.size for each in self.tiers or () if each.name == tier), None)
        return None if size == "all" else size or self.size

    @property
    def slot(self) -> bytes:
        """The slot of the cell whose body is a member's group."""
        return slot_of_name(Kind.GROUP if self.size is None else Kind.SEAT, self.name)


Groupings: TypeAlias = Annotated[
    tuple[Grouping, ...], msgspec.Meta(extra_json_schema={"maxItems": GROUPINGS_MAX})
]


def checked_groupings(groupings: Sequence[Grouping] | None) -> tuple[Grouping, ...] | None:
    """The groupings in their normal form; None if there are none.

    Raises:
        Malformed, OutOfRange: the field and its limit are named.
    """
    if not groupings:
        return None
    if len(groupings) > GROUPINGS_MAX:
        raise Malformed(f"groups: {len(groupings)} groupings exceed the limit of {GROUPINGS_MAX}")
    checked: dict[str, Grouping] = {}
    for index, grouping in enumerate(groupings):
        field, name, size = f"groups[{index}]", grouping.name, grouping.size
        if not GROUPING_NAME.fullmatch(name):
            raise Malformed(
                f"{field}.name: {name[:40]!r} is not a valid grouping name",
                hint="use 1 to 32 characters from a-z, 0-9, '_' and '-'; start with a-z",
            )
        if name in checked:
            raise Malformed(f"{field}.name: {name!r} is listed twice")
        if size is not None:
            check_size(size, field)
        if grouping.lock and size is not None:
            raise Malformed(
                f"{field}.lock: cannot be combined with size; the first seat already stays"
            )
        bands = checked_bands(grouping.bands, f"{field}.bands")
        checked[name] = replace(grouping, bands=bands, tiers=_checked_tiers(grouping, field))
    return tuple(checked.values())


def _checked_tiers(grouping: Grouping, field: str) -> Tiers | None:
    if grouping.tiers is None:
        for option in ("min_score", "window"):
            if getattr(grouping, option) is not None:
                raise Malformed(f"{field}.{option}: requires tiers")
        return None
    if grouping.size is None:
        raise Malformed(f"{field}.tiers: requires size, the number of members in a division")
    return checked_tiers(grouping.tiers, grouping.size, f"{field}.tiers")


def find_grouping(groupings: Sequence[Grouping] | None, name: str, field: str) -> Grouping:
    """A board's grouping by name.

    Raises:
        Malformed: the board has none of this name.
    """
    for grouping in groupings or ():
        if grouping.name == name:
            return grouping
    names = ", ".join(grouping.name for grouping in groupings or ())
    raise Malformed(
        f"the board has no grouping {name[:40]!r}",
        field=field,
        hint=f"its groupings: {names}" if names else "add it to `groups` in the board's definition",
    )


def value_bytes(value: str, field: str, bytes_max: int = GROUP_BYTES_MAX) -> bytes:
    """The UTF-8 bytes of a group's value or of a tier.

    Raises:
        Malformed: empty, too long, or with a NUL or an unpaired surrogate.
    """
    try:
        data = value.encode()
    except UnicodeEncodeError:
        raise Malformed("not valid Unicode (an unpaired surrogate)", field=field) from None
    if not 0 < len(data) <= bytes_max:
        raise Malformed(f"expected 1 to {bytes_max} bytes of UTF-8, got {len(data)}", field=field)
    if 0 in data:
        raise Malformed("must not contain a NUL character", field=field)
    return data


class GroupChoice(NamedTuple):
    """The `group` of a read. Without a `value`, it means the group of the requested member."""

    grouping: Grouping
    value: bytes | None


def parse_group(
    groupings: Sequence[Grouping] | None, text: str, *, needs_value: bool = False
) -> GroupChoice:
    """Parse `NAME` or `NAME:VALUE`.

    Raises:
        Malformed: names the field `group`.
    """
    name, has_value, value = text.partition(":")
    grouping = find_grouping(groupings, name, "group")
    hint = f"a member's rank with group={name} returns its `group`"
    if not has_value:
        if needs_value:
            raise Malformed(f"expected {name}:VALUE", field="group", hint=hint)
        return GroupChoice(grouping, None)
    if grouping.size is None:
        return GroupChoice(grouping, value_bytes(value, "group"))
    if not is_division(value):
        raise Malformed(f"{value[:80]!r} is not a division of {name!r}", field="group", hint=hint)
    return GroupChoice(grouping, value_bytes(value, "group", DIVISION_BYTES_MAX))


def group_text(grouping: str, value: bytes) -> str:
    """A group as responses show it and `parse_group` accepts it."""
    return f"{grouping}:{value.decode(errors='replace')}"


def groups_in(
    groupings: Sequence[Grouping] | None, cells: Iterable[tuple[bytes, Value]]
) -> dict[str, bytes]:
    """A member's group in each grouping that it has one in, from its cells in a window."""
    values = dict(cells) if groupings else {}
    return {
        grouping.name: value[2]
        for grouping in groupings or ()
        if (value := values.get(grouping.slot)) and value[2]
    }
