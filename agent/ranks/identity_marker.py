"""Identity marker: a Redis key that reveals a restored or copied database.

A marker with another log or a later boot means that the file was restored or copied. A missing one
means nothing: FLUSHALL deletes it too.
"""

from __future__ import annotations

from agent.ranks.client import RankClient


async def read_identity_marker(client: RankClient, agent: str) -> tuple[int, int] | None:
    """The (log id, boot number) in an agent's marker; None if it is missing or malformed."""
    marker = await client.command("GET", client.keys.identity_marker(agent))
    if marker is None:
        return None
    log, _, boot = marker.decode(errors="replace").partition(":")
    try:
        return int(log, 16), int(boot)
    except ValueError:
        return None


async def write_identity_marker(
    client: RankClient, agent: str, log: int, boot: int, *, replace: bool = True
) -> None:
    """Write an agent's marker; a running agent only restores a missing one (not `replace`)."""
    options = () if replace else ("NX",)
    await client.command("SET", client.keys.identity_marker(agent), f"{log:x}:{boot}", *options)
