"""Merges beside 0.8.0, and their repeats once the ring is upgraded."""

from collections import Counter

from tests.compatibility.agent_process import wait_for
from tests.compatibility.finals_history import MONDAY, TUESDAY, noon, wait_for_version
from tests.compatibility.test_rolling_upgrade import released_ring, upgrade

TIERS = [{"name": "bronze", "promote": 1}, {"name": "silver"}]
BOARDS = {
    "xp": {"rule": "sum", "windows": [{"name": "day"}, {"name": "last:7d"}]},
    "ladder": {
        "rule": "best",
        "windows": [{"name": "week"}],
        "groups": [{"name": "league", "size": 4, "tiers": TIERS}],
    },
}


def merge(agent, guest):
    return agent.api.send("POST", f"/v1/members/{guest}/merge", {"into": f"user-{guest}"})


def tiers(agent):
    page = agent.api.get("/v1/boards/ladder/groups/league")
    return Counter(each["tier"] for each in page["groups"] for _ in range(each["size"]))


def test_a_repeat_after_the_upgrade_moves_what_older_merges_left(tmp_path):
    with released_ring(tmp_path, "0fbbfb56", 1) as (old, new):
        for agent in (old, new):
            with agent.config.open("a") as config:
                config.write("[projection]\nsliding_s = 0.2\n")
        old.stop()
        old.start()
        old.set_clock(noon(MONDAY))
        upgrade(new, MONDAY)
        for board, definition in BOARDS.items():
            new.api.send("PUT", f"/v1/boards/{board}", definition)
        for guest in ("a", "b"):
            new.api.send(
                "PUT", f"/v1/boards/ladder/groups/league/tiers/{guest}", {"tier": "silver"}
            )
            new.write("ladder", {"member": guest, "score": 500})
            new.write("xp", {"member": guest, "add": 100})
        for agent in (old, new):
            agent.set_clock(noon(TUESDAY))
        wait_for_version(old, "xp", MONDAY, 0)
        wait_for(lambda: old.scores("ladder"), {"a": 500, "b": 500})

        merge(old, "a")
        assert [each["reason"] for each in merge(new, "b")["skipped"]] == ["unsupported", "closed"]
        for agent in (old, new):
            wait_for(lambda agent=agent: tiers(agent), {"bronze": 1, "silver": 1})
            wait_for(lambda agent=agent: agent.scores("xp", "last:7d"), {"a": 100, "b": 100})

        upgrade(old, TUESDAY)
        for guest in ("a", "b"):
            merge(old, guest)
        for agent in (old, new):
            wait_for(lambda agent=agent: tiers(agent), {"silver": 2})
            wait_for(
                lambda agent=agent: agent.scores("xp", "last:7d"), {"user-a": 100, "user-b": 100}
            )
            wait_for(lambda agent=agent: agent.scores("xp", "previous:day"), {"a": 100, "b": 100})
            wait_for(lambda agent=agent: agent.scores("ladder"), {"user-a": 500, "user-b": 500})
