"""IDs of members, actors, counters, idempotency keys and groups. Agents store them as text."""

from __future__ import annotations

from operator import index
from typing import SupportsIndex, TypeAlias, TypeVar
from uuid import UUID

Id: TypeAlias = str | int | UUID
"""42 and "42" are the same ID. Results always contain the string."""

AnyId = TypeVar("AnyId", bound=Id)  # for the keys of a Mapping, which are invariant


def normalized(value: object) -> object:
    """Convert an ID to text. A value that is not an ID is returned unchanged."""
    if value is None or isinstance(value, (str, bool)):
        return value
    if type(value) is int or isinstance(value, UUID):
        return str(value)
    return str(index(value)) if isinstance(value, SupportsIndex) else value
