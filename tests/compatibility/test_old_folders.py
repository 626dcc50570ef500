"""Folders with cells that their release did not understand, or wrote in a form that has changed."""

from collections import Counter
from functools import partial
from pathlib import Path

from tests.compatibility.agent_process import Agent, export_release, wait_for
from tests.compatibility.finals_history import MONDAY, TUESDAY, noon, wait_for_version
from tests.compatibility.rings import upgrade
from tests.compatibility.sign_in_history import LONG_AGO, start
from tests.compatibility.test_mixed_ring import adjust_between_entries, keyed
from tests.compatibility.test_previous_agent import has_exchanged
from tests.compatibility.test_stored_data import run
from tests.releases import commit_of

BEFORE_CORRECTIONS, BEFORE_UNLIKES = "14b558d", "658ff327"
NEWER_PEER = commit_of("0.9.0")  # which still replicated with both of them


def test_unlike_from_a_newer_peer_applies_after_the_upgrade(tmp_path: Path) -> None:
    newer, older = (export_release(each, tmp_path) for each in (NEWER_PEER, BEFORE_UNLIKES))
    with (
        Agent(tmp_path, "eu", noon(MONDAY), newer) as eu,
        Agent(tmp_path, "us", noon(MONDAY), older, [eu.api.url]) as us,
    ):
        for agent in (eu, us):
            start(agent, noon(MONDAY))
        windows = [{"name": name} for name in ("all", "day", "last:7d")]
        eu.api.send("PUT", "/v1/boards/likes", {"rule": "distinct", "windows": windows})
        eu.write("likes", *({"member": "clip", "actor": name} for name in ("ann", "bob", "cy")))
        for agent in (eu, us):
            agent.set_clock(noon(TUESDAY))
        eu.write("likes", {"member": "clip", "actor": "ann", "present": False})
        wait_for(partial(us.scores, "likes", "all"), {"clip": 2})
        wait_for(partial(us.scores, "likes", "last:7d"), {"clip": 3})  # it ignores the unlike

        eu.stop()
        upgrade(us, TUESDAY)
        for window, scores in {"all": {"clip": 2}, "day": {}, "last:7d": {"clip": 2}}.items():
            wait_for(partial(us.scores, "likes", window), scores)


def test_correction_from_a_newer_peer_applies_after_the_upgrade(tmp_path: Path) -> None:
    newer, older = (export_release(each, tmp_path) for each in (NEWER_PEER, BEFORE_CORRECTIONS))
    with (
        Agent(tmp_path, "eu", noon(MONDAY), newer) as eu,
        Agent(tmp_path, "us", noon(MONDAY), older, [eu.api.url]) as us,
    ):
        eu.start()
        eu.set_clock(noon(MONDAY))
        eu.api.send("PUT", "/v1/boards/points", {"rule": "sum"})
        eu.write("points", keyed("ann", 5))
        eu.api.send("PUT", "/v1/boards/points/entries/ann", {"score": 100, "reason": "lost"})
        eu.write("points", keyed("bob", 7))
        us.start()
        us.set_clock(noon(MONDAY))
        wait_for(partial(us.scores, "points"), {"ann": 5, "bob": 7})  # it ignores the correction

        eu.stop()
        upgrade(us, MONDAY)
        wait_for(partial(us.scores, "points"), {"ann": 100, "bob": 7})
        (written,) = us.write("points", {"member": "ann", "add": 1})
        assert written["score"] == {"all": 101}, "the stored total must include the correction"
        upgrade(eu, MONDAY)
        wait_for(partial(has_exchanged, us, "eu"))  # otherwise the audit skips that peer
        eu.write("points", {"member": "ann", "add": 1})
        for agent in (eu, us):
            wait_for(partial(agent.scores, "points"), {"ann": 102, "bob": 7})
        assert run("audit", "--url", us.api.url)["found"] == 0


def released_agent(version: str, folder: Path) -> Agent:
    return Agent(folder, "eu", noon(MONDAY), export_release(commit_of(version), folder))


