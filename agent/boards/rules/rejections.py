"""Builds the errors with which entries are rejected."""

from __future__ import annotations

from collections.abc import Sequence

from agent.boards.rules.counting import Writer
from agent.entry import Entry
from agent.errors import (
    EntryError,
    Malformed,
    Refused,
    Unavailable,
    copy_of,
)
from agent.limits import BATCH_ERRORS_SHOWN_MAX


def errors_of(refused: Sequence[tuple[int, Refused]]) -> tuple[EntryError, ...]:
    """Why these entries were refused, by index in the request."""
    return tuple(
        EntryError(i, error.code, error.text, error.hint, error.field) for i, error in refused
    )


def refusal(refused: Sequence[tuple[int, Refused]]) -> Refused:
    """The first refusal, which carries the others, up to a bound, by index."""
    index, first = refused[0][0], copy_of(refused[0][1])
    first.errors = errors_of(refused[:BATCH_ERRORS_SHOWN_MAX])
    first.field = f"entries[{index}].{first.field}"
    if len(refused) > 1:
        first.text += f" (and {len(refused) - 1} more)"
    return first


def refuse_fields(entry: Entry, rule: str, *fields: str) -> None:
    """Refuse an entry with a field that its board's rule does not take.

    Raises:
        Malformed: names the field.
    """
    for field_name in fields:
        if getattr(entry, field_name) is not None:
            raise Malformed(f"not allowed on a board with rule {rule!r}", field=field_name)


def records_are_full(writer: Writer) -> Unavailable:
    """The rejection of a keyed entry when no more keys can be stored."""
    if writer.disk_low:
        why = f"no disk space for more idempotency keys: {writer.disk_low}"
        hint = "retry in another region; 'tallyring status' shows how to free space"
    else:
        why = f"limit of {writer.records_max} idempotency keys within key_retention reached"
        hint = "retry later, raise agent.facts_max, or shorten key_retention"
    return Unavailable("busy", why, field="key", hint=hint)
