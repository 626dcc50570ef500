"""`keep_finals` and `board delete` in two regions, with one shard and with two."""

import pytest

from agent.errors import Refused, Unavailable
from agent.leagues.keeper import Keeper
from agent.replica.checkpoints import Checkpoint, SetCheckpoints
from agent.retention import collector
from agent.service.boards.definitions import reset_board, retire_board
from agent.service.boards.deletion import delete_board
from agent.service.finals.feed import list_finals
from agent.service.finals.member import show_final_member
from agent.service.finals.review import Approval, approve_final, list_reviews
from agent.service.leagues import show_tier
from agent.service.windows import list_windows
from agent.store.lists.list_file import StoredList
from tests.integration.fixtures.chain_rig import Site
from tests.integration.fixtures.deletion_rig import LEAGUE, two_regions
from tests.integration.fixtures.finals_rig import space_of

pytestmark = pytest.mark.virtual_time

FIRST, SECOND = "day:2026-12-01", "day:2026-12-02"  # the clock starts at noon of the first
PLAYERS = {f"p{number}": number for number in range(1, 7)}
ALL, DAY = {"name": "all"}, {"name": "day", "keep": "1d"}
LIMITED = DAY | {"keep_finals": "5d"}
GONE = "final_deleted"


@pytest.fixture(params=[1, 2])
async def regions(request, tmp_path, monkeypatch):
    monkeypatch.setattr(collector, "PASS_S", 10**6)  # it would hide a missed wake-up
    async with two_regions(tmp_path, request.param) as regions:
        yield regions
        regions.assert_healthy()


async def play_days(regions, count):
    for _ in range(count):
        await regions.play("xp", PLAYERS)
        await regions.wait(days=1)


async def code_of(call):
    with pytest.raises(Refused) as error:
        await call
    return error.value.code


async def test_lists_are_deleted_at_their_deadline_and_never_return(regions):
    await regions.define("xp", LIMITED, {"name": "week", "keep": "1h"})
    await play_days(regions, 2)
    copies = {path: path.read_bytes() for path in regions.files()}
    space, agent = space_of(regions.agents["a"], "xp"), regions.agents["a"]
    (stored,) = agent.async_store.store.lists.of(space).items()
    await regions.wait(days=3.49)
    assert (await regions.call(show_final_member, board="xp", window=FIRST, member="p6")).rank == 1

    await regions.wait(days=0.02)
    assert [await regions.final("xp", each) for each in (FIRST, SECOND)] == [GONE, 6]
    member = regions.call(show_final_member, board="xp", window=FIRST, member="p6")
    assert await code_of(member) == GONE
    listed = {each.window for each in (await regions.call(list_windows, board="xp")).windows}
    assert listed & {FIRST, SECOND} == {SECOND}
    feed = (await regions.call(list_finals, "b")).finals
    assert [each.window for each in feed if each.deleted] == [FIRST]
    agent.services.supply.unavailable(StoredList(space, *stored))  # as for a lagging shard
    await regions.wait()
    regions.assert_healthy()

    await regions.define("xp", DAY, {"name": "week", "keep": "1h"})
    await regions.stop("a")
    for path, content in copies.items():  # as after a crash, or a restore
        path.write_bytes(content)
    await regions.start("a")
    await regions.wait()
    await regions.replace_disk("b")
    await regions.wait(days=400)
    assert [await regions.final("xp", each) for each in (FIRST, SECOND)] == [GONE, 6]
    assert regions.file_counts() == {2}  # with the week


async def test_preview_names_exactly_the_files_that_are_deleted(regions):
    await regions.define("xp", DAY)
    await play_days(regions, 3)
    await regions.wait(days=4)
    sizes = {path: path.stat().st_size for path in regions.files()}
    (planned,) = (await regions.define("xp", LIMITED, preview=True)).deleted_finals
    await regions.wait()
    assert regions.file_counts() == {3}

    await regions.define("xp", LIMITED)
    await regions.wait()
    freed = sum(size for path, size in sizes.items() if not path.exists())
    assert (planned.first, planned.last, planned.lists, planned.bytes) == (FIRST, SECOND, 2, freed)


