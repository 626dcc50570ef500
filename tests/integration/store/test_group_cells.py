"""Group cells are read with their member's counter, from the tables and from memory."""

from collections import Counter
from random import Random

import pytest

from agent.boards.definition import Definition, check
from agent.boards.groupings import Grouping
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.errors import Unavailable
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from tests.integration.fixtures.store_rig import NOW_MS

COUNTRY, LEAGUE = Grouping("country"), Grouping("league", size=3)


def define(bench, board, *groupings):
    state = bench.run(Define(board, check(Definition(rule="sum", groups=groupings or None))))
    defined = state.catalog.board(board)
    return defined.place(defined.resolve(None, NOW_MS)).space


def write(board, *entries):
    return Write((BoardEntries(board, entries, range(len(entries))),))


@pytest.mark.parametrize("seed", range(6))
def test_groups_and_scores_match_a_plain_model_across_flushes(on_disk, seed):
    random, groupings = Random(seed), {"a": (COUNTRY, LEAGUE), "b": (LEAGUE,), "c": ()}
    spaces = {board: define(on_disk, board, *each) for board, each in groupings.items()}
    scores, latest, tiers, cells = Counter(), {}, {}, on_disk.store.cells
    for _ in range(30):
        writes, expected = [], []
        for board in random.choices("aabc", k=4):
            member, amount = f"m{random.randrange(8)}", random.randint(1, 9)
            at_ms, owner = NOW_MS - random.randrange(1_000), (spaces[board], member.encode())
            names = [each.name for each in groupings[board] if random.random() < 0.7]
            groups = {name: random.choice("xyz") for name in names}
            writes.append(write(board, Entry(member, add=amount, at=at_ms, groups=groups)))
            scores[owner] += amount
            expected.append([{"all": scores[owner]}])
            if "country" in groups:
                latest[owner] = max(latest.get(owner, ()), (at_ms, groups["country"].encode()))
            if "league" in groups:
                tiers.setdefault(owner, groups["league"].encode())
        commit = on_disk.committer.run(writes, NOW_MS)
        assert [answer.scores[0] for answer in commit.answers] == expected
        stored = {owner: dict(on_disk.snapshot().slots_of(*owner)) for owner in scores}
        assert all(stored[owner][COUNTRY.slot][2] == each[1] for owner, each in latest.items())
        assert all(stored[owner][LEAGUE.slot][2][:1] == tier for owner, tier in tiers.items())
        open_divisions = {(owner[0], tier) for owner, tier in tiers.items()}
        assert on_disk.store.cells - cells == sum(map(len, (scores, latest, tiers, open_divisions)))
        on_disk.close_readers()
        if random.random() < 0.4:
            on_disk.store.flush()


@pytest.mark.parametrize("column", ["major", "minor", "body", "print"])
@pytest.mark.parametrize("value", [9, "nine", b"5"])
def test_a_corrupt_group_rejects_only_its_own_writes(on_disk, column, value):
    space = define(on_disk, "a", COUNTRY)
    writes = [write("a", Entry(m, add=1, groups={"country": "DE"})) for m in ("bad", "good")]
    on_disk.run(*writes)
    on_disk.store.flush()
    update = f"UPDATE cells SET {column} = ? WHERE member = ? AND slot = ?"
    on_disk.store._db.execute(update, (value, b"bad", COUNTRY.slot))
    commit = on_disk.committer.run(writes, NOW_MS)
    assert commit.damaged == [(space, b"bad", COUNTRY.slot)]
    assert isinstance(commit.answers[0], Unavailable)
    assert commit.answers[1].scores[0] == [{"all": 2}]
