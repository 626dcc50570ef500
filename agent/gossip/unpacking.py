"""Unpacks small peer messages on the event loop, and large ones on a thread."""

from __future__ import annotations

import asyncio
from collections.abc import Callable
from typing import TypeVar

Packed = TypeVar("Packed")
Unpacked = TypeVar("Unpacked")

# A larger message would block the event loop. For a smaller one, a thread costs more than the work.
INLINE_BYTES_MAX = 4 * 1024


async def unpacked(unpack: Callable[[Packed], Unpacked], packed: Packed, size: int) -> Unpacked:
    """Return `unpack(packed)` for a message whose payload had `size` bytes on the wire."""
    if size <= INLINE_BYTES_MAX:
        return unpack(packed)
    return await asyncio.to_thread(unpack, packed)
