"""The demo's reference model for groups, and the check against it."""

from types import SimpleNamespace

import pytest

from cluster.demo import check_groups as groups
from cluster.demo.expected import BoardSpec, Entry, Expectation


@pytest.fixture
def expectation():
    made = Expectation({"b": BoardSpec("b", "sum", ties="shared", groupings=("team",))})
    for member, amount, at_ms, team in (
        ("ann", 9, 1, "red"),
        ("bob", 2, 5, "blue"),
        ("bob", 2, 4, "red"),
        ("bob", 1, 6, None),
        ("cy", 5, 1, "blue"),
        ("dee", 1, 1, "blue"),
        ("eli", 7, 1, None),
    ):
        made.count(Entry("b", member, amount, at_ms, groups=team and {"team": team}))
    return made


def test_the_latest_named_group_wins_and_ties_stay_shared(expectation):
    places = expectation.group_places("b", "team")
    assert {team: [place[:3] for place in rows] for team, rows in places.items()} == {
        "red": [(1, "ann", 9)],
        "blue": [(1, "cy", 5), (1, "bob", 5), (3, "dee", 1)],
    }


@pytest.mark.parametrize("wrong", [None, "size", "page", "own"])
async def test_a_wrong_size_page_or_rank_is_reported(expectation, monkeypatch, wrong):
    places = expectation.group_places("b", "team")

    async def fetch(_session, url):
        if "/groups/team" in url:
            sizes = {"red": 1, "blue": 3 + (wrong == "size")}
            return {"groups": [{"value": v, "size": n} for v, n in sizes.items()], "next": None}
        team = "red" if "red" in url or "/ann" in url else "blue"
        if "/entries/" in url:
            return {
                "group": f"team:{team}",
                "rank": 1 + (wrong == "own"),
                "total": len(places[team]),
            }
        rows = [place._asdict() for place in places[team]]
        return {"entries": rows[wrong == "page" :], "next": None}

    monkeypatch.setattr(groups, "fetch", fetch)
    verdict, _ = await groups.check_groups([SimpleNamespace(name="eu", url="")], expectation)
    assert verdict.equal == (wrong is None), verdict.shown
