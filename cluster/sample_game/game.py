"""A small living game in two regions, for `tallyring try`: players win matches and like puzzles.

It writes as a game's backend should. Each result has a key and the time of its match, so it counts
once, also where it is sent again to the other region because its own did not answer.
"""

from __future__ import annotations

import asyncio
import random
import signal
import time
from collections.abc import Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

import aiohttp

from agent.errors import first_error
from agent.gossip.peer_connection import DOWN_S
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing, RingError
from cluster.sample_game.league import TROPHY_BOARD, overtake, start_league, until_complete, win
from cluster.sample_game.profiles import add_profiles
from cluster.sample_game.puzzles import PUZZLES, add_puzzles, like

REGIONS = ("eu", "us")
FIRST_PORT = 7401
BOARDS = (TROPHY_BOARD,)
PLAYERS = (
    *("ada", "ben", "chloe", "dan", "emma", "finn", "gina", "hugo", "ines", "jack", "kira", "leo"),
    *("mia", "noah", "olga", "paul", "quinn", "rosa", "sam", "tina", "uma", "vera", "will", "zoe"),
)
PAUSE_S = 0.25  # after each write
ANSWER_S = 5.0
# A killed region restarts after this time. Its peer suggests a fix only after DOWN_S.
AWAY_S = DOWN_S + 30
LOOK_S = 0.5
# By default, a ring of two agents closes no window in its first ten minutes.
SETTINGS: dict[str, dict[str, Any]] = {
    "ring": {"name": "try"},
    "redis": {"details": True},
    "keeping": {"clock_settle_s": 1},
}
ENDS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def ports_from(first_port: int) -> dict[str, int]:
    """Assign consecutive ports to the regions."""
    return {name: port for port, name in enumerate(REGIONS, first_port)}


async def run(
    folder: Path | None,
    ports: Mapping[str, int],
    show: Callable[[LocalRing, str], None],
    tell: Callable[[str], None],
) -> None:
    """Run both regions and the game until Ctrl-C, SIGTERM, or the end of the terminal.

    Args:
        folder: where files are kept; None: they are temporary.
        ports: by region, its port. If that is in use, the region gets a random one.
        show: is called once both regions serve the sample data, with the ID of a finished window.
        tell: is given a sentence when a region dies, and when it is back.

    Raises:
        RingError: an agent did not start, stop or serve the sample data.
    """
    stop = asyncio.Event()
    for number in ENDS:  # a second one changes nothing: what was started is always stopped
        asyncio.get_running_loop().add_signal_handler(number, stop.set)

    async def live() -> None:
        ring = LocalRing(REGIONS, folder=folder, ports=ports, settings=SETTINGS)
        async with ring, asyncio.TaskGroup() as parts:
            regions = list(ring.agents.values())
            await ring.define(BOARDS)
            finished = await start_league(regions[0].url, PLAYERS)
            await add_puzzles(regions[0].url, PLAYERS)
            await add_profiles(regions[0].url, PLAYERS)
            for agent in regions:  # each finds the ring by the other one, also with an empty disk
                others = [other.advertise for other in regions if other is not agent]
                agent.settings["ring"]["seeds"] = others
                agent.write_config()
            # Matches start afterwards, so one region seats everyone and divisions are full.
            for agent in regions:
                await until_complete(agent.url, PLAYERS, finished)
            await overtake([agent.url for agent in regions])
            show(ring, finished)
            parts.create_task(_play(regions))
            for name in REGIONS:
                parts.create_task(_keep_up(ring, name, tell))

    try:
        async with asyncio.TaskGroup() as group:
            living = group.create_task(live())
            await stop.wait()
            living.cancel()
    except ExceptionGroup as errors:
        raise first_error(errors) from None


async def _keep_up(ring: LocalRing, name: str, tell: Callable[[str], None]) -> None:
    """Start a region's agent again some time after it has died."""
    while True:
        process = ring[name].process
        if process is not None and process.returncode is not None:
            tell(f"{name} exited and restarts in {AWAY_S:.0f} s. The other region keeps running")
            await asyncio.sleep(AWAY_S)
            try:
                await ring.start(name)
            except RingError as error:  # it has left the ring, say
                tell(f"{name} failed to restart: {error}")
                return
            tell(f"{name} has restarted")
        await asyncio.sleep(LOOK_S)


async def _play(regions: Sequence[LocalAgent]) -> None:
    """Play for ever: four writes a second in all."""
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(ANSWER_S)) as session:
        while True:
            now_ms = time.time_ns() // 1_000_000
            match = win(PLAYERS, random.choice(PLAYERS), now_ms) | {"key": f"match-{now_ms}"}
            tap = like(random.choice(list(PUZZLES)), random.choice(PLAYERS))
            for board, entry in (("trophies", match), ("likes", tap)):
                nearest_first = random.sample(regions, len(regions))
                await _write(session, nearest_first, board, [entry])
                await asyncio.sleep(PAUSE_S)


async def _write(
    session: aiohttp.ClientSession,
    regions: Sequence[LocalAgent],
    board: str,
    entries: list[dict[str, Any]],
) -> None:
    """Send entries to the first region that takes them; while none does they are dropped."""
    for region in regions:
        try:
            url = f"{region.url}/v1/boards/{board}/entries"
            async with session.post(url, json={"entries": entries}) as response:
                if response.status < 500:
                    return
        except (aiohttp.ClientError, TimeoutError):
            continue
