"""The chaos judge rejects wrong final standings."""

import pytest

from cluster.demo.windows import ALL
from cluster.local_ring.board_spec import BoardSpec
from tests.chaos.finals_judge import Contest, Played, Served, unsettled_final, wrong_finals
from tests.chaos.ledger import Loss, Outcome

ROWS = ((1, "ann", 5), (2, "bob", 3))
WHOLE = Served(0, 0, "aa", 2, ROWS)


def contest_with(*responses):
    scores = {"ann": (5, "ok"), "bob": (3, "ok"), "cy": (2, "indefinite"), "di": (1, "refused")}
    entries = {name: Played("eu", n, 0, Outcome(text)) for name, (n, text) in scores.items()}
    spec = BoardSpec("b", "best", ties="member")
    return Contest(spec, ALL, entries, served=dict.fromkeys(responses, "us"))


def loss(board, member):
    return [Loss("eu", 9.0, {}, frozenset({(board, member)}))]


@pytest.mark.parametrize(
    ("rows", "problems"),
    [
        (ROWS, 0),
        ((*ROWS, (3, "cy", 2)), 0),
        (ROWS[:1], 1),
        ((*ROWS, (3, "di", 1)), 1),
        (((1, "bob", 3), (2, "ann", 5)), 1),
        (((1, "ann", 6), (2, "bob", 3)), 1),
    ],
)
def test_final_has_exactly_the_entries_in_order(rows, problems):
    assert len([*wrong_finals(contest_with(Served(0, 0, "aa", len(rows), rows)), [])]) == problems


@pytest.mark.parametrize(
    ("has_deadline", "absent", "agreed", "problems"),
    [(True, "eu", 2, 0), (True, "us", 2, 1), (True, "eu", 1, 1), (False, "eu", 2, 1)],
)
def test_deadline_excuses_only_an_absent_minority(has_deadline, absent, agreed, problems):
    contest = contest_with(Served(0, 0, "aa", 1, ROWS[:1], absent=(absent,), agreed=agreed))
    contest.has_deadline = has_deadline
    assert len([*wrong_finals(contest, [])]) == problems


def test_later_complete_final_does_not_excuse_an_incomplete_one():
    contest = contest_with(Served(0, 0, "aa", 1, ROWS[:1]), WHOLE)
    assert len([*wrong_finals(contest, loss("b", "ann"))]) == 1
    assert not [*wrong_finals(contest, loss("b", "bob"))]


@pytest.mark.parametrize("change", [{"hash": "bb"}, {"generation": 1}, {"conflict": True}])
def test_second_hash_wrong_generation_and_conflict_are_rejected(change):
    assert len([*wrong_finals(contest_with(WHOLE, WHOLE._replace(**change)), [])]) == 1


@pytest.mark.parametrize(
    ("ending", "served", "last", "settled"),
    [
        ("", [WHOLE], (WHOLE, WHOLE), True),
        ("", [], (None, None), False),
        ("reset", [], (None, None), True),
        ("reset", [WHOLE], (WHOLE, None), False),
        ("reset", [WHOLE], (None, None), False),
    ],
)
def test_final_is_eventually_served_everywhere_unless_abandoned(ending, served, last, settled):
    contest = contest_with(*served)
    contest.ending, contest.last = ending, dict(zip(("eu", "us"), last, strict=True))
    assert (not unsettled_final(contest, [])) == settled


@pytest.mark.parametrize(("rank", "total", "problems"), [(2, 2, 0), (1, 2, 1), (2, 3, 1)])
def test_lookup_equals_the_row_of_the_list(rank, total, problems):
    contest = contest_with(WHOLE)
    contest.lookups[WHOLE.hash, rank, "bob", 3, total] = "eu"
    assert len([*wrong_finals(contest, [])]) == problems
