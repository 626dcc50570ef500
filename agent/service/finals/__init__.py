"""Actions that read, export and override the final standings of a window. They run in shard 0."""

from agent.service.finals import shard_calls  # noqa: F401 -- registers its functions
