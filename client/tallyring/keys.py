"""Random idempotency keys, which know whether a region may have received them.

An agent rejects a key that is older than `key_retention`, because it can no longer detect a
duplicate. The outbox can still deliver the entry if it is certainly not a duplicate. That is known
only for a random key: an event with a caller's key may have been sent by another call or process.
"""

from __future__ import annotations

import secrets
from typing import Any


class _RandomKey(str):  # noqa: SLOT000 -- subclasses of `str` cannot have slots
    is_unsent = True

    def __reduce__(self) -> tuple[Any, ...]:
        """Make copies ordinary strings, because a copy cannot know what happens to the original."""
        return str, (str(self),)


def random_key() -> str:
    """Return a key that has not been sent."""
    return _RandomKey(secrets.token_urlsafe(16))


def is_random(key: object) -> bool:
    """Whether a key is from `random_key`, and so not the caller's."""
    return isinstance(key, _RandomKey)


def take_unsent(key: str) -> bool:
    """Record that a key is about to be sent or queued. Returns True if it never was before."""
    if isinstance(key, _RandomKey) and key.is_unsent:
        key.is_unsent = False
        return True
    return False


def restore_unsent(key: str) -> None:
    """Undo a successful `take_unsent`, after attempts that certainly stored nothing."""
    assert isinstance(key, _RandomKey)
    key.is_unsent = True
