"""An agent's health diagnosis, escaped for a terminal."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any

from agent.region.diagnosis import GONE, Problem, peer_problems
from agent.replica.features import OLDEST_PEER, OLDEST_PEER_FEATURE
from cluster.commands.common.api import Api
from cluster.commands.common.terminal import CommandError, safe


def read_ring(api: Api) -> dict[str, Any]:
    """The ring as an agent sees it. Raises CommandError if the agent's release is unsupported."""
    ring = api.get("/v1/ring")
    for member in ring["members"]:
        # A removal can replace an upgraded agent's record with an earlier one.
        is_own = member["name"] == ring["agent"] and member["status"] not in GONE
        if is_own and OLDEST_PEER_FEATURE not in member.get("features", ()):
            raise CommandError(
                f"the agent at {api.url} runs a release before {OLDEST_PEER}",
                "upgrade it, or use the command line of its own release",
            )
    return ring


def wrong(ring: dict[str, Any]) -> list[Problem]:
    """List the problems. Any of them makes the exit code 1."""
    return _escaped(Problem(problem["what"], problem["do"]) for problem in ring["problems"])


def told(ring: dict[str, Any]) -> list[Problem]:
    """List the problems that peers reported about their own regions."""
    return _escaped(peer_problems(ring))


def under_way(ring: dict[str, Any]) -> list[str]:
    """List the conditions that end without an operator."""
    return [safe(text) for text in ring["pending"]]


def _escaped(problems: Iterable[Problem]) -> list[Problem]:
    return [Problem(safe(what), safe(do)) for what, do in problems]
