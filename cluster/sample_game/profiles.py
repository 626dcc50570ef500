"""Display names for the players of `tallyring try`."""

from __future__ import annotations

from collections.abc import Sequence
from itertools import cycle

import aiohttp

SURNAMES = (
    *("Okafor", "Müller", "Dubois", "Park", "García", "Lindqvist", "Rossi", "Silva"),
    *("Haddad", "O'Neill", "Tanaka", "Novák", "Sharma"),
)


async def add_profiles(url: str, players: Sequence[str]) -> None:
    """Give each player a name at one agent."""
    profiles = [
        {"member": player, "name": f"{player.title()} {surname}"}
        for player, surname in zip(players, cycle(SURNAMES))
    ]
    async with aiohttp.ClientSession(raise_for_status=True) as session:
        await session.post(f"{url}/v1/profiles", json={"profiles": profiles})
