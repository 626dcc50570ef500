"""Parses an agent's server-sent events, including the comments that report its state."""

from __future__ import annotations

from collections.abc import AsyncGenerator, AsyncIterable


async def events_in(chunks: AsyncIterable[bytes]) -> AsyncGenerator[dict[str, str]]:
    """Yield the fields of each event. A comment is the field with the empty name."""
    rest, fields = b"", dict[str, str]()
    async for chunk in chunks:
        *lines, rest = (rest + chunk).split(b"\n")
        for line in lines:
            if text := line.removesuffix(b"\r").decode(errors="replace"):
                name, _, value = text.partition(":")
                fields[name] = value.removeprefix(" ")
            else:
                yield fields
                fields = {}
