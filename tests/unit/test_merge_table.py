"""The guide's table says what a merge does with every kind of a member's state."""

from agent.boards.rules.registry import RULES
from agent.crdt import space
from agent.crdt.slot import Kind
from tests.unit.documents import page

# Each kind of cell, by the row that describes it.
KINDS = {
    "Scores on `sum` and `mean`": {Kind.UP, Kind.DOWN, Kind.TRANSFER},
    "Scores on `best`": {Kind.BEST},
    "Scores on `latest`": {Kind.LATEST},
    "Imports, corrections and discounts": {
        Kind.ADJUSTMENT,
        Kind.OVERLAY,
        Kind.SINCE_CORRECTION,
        Kind.COMPENSATION,
    },
    "Scores in sliding windows": {Kind.SLIDING},
    "Closed windows and prizes": {Kind.CERTIFICATE, Kind.SHARDED_CERTIFICATE},
    "Kept results": {Kind.RESULT, Kind.RETRACTION},
    "Scores on `distinct`, `unique` and `trend`": {Kind.SKETCH, Kind.TOP},
    "Likes and visits that it gave": {Kind.FLAG, Kind.UNLIKE, Kind.HLL},
    "Groups": {Kind.GROUP},
    "League tier": {Kind.TIER},
    "Seat in a division": {Kind.SEAT},
    "Idempotency keys, and limits that use them": {Kind.RECORD, Kind.RECENT_KEYS},
    "Erasure": {Kind.ERASURE},
}
KINDS_OF_NO_MEMBER = {
    *(Kind.DIVISION, Kind.MOVES, Kind.SEATING),
    *(Kind.DEFINITION, Kind.GENERATION, Kind.AGENT, Kind.INCARNATION),
    *(Kind.CLOSE, Kind.DIGEST, Kind.FROZEN, Kind.COLLECTED, Kind.ACK, Kind.APPLIED, Kind.DELETED),
    *(Kind.OVERRIDE, Kind.SHARDED_OVERRIDE),
}
# The spaces outside boards, which reuse those kinds.
SPACES = {
    "BANS_SPACE": "Bans and disqualifications",
    "ERASED_SPACE": "Erasure",
    "PROFILES_SPACE": "Profile",
    "TIES_SPACE": "Closed windows and prizes",
}
SPACES_OF_NO_MEMBER = {"BOARDS_SPACE", "MARKS_SPACE", "RING_SPACE"}
ADVICE = "decide what a merge does with it, and add a row to docs/guides/merge-accounts.md"


def rows():
    table = page("docs/guides/merge-accounts.md").split("| The guest's |")[1].split("\n\n")[0]
    return {line.split("|")[1].strip() for line in table.splitlines()[2:]}


def test_every_kind_of_cell_has_a_row():
    assert set(Kind) - KINDS_OF_NO_MEMBER == set().union(*KINDS.values()), ADVICE
    assert KINDS.keys() <= rows()


def test_every_space_outside_boards_has_a_row():
    names = {name for name in vars(space) if name.endswith("_SPACE")}
    assert names - SPACES_OF_NO_MEMBER == SPACES.keys(), ADVICE
    assert {*SPACES.values()} <= rows()


def test_every_rule_has_a_row():
    scores = " ".join(row for row in rows() if row.startswith("Scores on"))
    assert [name for name in RULES if f"`{name}`" not in scores] == [], ADVICE
