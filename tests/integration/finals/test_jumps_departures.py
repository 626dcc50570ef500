"""Plants cheaters in the demo's flights, and checks the figures in the guide to prizes."""

import csv
import gzip
from datetime import date
from functools import cache
from random import Random

import pytest

from cluster.demo.departures import DEPARTURES
from tests.integration.fixtures.history_rig import running_history
from tests.unit.documents import page

FIRST_MONDAY, WEEKS, PLANTED = date(2013, 9, 2), 9, 20


@cache
def weekly_scores():
    """Per week, the miles of each aircraft and the shortest flight on each route."""
    miles, minutes = ([{} for _ in range(WEEKS)] for _ in range(2))
    with gzip.open(DEPARTURES, "rt") as file:
        for row in csv.DictReader(file):
            week = (date.fromisoformat(row["at"][:10]) - FIRST_MONDAY).days // 7
            if 0 <= week < WEEKS and row["aircraft"] and row["minutes"]:
                aircraft, route = row["aircraft"], f"{row['region']}-{row['destination']}"
                miles[week][aircraft] = miles[week].get(aircraft, 0) + int(row["miles"])
                minutes[week][route] = min(minutes[week].get(route, 9_999), int(row["minutes"]))
    return {"high": miles, "low": minutes}


@pytest.mark.parametrize(
    ("order", "percent"), [("high", 300), ("high", 500), ("high", 1_000), ("low", 70)]
)
async def test_planted_cheaters(tmp_path, order, percent):
    *earlier, honest = weekly_scores()[order]

    def top(scores):
        return sorted(scores, key=lambda name: (scores[name], name), reverse=order == "high")[
            :1_000
        ]

    planted = set(Random(1).sample(top(honest), PLANTED))
    scores = honest | {name: honest[name] * percent // 100 for name in planted}
    async with running_history(tmp_path, 1) as region:
        await region.board("flights", "best", order=order)
        for week in (*earlier, scores):  # each week is played as one window
            await region.enter("flights", week, "score")
            day = await region.close_day("flights")
        response = await region.send(
            "a", "GET", f"/v1/boards/flights/jumps?window={day}&limit=1000"
        )

    expected = {}
    for name in top(scores):
        past = [week[name] for week in earlier if name in week]
        if not past:
            expected[name] = None
        elif order == "high" and scores[name] >= 3 * max(past):
            expected[name] = max(past)
        elif order == "low" and 5 * scores[name] <= 4 * min(past):
            expected[name] = min(past)
    assert [(row["member"], row["best"]) for row in response["entries"]] == [*expected.items()]
    flagged = {name for name, best in expected.items() if best is not None}
    figures = len(flagged & planted), len(flagged - planted), len(expected) - len(flagged)
    row = " | ".join(f"{each:,}" for each in (response["reviewed"], *figures))
    assert f" {percent / 100:g} | {row} |" in page("docs/reference/final-standings.md")
