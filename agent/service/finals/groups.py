"""Groups in certified standings: the `group` parameter."""

from __future__ import annotations

from agent.boards.finals.rewards import Rewards
from agent.boards.groupings import DIVISION_BYTES_MAX, value_bytes
from agent.crdt.group import is_division
from agent.errors import Malformed


def requested_group(
    text: str | None, rewards: Rewards | None, window: str, *, needs_value: bool = False
) -> tuple[str | None, str | None]:
    """Parse `group` against the groupings that were certified, or raise Malformed."""
    if text is None:
        return None, None
    name, has_value, value = text.partition(":")
    if rewards is None or name not in rewards.groups:
        raise Malformed(
            f"{window} was certified without a grouping {name[:40]!r}",
            field="group",
            hint=f"its groupings: {', '.join(rewards.groups)}"
            if rewards and rewards.groups
            else "",
        )
    hint = f"a member's certified rank with group={name} returns its `group`"
    if has_value:
        value_bytes(value, "group", DIVISION_BYTES_MAX)
        if rewards.league(name) and not is_division(value):
            detail = f"{value[:80]!r} is not a division of {name!r}"
            raise Malformed(detail, field="group", hint=hint)
    elif needs_value:
        raise Malformed(f"expected {name}:VALUE", field="group", hint=hint)
    return name, value or None
