"""Imports of the past, and merges that move tiers, seats and closed days, as stored since 0.9.0.

The expected scores are plain sums and minimums of the rows below, and never come from an agent.
"""

from collections import defaultdict
from collections.abc import Sequence
from datetime import date, timedelta
from typing import Any, NamedTuple

from tests.compatibility.agent_process import Agent, wait_for
from tests.compatibility.finals_history import (
    MONDAY,
    NAMES,
    SECOND_SHARD,
    TUESDAY,
    noon,
    wait_for_version,
)


class Row(NamedTuple):
    """A result, which is live from Monday on and otherwise imported."""

    day: str
    member: str
    score: int


def days_after(day: str, days: int) -> str:
    return str(date.fromisoformat(day) + timedelta(days))


RECORDED_AT = noon(TUESDAY)
SUNDAY, SATURDAY, LONG_AGO = (days_after(MONDAY, days) for days in (-1, -2, -20))
# With two shards, these four share a division, and the user takes its seat from the other shard.
GUEST, RIVAL, RIVALS_GUEST, LAST = [name for name in NAMES if name not in SECOND_SHARD][:4]
USER = SECOND_SHARD[0]
MERGES = {GUEST: USER, RIVALS_GUEST: RIVAL}

WINDOWS = [{"name": "all"}, {"name": "day", "keep": "60d"}, {"name": "last:7d"}]
TIERS = [
    {"name": "bronze", "promote": 2},
    {"name": "silver", "promote": 2, "relegate": 2},
    {"name": "gold", "relegate": 2},
]
BOARDS = {
    "xp": {"rule": "sum", "windows": WINDOWS},
    "laps": {"rule": "best", "order": "low", "windows": WINDOWS},
    "ladder": {
        "rule": "sum",
        "windows": [{"name": "week"}],
        "groups": [{"name": "league", "size": 4, "tiers": TIERS}],
    },
}
LEAGUE = "/v1/boards/ladder/groups/league"

MISTAKE = Row(SATURDAY, RIVAL, 900)  # imported first, and then replaced
PAST = {
    "xp": [
        Row(LONG_AGO, GUEST, 1_000),
        Row(SATURDAY, GUEST, 200),
        Row(SUNDAY, GUEST, -30),
        Row(LONG_AGO, USER, 4_000),
        Row(SUNDAY, USER, 500),
        Row(SATURDAY, RIVAL, 600),
    ],
    "laps": [Row(LONG_AGO, GUEST, 50), Row(SATURDAY, GUEST, 55), Row(SUNDAY, RIVAL, 57)],
}
LIVE = {
    "xp": [
        Row(MONDAY, GUEST, 7),
        Row(MONDAY, USER, 10),
        Row(MONDAY, RIVAL, 20),
        Row(TUESDAY, GUEST, 1),
    ],
    "laps": [Row(MONDAY, GUEST, 58), Row(MONDAY, USER, 61), Row(TUESDAY, GUEST, 63)],
}
LADDER = {GUEST: 50, RIVAL: 30, RIVALS_GUEST: 40, LAST: 10}
DIVISION = [(RIVAL, 30 + 40), (USER, 50), (LAST, 10)]
DAYS = LONG_AGO, SATURDAY, SUNDAY, MONDAY, TUESDAY

# Responses that an upgrade must preserve: path -> fields.
READS = {
    "/v1/finals": ["finals"],
    LEAGUE: ["groups"],
    **{f"{LEAGUE}/tiers/{member}": ["tier"] for member in (*LADDER, USER)},
    **{f"/v1/boards/{board}/entries": ["entries"] for board in BOARDS},
    **{f"/v1/boards/{board}/entries?window=last:7d": ["entries"] for board in PAST},
    **{f"/v1/explain/xp/{member}": ["sums"] for member in (GUEST, USER, RIVAL)},
}

Scores = dict[tuple[str, str], dict[str, int]]
"""By board and window, each member's score."""


def expected_scores(today: str = TUESDAY, more_xp: Sequence[Row] = ()) -> Scores:
    """A guest's rows count for its user, except in the days that had closed before the merge."""
    expected: Scores = {}
    for board, combine in (("xp", sum), ("laps", min)):
        results = {window: defaultdict(list) for window in _windows()}
        for day, member, score in (*PAST[board], *LIVE[board], *(more_xp if board == "xp" else ())):
            owner = MERGES.get(member, member)
            results["all"][owner].append(score)
            results[f"day:{day}"][member if day < TUESDAY else owner].append(score)
            if day > days_after(today, -7):
                results["last:7d"][owner].append(score)
        for window, by_member in results.items():
            expected[board, window] = {name: combine(each) for name, each in by_member.items()}
    return expected


def _windows() -> list[str]:
    return ["all", "last:7d", *(f"day:{day}" for day in DAYS)]


def scores(agent: Agent) -> Scores:
    return {(board, window): agent.scores(board, window) for board in PAST for window in _windows()}


def division(agent: Agent, member: str) -> list[tuple[str, int]]:
    page = agent.api.get("/v1/boards/ladder/entries", group="league", group_of=member)
    return [(row["member"], row["score"]) for row in page["entries"]]


def import_past(agent: Agent, board: str, rows: Sequence[Row], **query: str) -> dict[str, Any]:
    entries = [{"member": row.member, "score": row.score, "at": noon(row.day)} for row in rows]
    summary = agent.api.send("POST", f"/v1/boards/{board}/import/past", {"entries": entries}, query)
    assert (summary["missed"], summary["refused"]) == ([], [])
    return summary


def merge(agent: Agent, guest: str) -> dict[str, Any]:
    return agent.api.send("POST", f"/v1/members/{guest}/merge", {"into": MERGES[guest]})


def start(agent: Agent, now: str) -> None:
    """Start an agent that recomputes its sliding windows without the usual delay."""
    agent.config.write_text(agent.config.read_text() + "[projection]\nsliding_s = 0.2\n")
    agent.start()
    agent.set_clock(now)


def _play(agent: Agent, day: str) -> None:
    for board, field in (("xp", "add"), ("laps", "score")):
        rows = [row for row in LIVE[board] if row.day == day]
        agent.write(board, *({"member": row.member, field: row.score} for row in rows))


def write(agent: Agent) -> None:
    start(agent, noon(MONDAY))
    for board, definition in BOARDS.items():
        agent.api.send("PUT", f"/v1/boards/{board}", definition)
    _play(agent, MONDAY)
    import_past(agent, "xp", [MISTAKE])
    import_past(agent, "xp", PAST["xp"], replace="true")
    import_past(agent, "laps", PAST["laps"])
    for member, amount in LADDER.items():
        agent.api.send("PUT", f"{LEAGUE}/tiers/{member}", {"tier": "silver"})
        agent.write("ladder", {"member": member, "add": amount})
    wait_for(lambda: dict(division(agent, GUEST)), LADDER)

    agent.set_clock(RECORDED_AT)
    for board in PAST:
        wait_for_version(agent, board, MONDAY, 0)
    _play(agent, TUESDAY)
    for guest in MERGES:
        merge(agent, guest)
    wait_for(lambda: scores(agent), expected_scores())
    wait_for(lambda: division(agent, USER), DIVISION)


def read_all(agent: Agent) -> dict[str, dict[str, Any]]:
    return {path: {name: agent.api.get(path)[name] for name in READS[path]} for path in READS}