async def test_a_raise_in_an_unreachable_region_keeps_the_list(regions):
    await regions.define("xp", LIMITED)
    await play_days(regions, 1)
    await regions.wait(days=2)
    assert not await regions.scored("xp")
    await regions.stop("a")
    await regions.define("xp", DAY | {"keep_finals": "30d"}, at="b")
    await regions.stop("b")
    await regions.start("a")
    await regions.wait(days=10)
    await regions.start("b")
    await regions.wait()
    assert await regions.final("xp", FIRST) == 6
    await regions.wait(days=20)
    assert regions.file_counts() == {0}


async def test_a_list_stays_while_it_is_held_or_revisable(regions):
    defined = await regions.define("xp", DAY | {"keep_finals": "1h"}, review="manual")
    assert any("`keep`" in each for each in defined.warnings)
    await play_days(regions, 1)
    await regions.wait(days=30)
    (held,) = (await regions.call(list_reviews)).windows
    await regions.call(approve_final, board="xp", window=FIRST, approval=Approval(held.hash))
    await regions.wait(days=0.9)
    assert await regions.final("xp", FIRST) == 6
    await regions.wait(days=0.2)
    assert await regions.final("xp", FIRST) == GONE


async def test_a_list_stays_until_every_shard_has_applied_it(regions, monkeypatch):
    apply, stuck = Keeper._apply, {(name, len(regions.rings) - 1) for name in "ab"}

    async def apply_unless_stuck(keeper, *arguments):
        if (keeper._host.state().agent, keeper._host.shard) in stuck:
            raise Unavailable("busy", "shard 0 is unreachable")
        await apply(keeper, *arguments)

    monkeypatch.setattr(Keeper, "_apply", apply_unless_stuck)
    await regions.define("xp", LIMITED, groups=[LEAGUE])
    await play_days(regions, 1)
    for each in sorted(stuck):
        await regions.wait(days=30)
        assert await regions.scored("xp") == {(0, "~tiers")}
        assert await regions.final("xp", FIRST) == 6
        stuck.remove(each)
    await regions.wait()
    assert await regions.final("xp", FIRST) == GONE

    await regions.replace_disk("b")
    await regions.wait()
    tier = await regions.call(show_tier, "b", board="xp", grouping="league", member="p6")
    assert tier.tier == "silver"
    await play_days(regions, 1)
    assert regions.file_counts() == {1}


async def test_a_region_that_was_cut_off_brings_nothing_back(regions):
    await regions.define("xp", ALL, DAY, groups=[LEAGUE])
    await play_days(regions, 1)
    await regions.stop("b")
    await regions.call(retire_board, board="xp")
    planned = await regions.call(delete_board, board="xp", preview=True)
    await regions.wait()
    assert (planned.windows, planned.finals[0].lists, regions.file_counts()) == (2, 1, {1})
    assert (await regions.call(delete_board, board="xp")).changed
    await regions.wait()
    assert (await regions.final("xp", FIRST), regions.file_counts()) == (GONE, {0})

    await regions.stop("a")
    await regions.start("b")
    for ties in ("last", "shared"):  # these would win over the retirement
        await regions.define("xp", ALL, DAY, at="b", groups=[LEAGUE], ties=ties)
    await regions.play("xp", PLAYERS | {"new": 9}, at="b")
    await regions.start("a")
    await regions.wait(days=1)
    assert (await regions.scored("xp"), regions.file_counts()) == (set(), {0})
    repeated = await regions.call(delete_board, "b", board="xp")
    assert (repeated.changed, repeated.windows, repeated.finals) == (False, 0, [])

    assert (await regions.define("xp", DAY)).generation == 1
    await play_days(regions, 1)
    assert await regions.final("xp", "previous:day") == 6


