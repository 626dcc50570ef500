"""A game that plays inside the cluster until its standard input is closed.

Usage: game.py TOTALS WRITE_URL=READ_URL..., with the client's variables for the token and the CA.
TOTALS is a JSON file of the board's plain-integer totals, which it continues. It prints one line
when it has begun, and at its end a JSON report. No call fails over to another URL.
"""

import asyncio
import json
import os
import random
import ssl
import sys
import time
import uuid
from collections import Counter
from datetime import UTC, datetime
from pathlib import Path

import aiohttp
from tallyring import AsyncClient, TallyringError

BOARD, MEMBERS = "xp", 60
INTERVAL_S, TIMEOUT_S, SETTLE_S = 0.3, 20, 180
VISIBLE_AFTER_S = 15
"""A page is wrong if it is not marked stale, yet lacks a write of its region that is this old."""
TOKEN, CA_FILE = os.environ["TALLYRING_TOKEN"], os.environ.get("TALLYRING_CA_FILE")


class Game:
    def __init__(self, totals, accepted_s, session):
        self.totals, self._session = totals, session
        self._sent_sum = totals.total()
        # The time, the read URL of the region or None for every region, and the amount.
        self._accepted = [(accepted_s, None, totals.total())]
        self.report = {"writes": 0, "failed_writes": [], "failed_reads": [], "wrong_pages": []}
        self.report["stale_pages"] = 0

    def _note(self, kind, detail):
        self.report[kind].append(f"{datetime.now(UTC):%T} {detail}")

    async def write(self, client, read_url):
        """Repeat a write with its key until it is accepted."""
        member, amount = f"p{random.randrange(MEMBERS)}", random.randint(1, 9)
        identity = {"key": uuid.uuid4().hex, "at": datetime.now(UTC)}
        self._sent_sum += amount
        while True:
            try:
                await client.add(BOARD, member, amount, **identity)
                break
            except TallyringError as error:
                self._note("failed_writes", repr(error))
                await asyncio.sleep(random.uniform(1, 5))
        self.totals[member] += amount
        self._accepted.append((time.time(), read_url, amount))
        self.report["writes"] += 1

    async def _page(self, url):
        """The scores, and whether they are marked stale. Each read may reach another pod."""
        async with self._session.get(f"{url}/v1/boards/{BOARD}/entries?limit=100") as response:
            document = await response.json()
        if not response.ok:
            raise OSError(f"{response.status} {document['code']}: {document['detail']}")
        scores = {row["member"]: row["score"] for row in document["entries"]}
        return scores, "Tallyring-Stale" in response.headers

    async def read(self, url):
        before_s = time.time() - VISIBLE_AFTER_S
        least = sum(
            amount
            for accepted_s, region, amount in self._accepted
            if accepted_s < before_s and region in (url, None)
        )
        try:
            scores, is_stale = await self._page(url)
        except (aiohttp.ClientError, OSError) as error:
            self._note("failed_reads", repr(error))
            return
        self.report["stale_pages"] += is_stale
        total = sum(scores.values())
        if total > self._sent_sum or (total < least and not is_stale):
            self._note("wrong_pages", f"{url}: {total} is outside {least}..{self._sent_sum}")

    async def play(self, write_url, read_url, has_ended):
        client = AsyncClient([write_url], token=TOKEN, ca_file=CA_FILE, timeout_s=TIMEOUT_S)
        async with client, asyncio.TaskGroup() as calls:
            while not has_ended.done():
                calls.create_task(self.write(client, read_url))
                calls.create_task(self.read(read_url))
                await asyncio.sleep(INTERVAL_S)

    async def wait_for_totals(self, url):
        while True:
            try:
                self.report["scores"][url], _ = await self._page(url)
            except (aiohttp.ClientError, OSError) as error:
                self.report["scores"][url] = repr(error)
            if self.report["scores"][url] == self.totals:
                return
            await asyncio.sleep(INTERVAL_S)


async def main(totals_file, routes):
    connector = aiohttp.TCPConnector(
        ssl=ssl.create_default_context(cafile=CA_FILE), force_close=True
    )
    headers, timeout = {"Authorization": f"Bearer {TOKEN}"}, aiohttp.ClientTimeout(TIMEOUT_S)
    async with aiohttp.ClientSession(connector=connector, headers=headers, timeout=timeout) as http:
        totals = Counter(json.loads(totals_file.read_text()))
        game = Game(totals, totals_file.stat().st_mtime, http)
        game.report["scores"] = {}
        has_ended = asyncio.create_task(asyncio.to_thread(sys.stdin.read))
        playing = asyncio.gather(*(game.play(*route, has_ended) for route in routes))
        sys.stdout.write("playing\n")
        sys.stdout.flush()
        await has_ended
        try:
            async with asyncio.timeout(SETTLE_S):
                await playing
                for url in {url for route in routes for url in route}:
                    await game.wait_for_totals(url)
        except TimeoutError:
            game.report["scores"]["(timed out)"] = None
    totals_file.write_text(json.dumps(game.totals))
    json.dump(game.report, sys.stdout)


if __name__ == "__main__":
    asyncio.run(main(Path(sys.argv[1]), [route.split("=") for route in sys.argv[2:]]))
