"""Runs a direct reader in another interpreter, which may have another version of redis-py.

The agent needs a newer redis-py than the client does, so this program imports only the client.
It reads one URL per line and prints one JSON result for each. Readers stay open between lines.
"""

import asyncio
import json
import sys
from contextlib import AsyncExitStack

from tallyring import RankStoreDown
from tallyring.redis import AsyncReader


async def main():
    readers = {}
    async with AsyncExitStack() as stack:
        while url := (await asyncio.to_thread(sys.stdin.readline)).strip():
            try:
                if url not in readers:
                    readers[url] = await stack.enter_async_context(AsyncReader(url, timeout_s=15))
                reader = readers[url]
                rank, games = await asyncio.gather(
                    reader.rank("cup", "m1928"), reader.counter("games")
                )
                result = [rank.rank, games]
            except (RankStoreDown, TypeError, ValueError) as error:
                result = f"{type(error).__name__}: {error}"
            sys.stdout.write(json.dumps(result) + "\n")
            sys.stdout.flush()


if __name__ == "__main__":
    asyncio.run(main())
