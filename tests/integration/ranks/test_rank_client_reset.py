"""A reset Redis connection is a connection error, also on uvloop, which the agent runs on."""

import asyncio
from contextlib import suppress

from redis.exceptions import ConnectionError as RedisConnectionError

from agent.host import event_loop
from agent.ranks.client import RankClient
from tests.chaos.ranks import RankServer


def test_commands_recover_from_a_reset_connection(tmp_path):
    async def main():
        server = RankServer(tmp_path)
        await server.start()
        client, proxy = RankClient(server.url, 30.0, 1), server._proxy
        try:
            # The reset is noticed before, while or after the pool checks the connection.
            for turns in range(8):
                assert await client.command("ECHO", "up") == b"up"
                proxy.cut()
                proxy.heal()
                for _ in range(turns):
                    await asyncio.sleep(0)
                with suppress(RedisConnectionError, OSError):
                    await client.command("ECHO", "reset")
            assert await client.command("ECHO", "up") == b"up"
            assert proxy.traffic.reset_connections >= 8
        finally:
            await client.close()
            await server.stop()

    event_loop.run(main())
