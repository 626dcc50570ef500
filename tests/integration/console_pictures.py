"""Takes the pictures of docs/guides/console.md, of a small game that is played for 5 minutes."""

from __future__ import annotations

import asyncio
import base64
import math
import signal
import time
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from pathlib import Path
from random import Random
from typing import Literal, NamedTuple

import aiohttp
from playwright.async_api import Browser, Page

from cluster.local_ring.ring import LocalRing
from tests.integration.console_rig import CHEATER, PLAYERS, running_browser, small_game
from tests.integration.local_ring_rig import send

FOLDER = Path(__file__).resolve().parents[2] / "docs" / "console"
BYTES_MAX = 150_000
PLAYED_S = 300.0  # so that the graphs have something to show
QUALITY = 90  # of WebP, in per cent


class Picture(NamedTuple):
    """A picture of one view.

    opens: the sections that are opened for it, by their titles.
    shows: a text that is there once the view is complete.
    """

    name: str
    path: str
    shows: str
    opens: tuple[str, ...] = ()
    scheme: Literal["light", "dark"] = "light"
    size: tuple[int, int] = (1000, 640)


PICTURES = (
    Picture("ring", "", "all in sync"),
    Picture("board", "#/boards/trophies", "live"),
    Picture(
        "player",
        f"#/player/{CHEATER}",
        "is number 1 of",
        ("Ban this player", "duels"),
        size=(1000, 1000),
    ),
    Picture("phone", "#/boards/lap-times", "live", scheme="dark", size=(390, 700)),
)
GRAPHS = Picture("graphs", "#/graphs", "Memory", scheme="dark", size=(1000, 900))
OUTAGE = Picture("outage", "", "cannot be reached")


async def take(browser: Browser, url: str, picture: Picture) -> None:
    """Take a picture of an agent's console.

    Raises:
        ValueError: it is too large for a page of the documentation.
    """
    width, height = picture.size
    context = await browser.new_context(
        viewport={"width": width, "height": height},
        device_scale_factor=2,
        color_scheme=picture.scheme,
    )
    page = await context.new_page()
    await page.goto(f"{url}/{picture.path}")
    for title in picture.opens:
        await page.locator("summary", has_text=title).first.click()
    await page.get_by_text(picture.shows).first.wait_for(timeout=60_000)
    await page.evaluate("scrollTo(0, 0)")
    data = await _webp(page)
    if len(data) > BYTES_MAX:
        raise ValueError(f"{picture.name} has {len(data):,} bytes, at most {BYTES_MAX:,}")
    (FOLDER / f"{picture.name}.webp").write_bytes(data)
    await context.close()


async def _webp(page: Page) -> bytes:
    """The page as the browser itself compresses it."""
    protocol = await page.context.new_cdp_session(page)
    shot = await protocol.send("Page.captureScreenshot", {"format": "webp", "quality": QUALITY})
    return base64.b64decode(shot["data"])


async def _play(session: aiohttp.ClientSession, ring: LocalRing) -> None:
    """Write and read as players do, now more and now less."""
    random, began_s = Random(2), time.monotonic()
    while True:
        wave = 1.2 + math.sin((time.monotonic() - began_s) / 25)
        for agent in ring.agents.values():
            entries = [
                {"member": name, "add": random.randint(1, 5)}
                for name in random.sample(PLAYERS, round(6 * wave))
            ]
            path = "/v1/boards/trophies/entries"
            await send(session, agent, "POST", path, {"entries": entries})
            await send(session, agent, "GET", f"{path}?limit=10")
        await asyncio.sleep(0.4 + 0.1 * random.random())


@asynccontextmanager
async def _played(session: aiohttp.ClientSession, ring: LocalRing) -> AsyncIterator[None]:
    async with asyncio.TaskGroup() as group:
        playing = group.create_task(_play(session, ring))
        yield
        playing.cancel()


async def main() -> None:
    """Take all pictures."""
    FOLDER.mkdir(exist_ok=True)
    async with (
        aiohttp.ClientSession() as session,
        small_game(session) as ring,
        running_browser() as browser,
    ):
        url = ring["eu"].url
        async with _played(session, ring):
            for picture in PICTURES:
                await take(browser, url, picture)
            await asyncio.sleep(PLAYED_S)
            await take(browser, url, GRAPHS)
        process = ring["us"].process
        assert process is not None
        process.send_signal(signal.SIGSTOP)
        await take(browser, url, OUTAGE)
        process.send_signal(signal.SIGCONT)


if __name__ == "__main__":
    asyncio.run(main())
