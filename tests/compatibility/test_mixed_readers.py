"""Readers and agents can be upgraded in either order."""

from contextlib import AsyncExitStack

import pytest
import pytest_asyncio

from cluster.commands.api import Api
from cluster.commands.terminal import CommandError
from cluster.local_ring.rank_servers import start_server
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
    [
        *((release, "current") for release in ("b6e4c489", "1380ced5", "c8f97a8e")),
        *(("current", release) for release in ("1380ced5", "c8f97a8e")),
    ],
)
def test_reader_ranks_a_decaying_trend_and_writes(
    agent_release, reader_release, releases, redis_url, tmp_path
):
    trees = releases | {"current": ROOT}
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
        agent.api.send("PUT", "/v1/boards/hot", {"rule": "trend", "half_life": "6h"})
        reader.start_reader()

        for age, member in enumerate(NEWEST_FIRST):
            reader.write(
                "hot", {"member": member, "add": 1, "at": f"{MONDAY}T{11 - age:02}:59:00Z"}
            )
        wait_for(lambda: [*reader.scores("hot").items()], [(name, 1) for name in NEWEST_FIRST])
        for rank, member in enumerate(NEWEST_FIRST, 1):
            assert reader.api.get(f"/v1/boards/hot/entries/{member}", neighbors=1)["rank"] == rank
        if reader_release == "current":
            with pytest.raises(CommandError, match="unauthorized"):
                anonymous.send("POST", "/v1/counters/visits", {"by": 1})
