"""The machines of a chaos run. The ledger and the judges know only regions. No I/O."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, slots=True)
class Layout:
    """Each region divides its shards evenly among its machines, with one agent on each."""

    regions: tuple[str, ...]
    shards: int
    machines: int

    @property
    def agents(self) -> list[str]:
        """The names of all agents."""
        return [agent for region in self.regions for agent in self.agents_in(region)]

    @property
    def one_agent_per_region(self) -> list[str]:
        """Enough agents to read everything, on different machines in different regions."""
        regions = enumerate(self.regions)
        return [self.agents_in(region)[number % self.machines] for number, region in regions]

    def agents_in(self, region: str) -> list[str]:
        """The names of a region's agents, in the order of their shards."""
        if self.machines == 1:
            return [region]
        return [f"{region}-{number + 1}" for number in range(self.machines)]

    def shards_of(self, agent: str) -> range:
        """The shards that an agent runs."""
        count = self.shards // self.machines
        first = self.agents_in(region_of(agent)).index(agent) * count
        return range(first, first + count)

    def replicas_of(self, agent: str) -> list[str]:
        """The agents that run the same shards as an agent, including itself."""
        return [other for other in self.agents if self.shards_of(other) == self.shards_of(agent)]


def region_of(agent: str) -> str:
    """The region of an agent of a `Layout`."""
    return agent.partition("-")[0]
