"""The chaos oracles reject wrong final standings, corrections, imports and results."""

import pytest

from cluster.expected import BoardSpec
from cluster.expected_windows import ALL
from tests.chaos.boards import BEST_OF, CORRECTED
from tests.chaos.finals_judge import Contest, Played, Served, unsettled_final, wrong_finals
from tests.chaos.histories import Action, History, Operation, possible_scores
from tests.chaos.ledger import Loss, Outcome
from tests.chaos.rewards_judge import wrong_feed

ROWS = ((1, "ann", 5), (2, "bob", 3))
WHOLE = Served(0, 0, "aa", 2, ROWS)
SUM, BEST, LATEST = CORRECTED.values()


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


def history_of(board, text):
    """Parse operations of the form `AGENT ACTION NUMBER-OR-TARGET RESPONSE`; `?` is indefinite."""
    history = History(board, "m")
    for agent, action, number, response in map(str.split, text.split(",")):
        fields = {"number": int(number)} if number.isdigit() else {"target": number}
        if response == "?":
            fields["outcome"] = Outcome.INDEFINITE
        elif response != "-":
            fields["reported"] = int(response)
        history.operations.append(Operation(Action(action), agent, **fields))
    return history


@pytest.mark.parametrize(
    ("board", "text", "scores"),
    [
        (SUM, "eu entry 1 1, us set 100 1", {100}),
        (SUM, "eu entry 1 1, us set 100 -", {101}),
        (SUM, "eu entry 1 1, eu set 100 -", set()),
        (SUM, "eu entry 1 1, us set 100 ?", {1, 100, 101}),
        (SUM, "eu set 100 -, us set 200 -", {200}),
        (SUM, "eu entry 1 1, eu remove 0 1", {None}),
        (SUM, "eu import 100 -, us import 100 -, us entry 4 104", {104}),
        (SUM, "eu entry 1 1, us entry 2 2, us discount eu 1, eu discount eu 1", {2}),
        (SUM, "eu entry 1 1, eu discount eu 1, us set 100 1", {100}),
        (SUM, "eu entry 1 1, eu discount eu 2", set()),
        (SUM, "eu entry 1 1, us set 100 1, eu discount eu 1", {100}),
        (SUM, "eu entry 1 1, eu set 100 1, eu entry 4 104, eu discount eu 4", {100}),
        (BEST, "eu set 100 -, us entry 300 300, eu entry 200 200", {200, 300}),
        (BEST, "eu set 100 -, us entry 300 300, eu set 200 100", {200}),
        (LATEST, "eu entry 300 300, us import 500 -", {300}),
        (LATEST, "eu entry 300 300, us remove 0 -", {None}),
        (BEST_OF, "eu entry 1 1, us entry 4 4, us import 2 -, eu entry 4 5", {6}),
        (BEST_OF, "eu entry 1 1, us entry 4 4, us import 2 -, eu retract 4 -", {3}),
    ],
)
def test_possible_scores(board, text, scores):
    assert possible_scores(history_of(board, text), []) == scores


def test_only_a_lost_cell_of_the_member_excuses_an_operation():
    history = history_of(SUM, "eu set 100 -")
    assert possible_scores(history, loss(SUM, "m")) == {100, None}
    assert possible_scores(history, loss(SUM, "other")) == {100}


@pytest.mark.parametrize(
    ("review", "is_listed", "is_early", "problems"),
    [
        ("approved", True, False, 0),
        ("approved", False, False, 1),
        ("approved", True, True, 1),
        ("held", False, False, 0),
        ("held", True, False, 1),
    ],
)
def test_feed_lists_a_reviewed_window_only_after_its_approval(
    review, is_listed, is_early, problems
):
    contest = contest_with(WHOLE)
    contest.last, contest.review, contest.listed_early = {"us": WHOLE}, review, is_early
    item = {"board": "b", "window": ALL.id, "generation": 0, "version": 0, "id": "1"}
    assert len([*wrong_feed([contest], [item] * is_listed)]) == problems
