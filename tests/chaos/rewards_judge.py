"""Checks the bands, group ranks, lookups and feed of contests against the oracle. No I/O."""

from __future__ import annotations

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Any

from tests.chaos.finals_judge import Contest, Served
from tests.oracles.rewards import expected_rewards

REWARDS: Mapping[str, Any] = {
    "bands": [{"name": "gold", "top": 1}, {"name": "silver", "top_percent": 50}],
    "groups": [
        {"name": "team", "bands": [{"name": "up", "top": 1}, {"name": "down", "bottom": 1}]}
    ],
}


def groups_of(member: str) -> dict[str, str]:
    """The groups that a member's entry names. Some members have none."""
    team = int(member.rpartition("-")[2]) % 4
    return {"team": "abb"[team]} if team < 3 else {}


def rewards_text(row: Mapping[str, Any]) -> str:
    """The band and groups of a row, in a comparable form."""
    return json.dumps([row.get("band"), row.get("groups")], sort_keys=True)


def wrong_rewards(contest: Contest) -> Iterator[str]:
    """Describe every band, group rank and lookup that contradicts the rows that were served."""
    name = contest.spec.name
    for served, agent in contest.served.items():
        if served.generation:
            continue
        expected = _expected(contest, served)
        if served.rewards != tuple(expected.values()):
            yield f"{agent} served {name} with WRONG REWARDS: {served.rewards}, expected {expected}"
        rows = {(*row, served.total, expected[row[1]]) for row in served.rows}
        for (hash_, *row), source in contest.lookups.items():
            if hash_ == served.hash and tuple(row) not in rows:
                yield f"{source} returned a WRONG LOOKUP in {name}: {row}"


def _expected(contest: Contest, served: Served) -> dict[str, str]:
    ranks = {member: rank for rank, member, _ in served.rows}
    groups = {member: groups_of(member) for member in ranks}
    rows = expected_rewards(REWARDS if contest.has_rewards else {}, ranks, groups)
    return {member: rewards_text(row) for member, row in rows.items()}


def wrong_feed(contests: Iterable[Contest], feed: Iterable[Mapping[str, Any]]) -> Iterator[str]:
    """Describe the final standings that a reader of the feed missed, or got early or twice."""
    ids: dict[tuple[str, str, int, int], set[str]] = {}
    for final in feed:
        key = final["board"], final["window"], final["generation"], final["version"]
        ids.setdefault(key, set()).add(final["id"])
    for contest in contests:
        name = contest.spec.name
        if contest.listed_early:
            yield f"the feed listed {name} while it was HELD for review"
        for generation, version in {each[:2] for each in contest.last.values() if each}:
            count = len(ids.get((name, contest.window.id, generation, version), ()))
            if count != (contest.review != "held"):
                yield f"the feed listed version {version} of {name} under {count} IDs"