def merge(agent: Agent, guest: str) -> None:
    agent.api.send("POST", f"/v1/members/{guest}/merge", {"into": f"user-{guest}"})


def test_corrections_and_discounts_of_0_2_keep_their_totals(tmp_path: Path) -> None:
    with released_agent("0.2.0", tmp_path) as agent:
        agent.start()
        agent.set_clock(noon(MONDAY))
        agent.api.send("PUT", "/v1/boards/points", {"rule": "sum"})
        adjust_between_entries(agent, 1, ["all"])
        upgrade(agent, MONDAY)
        wait_for(partial(agent.scores, "points"), {"corrected-1": 97, "discounted-1": 2})


def test_repeating_a_merge_of_0_8_moves_the_tier_and_the_closed_days(tmp_path: Path) -> None:
    def seats_by_tier() -> Counter[str]:
        groups = agent.api.get("/v1/boards/ladder/groups/league")["groups"]
        return Counter(each["tier"] for each in groups for _ in range(each["size"]))

    tiers = [{"name": "bronze", "promote": 1}, {"name": "silver"}]
    league = {"name": "league", "size": 4, "tiers": tiers}
    boards = {
        "xp": {"rule": "sum", "windows": [{"name": "day"}, {"name": "last:7d"}]},
        "ladder": {"rule": "best", "windows": [{"name": "week"}], "groups": [league]},
    }
    with released_agent("0.8.0", tmp_path) as agent:
        start(agent, noon(MONDAY))
        for board, definition in boards.items():
            agent.api.send("PUT", f"/v1/boards/{board}", definition)
        agent.api.send("PUT", "/v1/boards/ladder/groups/league/tiers/a", {"tier": "silver"})
        agent.write("ladder", {"member": "a", "score": 500})
        agent.write("xp", {"member": "a", "add": 100})
        agent.set_clock(noon(TUESDAY))
        wait_for_version(agent, "xp", MONDAY, 0)
        merge(agent, "a")
        wait_for(seats_by_tier, {"bronze": 1})

        upgrade(agent, TUESDAY)
        wait_for(seats_by_tier, {"bronze": 1})
        wait_for(partial(agent.scores, "xp", "last:7d"), {"a": 100})
        merge(agent, "a")
        wait_for(seats_by_tier, {"silver": 1})
        wait_for(partial(agent.scores, "xp", "last:7d"), {"user-a": 100})
        wait_for(partial(agent.scores, "xp", "previous:day"), {"a": 100})
        wait_for(partial(agent.scores, "ladder"), {"user-a": 500})


def test_history_that_0_9_imported_can_be_repeated_and_undone(tmp_path: Path) -> None:
    def send(board: str, route: str, member: str, score: int) -> None:
        entry = {"member": member, "score": score}
        if route != "scores":
            entry["at"] = noon(LONG_AGO)
        agent.api.send("POST", f"/v1/boards/{board}/import/{route}", {"entries": [entry]})

    with released_agent("0.9.0", tmp_path) as agent:
        start(agent, noon(MONDAY))
        for board, rule in (("xp", "sum"), ("elo", "latest")):
            agent.api.send("PUT", f"/v1/boards/{board}", {"rule": rule})
        send("xp", "scores", "a", 500)
        send("xp", "past", "user-a", 480)
        merge(agent, "a")  # that release adds the history to the total
        send("xp", "past", "wrong", 7)
        send("elo", "scores", "ann", 1_500)
        send("elo", "past", "ann", 1_200)

        upgrade(agent, MONDAY)
        wait_for(partial(agent.scores, "xp"), {"user-a": 980, "wrong": 7})
        wait_for(partial(agent.scores, "elo"), {"ann": 1_200})
        send("xp", "past/undo", "wrong", 7)
        send("elo", "scores", "ann", 1_500)
        send("elo", "past", "ann", 1_200)
        wait_for(partial(agent.scores, "xp"), {"user-a": 980})
        wait_for(partial(agent.scores, "elo"), {"ann": 1_500})
