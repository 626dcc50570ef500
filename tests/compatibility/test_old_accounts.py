"""A release's permanent merge records and undone imports of history survive an upgrade."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from cluster.commands.common.terminal import CommandError
from tests.compatibility import record_accounts as history
from tests.compatibility.agent_process import RELEASES, Agent, unpack, wait_for
from tests.compatibility.finals_history import MONDAY, noon
from tests.compatibility.record_accounts import HISTORY_USER, SCORES, TOTAL_GUEST, merge
from tests.compatibility.sign_in_history import (
    GUEST,
    LAST,
    RIVAL,
    RIVALS_GUEST,
    USER,
    import_past,
    start,
)

RECORDINGS = sorted(RELEASES.glob("*/accounts"))
assert RECORDINGS


@pytest.fixture(params=RECORDINGS, ids=lambda path: path.parent.name)
def upgraded(request: pytest.FixtureRequest, tmp_path: Path) -> Iterator[Agent]:
    with Agent(tmp_path, "eu", noon(MONDAY), shards=history.SHARDS) as agent:
        unpack(request.param / "killed.tar.xz", agent.data_dir)
        start(agent, noon(MONDAY))
        wait_for(lambda: history.scores(agent), SCORES)
        yield agent


def test_records_allow_one_user_per_guest_on_their_boards(upgraded: Agent) -> None:
    for guest in (GUEST, RIVALS_GUEST):
        for board in ("xp", "gems"):
            upgraded.write(board, {"member": guest, "add": 1})
    for guest, board in ((GUEST, "xp"), (GUEST, "gems"), (RIVALS_GUEST, "gems")):
        with pytest.raises(CommandError, match="already_merged"):
            merge(upgraded, guest, LAST, boards=[board])

    assert merge(upgraded, RIVALS_GUEST, LAST, boards=["xp"])["changed"]
    assert merge(upgraded, GUEST, USER)["changed"]
    assert not merge(upgraded, TOTAL_GUEST, HISTORY_USER)["changed"]
    wait_for(lambda: upgraded.scores("xp"), SCORES["all"] | {USER: 1, LAST: 1})


def test_undone_rows_are_undone_once_and_can_be_imported_again(upgraded: Agent) -> None:
    history.undo(upgraded)
    assert import_past(upgraded, "xp", history.HISTORY)["imported"] == 0
    assert import_past(upgraded, "xp", history.UNDONE)["imported"] == len(history.UNDONE)
    wait_for(lambda: upgraded.scores("xp"), SCORES["all"] | {LAST: 7, RIVAL: 20 + 900})
    history.undo(upgraded)
    wait_for(lambda: history.scores(upgraded), SCORES)
