"""The whole product agrees with the model in product/, in which all features share few members."""

import ast
from contextlib import suppress
from pathlib import Path

import pytest

from tests.property.product import features
from tests.property.product.boards import COUNTERS, Definition
from tests.property.product.history import History, draw_history
from tests.property.product.model import RejectedError
from tests.property.product.ring import ROUTES
from tests.property.product.run import check_seed, run
from tests.property.product.step import STEPS
from tests.property.product.steps_changes import (
    Correct,
    Discount,
    ImportRow,
    ImportTotal,
    Rewind,
    UndoRow,
)
from tests.property.product.steps_deployment import (
    Disconnect,
    Reconnect,
    SearchArchive,
    TakeBackup,
    Upgrade,
)
from tests.property.product.steps_moderation import Ban, Erase
from tests.property.product.steps_scoring import Enter, Merge, SetProfile
from tests.property.product.windows import ALL, DAY, SLIDING

SEEDS = [*range(24), 26]  # from 20 on, they have families
# The routes that change nothing, or only on behalf of another agent, although they are not GET.
OTHER_ROUTES = {
    *("read_ranks", "rank_among", "look_up_scores", "make_live_url", "find_erased"),
    *("exchange_with_peer", "exchange_with_peer_shard", "call_shard"),
}


@pytest.mark.timeout(1_500)
@pytest.mark.parametrize("seed", SEEDS)
async def test_ring_agrees_with_the_model(seed, tmp_path):
    if report := await check_seed(seed, tmp_path):
        pytest.fail(report, pytrace=False)


@pytest.mark.parametrize("is_corrected", [False, True])
async def test_guest_still_owes_an_undone_row_after_a_rewind(is_corrected, tmp_path):
    """The user keeps the row of 81 until the merge is repeated, so the guest has 70 - 81."""
    row = {"board": "b", "member": "guest-0", "value": 81, "at": -9 * DAY}
    steps = {
        3_660: ImportRow(**row),
        3_720: Merge("guest-0", "dee"),
        3_780: Enter("b", "guest-0", 70, at=3_780, key="k"),
        3_840: TakeBackup(),
        3_900: UndoRow(**row),
        **({3_960: Correct("b", "guest-0", 11, window="all")} if is_corrected else {}),
        4_020: TakeBackup(),
        4_080: Rewind("b", start=3_840, end=4_020),
    }
    history = History(
        [Definition("b", "sum", ("all", "day")), COUNTERS], 1, False, [*steps.items()]
    )
    model = history.new_model()
    for now, step in history.steps:
        model.advance(now)
        step.apply(model)
    assert model.board("b").rows(ALL) == [(1, "dee", 81), (2, "guest-0", -11)]
    assert await run(history, tmp_path) is None


@pytest.mark.parametrize(
    "last",
    [
        (Erase("bob"), Upgrade("eu")),
        (Upgrade("us"), Erase("bob")),
        (Upgrade("eu"), Erase("bob"), Upgrade("us"), Erase("bob")),  # the first is rejected
    ],
)
async def test_guest_merged_by_0_10_keeps_its_name_until_a_purge(last, tmp_path):
    """The guest remains ranked, with its name, in a day that closed before the merge."""
    steps = {
        3_660: SetProfile("guest-0", "Ann"),
        3_720: Enter("b", "guest-0", 3, at=3_720, key="k"),
        DAY + 7_260: Merge("guest-0", "dee"),
        DAY + 7_320: SetProfile("guest-0", "Anna"),
        **{DAY + 7_380 + 60 * index: step for index, step in enumerate(last)},
    }
    history = History([Definition("b", "sum", ("all", "day")), COUNTERS], 1, True, [*steps.items()])
    model, names = history.new_model(), []
    for now, step in history.steps:
        model.advance(now)
        with suppress(RejectedError):
            step.apply(model)
        names.append(model.profiles["guest-0"])
    assert names == ["Ann"] * 3 + ["Anna"] * len(last) + [None]
    assert await run(history, tmp_path) is None


async def test_rewind_between_backups_of_0_10_changes_the_open_day(tmp_path):
    steps = {
        3_660: Enter("b", "dee", 5, at=3_660, key="k1"),
        3_720: TakeBackup(),
        3_780: Enter("b", "dee", 70, at=3_780, key="k2"),
        3_840: TakeBackup(),
        3_900: Upgrade("eu"),
        3_960: Upgrade("us"),
        4_020: Rewind("b", start=3_720, end=3_840),
    }
    history = History([Definition("b", "sum", ("all", "day")), COUNTERS], 1, True, [*steps.items()])
    assert await run(history, tmp_path) is None


async def test_upgrade_recomputes_a_sliding_window_with_an_imported_total(tmp_path):
    steps = {
        3_660: Upgrade("eu"),
        3_720: ImportTotal("b", "dee", 156, "day"),
        3_780: Enter("b", "dee", 2, at=3_780, key="k"),
        DAY + 3_660: Ban("eli"),  # it waits until the window has slid
        DAY + 3_720: Upgrade("us"),
    }
    boards = [Definition("b", "sum", ("day", SLIDING)), COUNTERS]
    assert await run(History(boards, 2, True, [*steps.items()]), tmp_path, 20) is None


@pytest.mark.parametrize("rule", ["best", "latest"])
async def test_undated_import_in_a_closed_day_moves_in_the_sliding_window(rule, tmp_path):
    steps = {3_660: ImportTotal("b", "guest-0", 136, "day"), DAY + 3_660: Merge("guest-0", "dee")}
    boards = [Definition("b", rule, ("day", SLIDING)), COUNTERS]
    assert await run(History(boards, 1, False, [*steps.items()]), tmp_path, 20) is None


async def test_archive_has_the_counter_of_an_erased_member(tmp_path):
    steps = {
        3_660: Enter("counters", "dee", 2, at=3_660, key="k"),
        3_720: Erase("dee"),
        3_780: SearchArchive(),
    }
    history = History([Definition("b", "sum", ("all",)), COUNTERS], 1, False, [*steps.items()])
    assert await run(history, tmp_path, 20) is None


async def test_discounted_entry_leaves_a_concurrently_removed_member_unranked(tmp_path):
    steps = {
        3_660: Disconnect(),
        3_720: Correct("b", "dee", None),
        3_780: Enter("b", "dee", 2, at=3_780, key="k", is_abroad=True),
        3_840: Reconnect(),
        3_900: Discount("b", "dee", "us"),
    }
    history = History([Definition("b", "sum", ("all",)), COUNTERS], 1, False, [*steps.items()])
    assert await run(history, tmp_path) is None


def test_seeds_meet_every_possible_pair_of_features_and_take_every_step():
    histories, models = zip(*map(draw_history, SEEDS), strict=True)
    met = set().union(*map(features.pairs_met, models))
    assert met == features.all_pairs() - features.impossible_pairs()
    assert {type(step) for each in histories for _, step in each.steps} == set(STEPS)


def test_every_route_that_writes_has_a_step():
    writes = {route for route, (method, _) in ROUTES.items() if method != "GET"} - OTHER_ROUTES
    assert {route for step in STEPS for route in step.routes} | {"set_clock"} == writes


def test_only_the_driver_imports_the_server():
    importers = set()
    for file in Path(features.__file__).parent.glob("*.py"):
        for node in ast.walk(ast.parse(file.read_text())):
            names = [each.name for each in node.names] if isinstance(node, ast.Import) else []
            names += [node.module] if isinstance(node, ast.ImportFrom) else []
            if any(name.partition(".")[0] in ("agent", "cluster") for name in names):
                importers.add(file.name)
    assert importers == {"ring.py", "run.py"}
