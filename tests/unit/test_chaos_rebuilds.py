"""The chaos test accepts no empty or partial window, unless a replaced disk explains it."""

import pytest

from tests.chaos.ledger import Loss
from tests.chaos.rebuilds import LARGE, Read

ROWS = [{"rank": rank, "member": f"fixed-{rank}", "score": 10 - rank} for rank in (1, 2, 3)]
WINDOW = {"total": 9, "as_of": {"eu": "2026-01-01T00:00:00.000Z"}}
PAGE, RANK = WINDOW | {"entries": ROWS}, WINDOW | ROWS[1]
BEHIND = PAGE | {"total": 8, "as_of": {"eu": None}}


@pytest.mark.parametrize(
    ("rank", "response", "result"),
    [
        (None, PAGE, "right"),
        (2, RANK, "right"),
        (2, {"code": "rebuilding"}, "rebuilding"),
        (2, {"code": "rank_store_down"}, "unavailable"),
        (2, None, "unavailable"),
        (None, PAGE | {"total": 0, "entries": []}, "wrong"),
        (None, PAGE | {"total": 8}, "wrong"),
        (None, PAGE | {"entries": ROWS[:2]}, "wrong"),
        (None, BEHIND, "wrong"),
        (2, RANK | {"rank": 1}, "wrong"),
        (2, RANK | {"score": 1}, "wrong"),
        (2, {"code": "not_ranked"}, "wrong"),
        (2, {"code": "unknown_board"}, "wrong"),
    ],
)
def test_responses_are_classified(rank, response, result):
    assert Read(LARGE, 9, rank).result(response, "eu", []) == result


@pytest.mark.parametrize(
    ("response", "region", "lost", "result"),
    [
        (BEHIND, "eu", [], "catching_up"),
        (BEHIND, "us", [], "wrong"),
        (PAGE | {"total": 8}, "eu", [], "wrong"),
        (PAGE | {"total": 8}, "us", [(LARGE, "fixed-9")], "catching_up"),
    ],
)
def test_replaced_disk_excuses_only_what_it_explains(response, region, lost, result):
    assert Read(LARGE, 9).result(response, region, [Loss("eu", 0, {}, frozenset(lost))]) == result
