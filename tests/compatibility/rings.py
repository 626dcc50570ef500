"""Starts a ring of two regions on released code, and upgrades its agents."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path

from tests.compatibility.agent_process import ROOT, Agent, wait_for
from tests.compatibility.finals_history import MONDAY, noon


@contextmanager
def released_ring(folder: Path, tree: Path, shards: int) -> Iterator[tuple[Agent, Agent]]:
    with (
        Agent(folder, "eu", noon(MONDAY), tree, shards=shards) as eu,
        Agent(folder, "us", noon(MONDAY), tree, [eu.api.url], shards=shards) as us,
    ):
        for agent in (eu, us):
            agent.start()
            agent.set_clock(noon(MONDAY))
        for agent in (eu, us):
            wait_for(lambda agent=agent: len(agent.api.get("/v1/ring")["members"]), 2)
        yield eu, us


def upgrade(agent: Agent, day: str, tree: Path = ROOT) -> None:
    agent.stop()
    agent.tree = tree
    agent.start()
    agent.set_clock(noon(day))
