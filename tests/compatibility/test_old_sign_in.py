"""A release's past sums, and the tiers, seats and closed days that its merges moved, open whole."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.compatibility import sign_in_history as history
from tests.compatibility.agent_process import RELEASES, Agent, unpack, wait_for, without_new_fields
from tests.compatibility.finals_history import MONDAY, TUESDAY, noon
from tests.compatibility.record_sign_in import FOLDERS
from tests.compatibility.sign_in_history import LAST, RIVAL, USER, Row

RECORDED = sorted(path.parent.name for path in RELEASES.glob(f"*/{FOLDERS[1]}"))
assert RECORDED
pytestmark = [pytest.mark.parametrize("name", RECORDED), pytest.mark.parametrize("shards", FOLDERS)]
NEXT_SUNDAY, NEXT_MONDAY = (history.days_after(MONDAY, days) for days in (6, 7))


@pytest.fixture
def upgraded(name: str, shards: int, tmp_path: Path) -> Iterator[Agent]:
    """Today's agent on a recorded folder, once it has the expected scores and responses."""
    recording = RELEASES / name / FOLDERS[shards]
    recorded = json.loads((recording / "responses.json").read_text())
    with Agent(tmp_path, "eu", history.RECORDED_AT, shards=shards) as agent:
        unpack(recording / "killed.tar.xz", agent.data_dir)
        history.start(agent, history.RECORDED_AT)
        wait_for(lambda: history.scores(agent), history.expected_scores())
        wait_for(lambda: history.division(agent, USER), history.DIVISION)
        assert without_new_fields(history.read_all(agent), recorded) == recorded
        yield agent


def test_repeated_imports_and_merges_count_only_new_rows(upgraded: Agent) -> None:
    for board, rows in history.PAST.items():
        assert history.import_past(upgraded, board, rows)["imported"] == 0
    for guest in history.MERGES:
        assert not history.merge(upgraded, guest)["changed"]

    new_row = Row(history.SUNDAY, RIVAL, 80)
    assert history.import_past(upgraded, "xp", [*history.PAST["xp"], new_row])["imported"] == 1
    wait_for(lambda: history.scores(upgraded), history.expected_scores(more_xp=[new_row]))


def test_moved_days_leave_the_sliding_window_and_the_past_is_never_paid(upgraded: Agent) -> None:
    def certified() -> set[tuple[str, str]]:
        feed = upgraded.api.get("/v1/finals")["finals"]
        return {(each["board"], each["window"]) for each in feed}

    upgraded.set_clock(noon(NEXT_SUNDAY))
    wait_for(lambda: history.scores(upgraded), history.expected_scores(NEXT_SUNDAY))
    live_days = {(board, f"day:{day}") for board in history.PAST for day in (MONDAY, TUESDAY)}
    wait_for(certified, live_days)


def test_league_promotes_by_the_moved_seat_and_ignores_the_released_one(upgraded: Agent) -> None:
    def tiers() -> list[str]:
        paths = (f"{history.LEAGUE}/tiers/{member}" for member in (RIVAL, USER, LAST))
        return [upgraded.api.get(path)["tier"] for path in paths]

    assert tiers() == ["silver"] * 3
    upgraded.set_clock(noon(NEXT_MONDAY))
    # Three of four seats move one member each way. With the released seat, two would be promoted.
    wait_for(tiers, ["gold", "silver", "bronze"])
