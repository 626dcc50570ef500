"""With one shard, a single script call returns the ties that a member's rank and neighbors need."""

from itertools import groupby
from random import Random

import pytest

from agent.entry import Entry
from agent.ranks.scripts import RANKS
from agent.ranks.ties import TIE_ROWS_MAX
from tests.integration.fixtures.projection_rig import NOW_MS, rig

MINUTE_MS = NOW_MS // 60_000 * 60_000 - 60_000
TIE_SIZES = 3, 1, 1, 1, 1, 1, 1, 2, TIE_ROWS_MAX, 5, TIE_ROWS_MAX + 1, 1, 4, 1, 80, 2, 1, 1, 1, 1, 2


def with_ordered_ties(in_redis):
    """Sort short ties by time. Long ones keep the order of Redis, which is by name."""
    ties = [[*tie] for _, tie in groupby(in_redis, lambda entry: entry.score)]
    for tie in ties:
        if len(tie) <= TIE_ROWS_MAX:
            tie.sort(key=lambda entry: entry.at)
    return [entry for tie in ties for entry in tie]


@pytest.mark.parametrize("order", ["high", "low"])
@pytest.mark.parametrize("neighbors", [0, 1, 2, 7])
@pytest.mark.parametrize("imported_share", [0, 0.9, 1])
async def test_member_is_read_in_one_call(
    tmp_path, server, monkeypatch, order, neighbors, imported_share
):
    """Imported members all have the same time. Ties of only those are not fetched."""
    scores = [score for score, size in enumerate(TIE_SIZES) for _ in range(size)]
    times = Random(1).sample(range(MINUTE_MS, MINUTE_MS + 60_000), len(scores))
    for n in Random(2).sample(range(len(scores)), round(imported_share * len(scores))):
        times[n] = MINUTE_MS + 30_000
    entries = [Entry(f"p{n}", score=score, at=times[n]) for n, score in enumerate(scores)]
    in_redis = sorted(entries, key=lambda each: (each.score, each.member), reverse=order == "high")
    expected, calls, call = with_ordered_ties(in_redis), [], RANKS.call
    monkeypatch.setattr(RANKS, "call", lambda *arguments: calls.append(1) or call(*arguments))
    async with rig(tmp_path / "eu", server.url, details=True) as agent, agent.projecting():
        agent.define("b", rule="best", order=order)
        agent.write("b", entries)
        await agent.projected("b")
        board, names = agent.placed("b"), [entry.member for entry in expected]
        assert board.encoding.tick_ms == 60_000
        batched = await agent.ranks.members(board, names, neighbors=neighbors)
        for at, name in enumerate(names):
            first, stop = max(0, at - neighbors), at + neighbors + 1
            is_ordered = all(TIE_SIZES[each.score] <= TIE_ROWS_MAX for each in expected[first:stop])
            is_in_long_tie = TIE_SIZES[expected[at].score] > TIE_ROWS_MAX  # then no tie is ordered
            rows = enumerate(in_redis if is_in_long_tie else expected, 1)
            shown = [(rank, entry.member) for rank, entry in rows][first:stop]
            calls.clear()
            for view in (await agent.ranks.member(board, name, neighbors), batched[at]):
                assert [row[:2] for row in view.entries] == shown
                assert (view.member.member, view.is_ordered) == (name, is_ordered)
                if imported_share == 1 and is_ordered and TIE_SIZES[expected[at].score] > 1:
                    assert not view.tie_times
            assert len(calls) == 1