async def test_only_the_named_generations_are_deleted(regions):
    await regions.define("xp", ALL, LIMITED)
    for _ in range(3):
        await play_days(regions, 1)
        assert "board delete xp" in (await regions.call(reset_board, board="xp")).warnings[0]
    await regions.play("xp", PLAYERS)
    for fields, code in (
        ({}, "board_conflict"),
        ({"generation": 3}, "board_conflict"),
        ({"before": 4}, "board_conflict"),
        ({"generation": 4}, "unknown_generation"),
        ({"before": 0}, "malformed"),
        ({"before": 2, "generation": 1}, "malformed"),
    ):
        assert await code_of(regions.call(delete_board, board="xp", **fields)) == code
    for fields, kept in (
        ({"generation": 1}, {0, 2, 3}),
        ({"generation": 2}, {0, 3}),
        ({"before": 3}, {3}),
    ):
        await regions.call(delete_board, board="xp", **fields)
        await regions.wait()
        assert {generation for generation, _ in await regions.scored("xp")} == kept
        assert regions.file_counts() == {len(kept) - 1}
        assert await regions.final("xp", FIRST, generation=0) == (6 if 0 in kept else GONE)


async def test_a_held_window_is_deleted_only_by_force_and_is_never_released(regions):
    await regions.define("xp", DAY, review="2d")
    await play_days(regions, 1)
    await regions.call(retire_board, board="xp")
    assert await code_of(regions.call(delete_board, board="xp")) == "final_conflict"
    assert (await regions.call(delete_board, board="xp", force=True)).held == [FIRST]
    await regions.wait()
    await regions.wait(days=5)
    assert (await regions.scored("xp"), regions.file_counts()) == (set(), {0})
    assert not (await regions.call(list_reviews, "b")).windows
    assert not (await regions.call(list_finals, "b")).finals


async def test_seasons_with_similar_names_have_their_own_retention(regions):
    bounds = {"start": "2026-12-01T00:00:00Z", "end": "2026-12-02T00:00:00Z", "keep": "1d"}
    limited = {"name": "season:s", **bounds, "keep_finals": "5d"}
    others = (
        {"name": "season:s2", **bounds},
        limited | {"name": "season:s.3", "every": "1d", "end": None},
    )
    await regions.define("xp", limited, *others)
    await play_days(regions, 1)
    await regions.wait(days=2)
    assert (await regions.define("xp", *others, preview=True)).warnings
    assert regions.file_counts() == {3}
    await regions.wait(days=3)
    assert [await regions.final("xp", each) for each in ("season:s", "season:s2")] == [GONE, 6]
    assert regions.file_counts() == {1}
    assert not (await regions.define("xp", *others)).warnings

    await regions.define("xp", others[1])
    await regions.wait(days=30)
    assert await regions.final("xp", "season:s2") == 6
    await regions.define("xp", others[1], limited | others[0])
    await regions.wait()
    assert regions.file_counts() == {0}


async def test_a_merged_backup_brings_nothing_back(tmp_path, monkeypatch):
    site = Site(tmp_path / "site", monkeypatch, is_continuous=False)
    async with two_regions(tmp_path) as regions:
        await regions.define("xp", DAY)
        await play_days(regions, 1)
        await regions.stop("a")
        await regions.agents["b"].add("ann", 7)
        site.now_ms = regions.clock.ms
        await regions.backups("b", site)._turn()
        await regions.stop("b")

        await regions.start("a")
        await regions.call(retire_board, board="xp")
        await regions.call(delete_board, board="xp")
        await regions.wait(days=1)
        await regions.agents["a"].do(SetCheckpoints({Checkpoint.MERGE_UNTIL: regions.clock.ms}))
        await regions.backups("a", site)._merge.finish()
        await regions.wait()
        assert (await regions.agents["a"].total("ann"), regions.files()) == (7, [])
