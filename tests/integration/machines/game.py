"""Game servers that use the guide's ring, and know what its totals must be."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager, suppress
from functools import partial
from itertools import count

from tallyring import AsyncClient, TallyringError

from tests.integration.machines.machine import USER
from tests.waiting import eventually


def url_of(region, port=7401):
    return f"https://{region}.example.com:{port}"


class Game:
    """`totals` are those of the writes that the ring has acknowledged."""

    def __init__(self, workstation, *urls):
        self.ring = workstation.disk / "home" / USER / "ring"
        self.urls, self.totals = [*urls], Counter()
        self.token = self.token_of("match" if (self.ring / "match.token").exists() else "game")

    def token_of(self, name):
        return (self.ring / f"{name}.token").read_text().strip()

    def connect(self, urls, token=None, kind=AsyncClient):
        return kind(urls, token=token or self.token, ca_file=self.ring / "ca.pem", timeout_s=100)

    async def define(self, board="gems", **options):
        for url in self.urls:
            async with self.connect(url, self.token_of("deploy")) as client:
                await client.define(board, rule="sum", **options)

    async def add(self, urls, member, amount):
        async with self.connect(urls) as client:
            await client.add("gems", member, amount)
        self.totals[member] += amount

    @asynccontextmanager
    async def playing(self):
        """A client per region writes throughout, and none may fail. Then checks the totals."""
        is_over = False

        async def play(urls):
            async with self.connect(urls) as client:
                for number in count(1):
                    member = f"player-{number % 20}"
                    await client.add("gems", member, number)
                    self.totals[member] += number
                    if is_over and number > 1:
                        return
                    await asyncio.sleep(0.1)

        async with asyncio.TaskGroup() as group:
            for first in range(len(self.urls)):
                group.create_task(play(self.urls[first:] + self.urls[:first]))
            yield
            is_over = True
        await self.until_exact()

    async def until_exact(self):
        for url in self.urls:
            await eventually(partial(self.scores, url), equals=self.totals, poll_s=0.2)

    async def scores(self, url, token=None):
        """The scores by member, or the error's code."""
        async with self.connect(url, token) as client:
            try:
                return {row.member: row.score for row in await client.top("gems", limit=100)}
            except TallyringError as error:
                return getattr(error, "code", repr(error))

    async def until_serves(self, url):
        """Wait until this region alone accepts a write and ranks it."""
        await self.add(url, "probe", 1)
        async with self.connect(url) as client:

            async def score():
                with suppress(TallyringError):
                    return (await client.rank("gems", "probe")).score

            await eventually(score, equals=self.totals["probe"], poll_s=0.2)
