"""The simulator certifies groups, and notices copies or digests that lack them."""

from agent.boards.bands import Band
from agent.boards.final_rewards import Rewards
from agent.boards.final_rows import standing_digest
from agent.boards.finals import content_digest
from agent.boards.rules.base import Standing
from agent.boards.score_encoding import ScoreEncoding
from agent.finals import standings
from cluster.simulator import simulate

SEEDS = range(500, 510)  # these have groups


def test_copy_without_groups_is_noticed(monkeypatch):
    monkeypatch.setattr(standings, "_groups_of", lambda *_: None)
    reports = (simulate(seed, theme="finals") for seed in SEEDS)
    assert any(" copies " in str(report.problems) for report in reports)


def test_agents_with_other_groups_or_bands_publish_other_digests():
    encoding, standing = ScoreEncoding("member", False, 0, 0, 1), Standing(1, 0)
    gold, silver = (Band("gold", top=1),), (Band("silver", top=1),)
    rewards = [None, Rewards(gold, {}), Rewards(silver, {}), Rewards((), {"team": gold})]
    digests = {
        content_digest(0, ["eu"], encoding, b"", 0, standing_digest(b"ann", standing, groups), each)
        for groups in (None, {"team": "a"}, {"team": "b"})
        for each in rewards
    }
    assert len(digests) == 3 * len(rewards)
