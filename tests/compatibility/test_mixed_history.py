"""Totals and history across merges beside 0.9.0, and their repeats once the ring is upgraded."""

import pytest

from cluster.commands.terminal import CommandError
from tests.compatibility.agent_process import wait_for
from tests.compatibility.finals_history import MONDAY, noon
from tests.compatibility.sign_in_history import LONG_AGO
from tests.compatibility.test_rolling_upgrade import released_ring, upgrade


def import_total(agent, board, member, score):
    entries = [{"member": member, "score": score}]
    agent.api.send("POST", f"/v1/boards/{board}/import/scores", {"entries": entries})


def import_row(agent, board, member, score, route="past"):
    entries = [{"member": member, "score": score, "at": noon(LONG_AGO)}]
    agent.api.send("POST", f"/v1/boards/{board}/import/{route}", {"entries": entries})


def merge(agent, guest):
    agent.api.send("POST", f"/v1/members/{guest}/merge", {"into": f"user-{guest}"})


def test_both_versions_agree_and_a_repeat_after_the_upgrade_includes_the_history(tmp_path):
    with released_ring(tmp_path, "782378df", 1) as (old, new):

        def all_show(board, expected):
            for agent in (old, new):
                wait_for(lambda agent=agent: agent.scores(board), expected)

        upgrade(new, MONDAY)
        for board, rule in (("xp", "sum"), ("elo", "latest")):
            new.api.send("PUT", f"/v1/boards/{board}", {"rule": rule})
        import_total(new, "xp", "a", 500)
        import_row(new, "xp", "user-a", 480)
        import_row(new, "xp", "b", 480)
        for guest in "ab":
            merge(new, guest)
        import_total(new, "xp", "user-b", 500)
        all_show("xp", {"user-a": 980, "user-b": 500})
        for guest in "ab":
            merge(old, guest)
        import_total(new, "elo", "ann", 1_500)
        import_row(new, "elo", "ann", 1_200)
        all_show("xp", {"user-a": 980, "user-b": 500})
        all_show("elo", {"ann": 1_200})
        import_row(old, "xp", "wrong", 7)
        for agent, code in ((old, "unknown_route"), (new, "feature_unsupported")):
            with pytest.raises(CommandError) as refusal:
                import_row(agent, "xp", "wrong", 7, "past/undo")
            assert refusal.value.document["code"] == code
        all_show("xp", {"user-a": 980, "user-b": 500, "wrong": 7})

        upgrade(old, MONDAY)
        for guest in "ab":
            merge(old, guest)
        import_row(old, "elo", "ann", 1_200)
        import_row(old, "xp", "wrong", 7, "past/undo")
        all_show("xp", {"user-a": 500, "user-b": 500})
        all_show("elo", {"ann": 1_500})
