"""Readers and agents can be upgraded in either order."""

from contextlib import AsyncExitStack

import pytest
import pytest_asyncio
from redis import Redis

from bench.rank_servers import start_server
from cluster.commands.common.api import Api
from cluster.commands.common.terminal import CommandError
from tests.compatibility.agent_process import ROOT, Agent, wait_for
from tests.compatibility.finals_history import MONDAY, noon
from tests.integration.api.test_api_auth import TOKENS

# Each view is worth 1 when rounded. The members are in both shards.
NEWEST_FIRST = ["p3", "p19", "p7", "p15"]


@pytest_asyncio.fixture
async def redis_url(tmp_path):
    async with AsyncExitStack() as stack:
        yield (await start_server(stack, tmp_path / "redis", "--save", "")).url


@pytest.mark.parametrize(
    ("agent_release", "reader_release"),
    [("previous", "current"), ("current", "previous")],
)
def test_reader_ranks_a_decaying_trend_and_writes(
    agent_release, reader_release, trees, redis_url, tmp_path
):
    (tmp_path / "tokens.toml").write_text(TOKENS)
    with (
        Agent(tmp_path, "eu", noon(MONDAY), trees[agent_release], shards=2) as agent,
        Agent(tmp_path, "reader", noon(MONDAY), trees[reader_release]) as reader,
    ):
        settings = f'{agent.config.read_text()}[redis]\nurl = "{redis_url}"\n'
        reader.config.write_text(settings)
        settings += '[auth]\ntokens_file = "tokens.toml"\n'
        agent.config.write_text(f"{settings}[projection]\ntrend_s = 0.2\n")
        anonymous = reader.api
        agent.api, reader.api = (Api(it.api.url, "boss", as_json=True) for it in (agent, reader))
        agent.start()
        agent.set_clock(noon(MONDAY))
        agent.api.send(
            "PUT", "/v1/boards/hot", {"rule": "trend", "members": "players", "half_life": "6h"}
        )
        reader.start_reader()

        for age, member in enumerate(NEWEST_FIRST):
            reader.write(
                "hot", {"member": member, "add": 1, "at": f"{MONDAY}T{11 - age:02}:59:00Z"}
            )
        wait_for(lambda: [*reader.scores("hot").items()], [(name, 1) for name in NEWEST_FIRST])
        for rank, member in enumerate(NEWEST_FIRST, 1):
            assert reader.api.get(f"/v1/boards/hot/entries/{member}", neighbors=1)["rank"] == rank
        agent.api.send("PUT", "/v1/boards/wins", {"rule": "sum"})
        for member in NEWEST_FIRST:
            write = agent.api.send("POST", "/v1/boards/wins/entries", {"member": member, "add": 2})
            own = reader.api.get(f"/v1/boards/wins/entries/{member}", after=write["position"])
            assert own["score"] == 2
        with pytest.raises(CommandError, match="unauthorized"):
            anonymous.send("POST", "/v1/counters/visits", {"by": 1})


@pytest.mark.parametrize("release", ["previous", "current"])
def test_reader_serves_only_the_complete_windows_of_a_rebuild(release, trees, redis_url, tmp_path):
    sizes = {"small": 1, "large": 12_000}
    with (
        Agent(tmp_path, "eu", noon(MONDAY), ROOT, shards=2) as agent,
        Agent(tmp_path, "reader", noon(MONDAY), trees[release]) as reader,
        Redis.from_url(redis_url) as redis,
    ):

        def total(api, board):
            try:
                count = api.get(f"/v1/boards/{board}/entries/p0")["total"]
            except CommandError as error:
                if "rebuilding" not in error.message:
                    pytest.fail(error.message)
                return None
            assert count == sizes[board]
            return count

        def totals():
            return [total(each.api, board) for board in sizes for each in (agent, reader)]

        settings = f'{agent.config.read_text()}[redis]\nurl = "{redis_url}"\n'
        for each in agent, reader:
            each.config.write_text(settings)
        agent.start()
        for board, size in sizes.items():
            agent.api.send("PUT", f"/v1/boards/{board}", {"rule": "sum"})
            entries = [{"member": f"p{n}" + "x" * min(n, 200), "add": 1} for n in range(size)]
            for start in range(0, size, 2_000):
                agent.write(board, *entries[start : start + 2_000])
        reader.start_reader()
        wait_for(lambda: reader.api.get("/v1/boards/large/entries")["total"], 12_000)

        # The memory limit leaves the large window unfinished in at least one shard.
        with redis.pipeline() as fault:
            used_bytes = redis.info("memory")["used_memory"]
            fault.flushall().config_set("maxmemory", used_bytes - 1_500_000).execute()
        wait_for(totals, [1, 1, None, None])
        redis.config_set("maxmemory", 0)
        wait_for(totals, [1, 1, 12_000, 12_000])
