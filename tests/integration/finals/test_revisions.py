"""Revisions, their dry runs and small tiers, in two regions with one shard and with two."""

import asyncio
import subprocess
import sys
from functools import partial

import pytest
from tallyring import FinalChanged, NotRanked
from tallyring.redis import AsyncReader

from cluster.commands.finals.export import verify
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import members
from tests.integration.fixtures.regions_rig import at
from tests.integration.fixtures.sharded_finals_rig import POLL_S
from tests.unit.documents import fences, page
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
REGIONS = ("eu", "us")
PLAYERS = members(1, 30)  # of one shard, so that they fill one division
EVE, BOB, ANN, CY = (*members(0, 2), *members(1, 2))
CHAMPION = [{"name": "champion", "top": 1}]


def league(size=30, promote=10, **silver):
    tiers = [{"name": "bronze", "promote": promote}, {"name": "silver", **silver}]
    return {"name": "league", "size": size, "tiers": tiers}


def descending(players):
    return {player: 100 - place for place, player in enumerate(players)}


async def played(finals, board, scores, window=None, **options):
    await finals.board(board, window={"keep": "9d", **(window or {})}, **options)
    await finals.play("eu", board, scores)
    await settled(finals.ring)


async def results(finals, game, board, day, version=0):
    """Each member's row, once both regions serve the same list."""
    first, second = [await finals.final(name, board, day, version=version) for name in REGIONS]
    assert first["certificate"]["hash"] == second["certificate"]["hash"]
    return {row.member: row for row in await game.final_top(board, day, limit=1_000)}


async def revised(finals, game, board, day, **options):
    """Revise; returns the rows and the dry run, which must have listed exactly their changes."""
    await settled(finals.ring)
    before = {row.member: row for row in await game.final_top(board, day, limit=1_000)}
    preview = await game.revise(board, day, dry_run=True, **options)
    version = (await game.revise(board, day, **options)).version
    after = await results(finals, game, board, day, version)
    listed = {each.member: each.after for each in preview.changes.members}
    for member in {*before, *after} - {None}:
        was, now = before.get(member), after.get(member)
        if member not in listed:
            assert outcome(was) == outcome(now), member
        elif now is not None or listed[member] is not None:
            shown = listed[member]
            assert (shown.rank, shown.score, shown.band) == (now.rank, now.score, now.band)
            assert shown.groups == now.groups
    return after, preview


def outcome(row):
    places = {name: (each.group, each.band, each.move) for name, each in row.groups.items()}
    return row.score, row.band, places


def moved(rows, move="up"):
    return [row.member for row in rows.values() if row.groups["league"].move == move]


async def has_tiers(game, board, expected):
    async def tiers():
        return {member: (await game.tier(board, "league", member)).tier for member in expected}

    await eventually(tiers, equals=expected, poll_s=POLL_S)


async def is_seated(game, board, member, expected):
    async def tier():
        try:
            return (await game.rank(board, member, group="league")).tier
        except NotRanked:
            return None

    await eventually(tier, equals=expected, poll_s=POLL_S)


async def ban_ends(finals, member):
    async def active_bans(name):
        bans = (await finals.send(name, "GET", f"/v1/bans?member={member}"))["bans"]
        return [ban for ban in bans if ban["until"]]

    for name in REGIONS:
        await eventually(partial(active_bans, name), equals=[], poll_s=POLL_S)


async def test_full_division_promotes_ten_after_each_kind_of_removal(finals, game):
    cheater, *others = players = PLAYERS
    await played(finals, "full", descending(players), groups=[league()])
    day = await finals.next_day()
    assert moved(await results(finals, game, "full", day)) == players[:10]

    await game.disqualify("full", day, cheater)
    rows, preview = await revised(finals, game, "full", day)
    assert moved(rows) == others[:10]
    assert [each.member for each in preview.changes.members] == [cheater, others[9]]
    await has_tiers(game, "full", {cheater: "bronze", others[8]: "silver", others[9]: "silver"})

    await game.ban(others[0], board="full")
    await Cli(finals.ring["eu"]).says("erase", others[20], "--wait", "30")
    rows, _ = await revised(finals, game, "full", day)
    assert moved(rows) == others[1:11]
    assert {row.groups["league"].vacant_seats for row in rows.values()} == {3}

    await game.unban(others[0], board="full")
    rows, _ = await revised(finals, game, "full", day)
    assert (moved(rows), rows[others[0]].groups["league"].vacant_seats) == (others[:10], 2)
    export = finals.ring.folder / "vacant.jsonl"
    await Cli(finals.ring["eu"]).says("final", "full", day, "--output", str(export))
    blocks = fences(page("docs/reference/final-standings.md"))
    (script,) = (block.body for block in blocks if block.info == "python")
    output = await asyncio.to_thread(
        subprocess.check_output, [sys.executable, "-c", script, export]
    )
    assert output.strip() == b"True"
    export.write_text(export.read_text().replace('"vacant_seats":2', '"vacant_seats":3'))
    with pytest.raises(Exception, match="digest does not match"):
        verify(export)


async def test_seats_vacated_before_certification_count_in_live_and_final_moves(finals, game):
    erased, banned, removed, *others = players = [members(1, 31)[-1], *PLAYERS[:7]]
    await played(finals, "early", descending(players), groups=[league(8, 3)])
    await Cli(finals.ring["eu"]).says("erase", erased, "--wait", "30")
    await game.ban(banned, board="early")
    await finals.send("eu", "DELETE", f"/v1/boards/early/entries/{removed}?window=day")
    await settled(finals.ring)

    async def promoted(source):
        own = await source.rank("early", others[2], window=finals.today, group="league")
        rows = await source.top("early", window=finals.today, group=own.group)
        return own.move, [row.member for row in rows if row.move == "up"]

    async with AsyncReader(finals.ring["eu"].redis_url) as direct:
        for source in game, direct:
            await eventually(partial(promoted, source), equals=("up", others[:3]), poll_s=POLL_S)
        await Cli(finals.ring["eu"]).says("audit")
        await Cli(finals.ring["eu"]).says("rebuild", "early")
        assert await promoted(game) == ("up", others[:3])
    day = await finals.next_day()
    assert moved(await results(finals, game, "early", day)) == others[:3]


async def test_erased_member_keeps_its_seat_on_a_board_that_is_read_by_totals(finals, game):
    erased, *others = players = [members(1, 32)[-1], *PLAYERS[:3]]
    await finals.board("likes", rule="distinct", members="players", groups=[league(4, 2)])
    entries = [
        {"member": member, "actor": f"fan{number}"}
        for place, member in enumerate(players)
        for number in range(4 - place)
    ]
    await finals.send("eu", "POST", "/v1/boards/likes/entries", {"entries": entries})
    await Cli(finals.ring["eu"]).says("erase", erased, "--wait", "30")
    assert moved(await results(finals, game, "likes", await finals.next_day())) == others[:2]


async def test_revision_keeps_the_certified_rules_unless_told_otherwise(finals, game):
    def rules(places):
        return {"bands": [{"name": "prize", "top": places}], "groups": [league(8, places)]}

    players = PLAYERS[:8]
    await played(finals, "rules", descending(players), **rules(5))
    day = await finals.next_day()
    await results(finals, game, "rules", day)
    await finals.send("eu", "PATCH", "/v1/boards/rules", rules(2))
    await game.disqualify("rules", day, players[-1])
    rows, preview = await revised(finals, game, "rules", day)
    assert [each.member for each in preview.changes.members] == [players[-1]]
    assert moved(rows) == [member for member, row in rows.items() if row.band] == players[:5]
    assert any("keeps the certified" in sentence for sentence in preview.says)

    said = await Cli(finals.ring["eu"]).says(
        "certify", "rules", day, "--revise", "--current-rules", "--dry-run"
    )
    assert "0 leave and 3 change" in " ".join(said.split())
    rows, _ = await revised(finals, game, "rules", day, current_rules=True)
    assert moved(rows) == [member for member, row in rows.items() if row.band] == players[:2]


@pytest.mark.parametrize("ties", ["last", "shared"])
async def test_revision_breaks_ties_as_certified(finals, game, ties):
    board, winner, second = f"ties-{ties}", *sorted((ANN, BOB))
    await played(finals, board, {winner: 5, EVE: 1}, ties="first", bands=CHAMPION)
    await finals.set_clock(at(days=finals.days, hours=1))
    await finals.play("eu", board, {second: 5})
    day = await finals.next_day()
    await results(finals, game, board, day)
    await finals.send("eu", "PATCH", f"/v1/boards/{board}", {"ties": ties})
    await game.disqualify(board, day, EVE)
    for _ in range(2):
        rows, _ = await revised(finals, game, board, day)
        assert {member: row.rank for member, row in rows.items()} == {winner: 1, second: 2}
    rows, _ = await revised(finals, game, board, day, current_rules=True)
    assert rows[second].band == "champion"


async def test_groupings_added_or_removed_later_do_not_change_a_certified_window(finals, game):
    await finals.board("added", groups=[{"name": "country", "bands": CHAMPION}])
    entries = [{"member": each, "add": 1, "groups": {"country": "DE"}} for each in (ANN, BOB)]
    await finals.send("eu", "POST", "/v1/boards/added/entries", {"entries": entries})
    day = await finals.next_day()
    before = await results(finals, game, "added", day)
    await finals.send("eu", "PATCH", "/v1/boards/added", {"groups": [league()]})
    assert (await revised(finals, game, "added", day))[0] == before
    rows, _ = await revised(finals, game, "added", day, current_rules=True)
    assert [row.groups for row in rows.values()] == [{}, {}]
    assert (await revised(finals, game, "added", day))[0] == rows
    assert [each async for each in game.groups("added", "league", window=day)] == []


async def test_member_returns_after_a_temporary_ban_that_followed_certification(finals, game):
    await played(finals, "later", descending([ANN, BOB, EVE]), bands=CHAMPION)
    day = await finals.next_day()
    await results(finals, game, "later", day)
    await finals.next_day(2)
    await finals.send("eu", "PUT", f"/v1/bans/{ANN}", {"until": at(days=finals.days, hours=1)})
    await game.disqualify("later", day, EVE)
    rows, preview = await revised(finals, game, "later", day)
    temporary = {each.member for each in preview.changes.members if each.banned_until}
    assert ([*rows], temporary) == ([BOB], {ANN})
    assert any("temporary ban" in sentence for sentence in preview.says)
    await finals.next_day()
    await ban_ends(finals, ANN)
    rows, _ = await revised(finals, game, "later", day)
    assert ([*rows], rows[ANN].band) == ([ANN, BOB], "champion")


async def test_ban_between_certification_and_a_region_returning_does_not_count(finals, game):
    await played(finals, "cut", {ANN: 5}, bands=CHAMPION)
    async with finals.parted("us"):
        await finals.play("us", "cut", {CY: 9})
        day = await finals.next_day()
        await finals.override("eu", "cut", day, "us")
        await finals.final("eu", "cut", day)
        await finals.next_day()
        await finals.send("eu", "PUT", f"/v1/bans/{CY}", {"until": at(days=finals.days, hours=1)})
        await finals.next_day()
    await results(finals, game, "cut", day, 1)
    await ban_ends(finals, CY)
    rows, preview = await revised(finals, game, "cut", day)
    assert (rows[CY].band, preview.changes.kept_out) == ("champion", [])


async def test_certified_window_keeps_the_seat_of_a_member_without_a_row(finals, game):
    ann, eve, bob = PLAYERS[:3]
    groups = [league(3, 1, bands=CHAMPION)]
    await played(finals, "seats", descending([eve, ann, bob]), groups=groups)
    first = await finals.next_day()
    await finals.play("eu", "seats", descending([bob, ann]))
    await is_seated(game, "seats", ann, "bronze")
    division = (await game.rank("seats", ann, group="league")).group
    await game.ban(ann, board="seats")
    await settled(finals.ring)
    second = await finals.next_day()
    assert [*await results(finals, game, "seats", second)] == [bob]

    await game.unban(ann, board="seats")
    await game.disqualify("seats", first, eve)
    assert moved((await revised(finals, game, "seats", first))[0]) == [ann]
    await has_tiers(game, "seats", {ann: "silver"})
    place = (await revised(finals, game, "seats", second))[0][ann].groups["league"]
    assert (place.group, place.rank, place.band, place.move) == (division, 2, None, None)


async def test_late_members_are_seated_in_the_tiers_that_earlier_revisions_give(finals, game):
    await played(finals, "late", {BOB: 40, CY: 30}, groups=[league(9, 1)])
    async with finals.parted("us"):
        await finals.play("us", "late", {EVE: 90})
        first = await finals.next_day()
        await finals.play("eu", "late", {BOB: 4, CY: 3})
        await finals.play("us", "late", {EVE: 90, ANN: 50})
        await finals.override("eu", "late", first, "us")
        await finals.final("eu", "late", first)
        second = await finals.next_day()
        await finals.override("eu", "late", second, "us")
        await finals.final("eu", "late", second)
    await finals.has_late("eu", "late", second, 2)

    async def seated():  # without any dry run
        return sum([each.size async for each in game.groups("late", "league", window=second)])

    await eventually(seated, equals=4, poll_s=POLL_S)
    assert EVE in moved((await revised(finals, game, "late", first))[0])
    rows, _ = await revised(finals, game, "late", second)
    assert [rows[member].groups["league"].tier for member in (EVE, ANN)] == ["silver", "bronze"]
    await finals.has_late("us", "late", second, 0)


async def test_undivided_tier_has_one_champion_in_all_shards_and_regions(finals, game):
    players = [*members(0, 4), *PLAYERS[:4]]
    await finals.board("top", groups=[league(relegate=5, bands=CHAMPION)])
    assert "'silver'" in (await finals.send("eu", "GET", "/v1/boards/top"))["warnings"][0]
    await game.import_tiers("top", "league", dict.fromkeys(players, "silver"))
    await settled(finals.ring)
    scores = [*descending(players).items()]
    await finals.play("eu", "top", dict(scores[:6:2]))
    await finals.play("us", "top", dict(scores[1:6:2]))
    groups = [league(relegate=5, bands=CHAMPION)]
    groups[0]["tiers"][1]["size"] = "all"  # in midweek, which merges the divisions
    assert "warnings" not in await finals.send("eu", "PATCH", "/v1/boards/top", {"groups": groups})
    await finals.play("us", "top", dict(scores[6:]))
    expected = [("champion", None), (None, None), (None, None), *[(None, "down")] * 5]

    async def live():
        return [(row.band, row.move) for row in await game.top("top", group="league:silver/all")]

    await eventually(live, equals=expected, poll_s=POLL_S)
    rows = await results(finals, game, "top", await finals.next_day())
    places = [row.groups["league"] for row in rows.values()]
    assert ([*rows], [(each.band, each.move) for each in places]) == (players, expected)


async def test_member_that_waits_for_a_seat_differs_from_one_that_has_not_played(finals, game):
    await played(finals, "wait", {ANN: 1}, groups=[league()])
    async with finals.parted("us"), AsyncReader(finals.ring["eu"].redis_url) as direct:
        await finals.next_day()
        await finals.play("eu", "wait", {ANN: 1})
        today = finals.today

        async def ranked():
            return (await game.top("wait")).total

        await eventually(ranked, equals=1, poll_s=POLL_S)
        for member in ANN, CY:
            for read in (
                partial(game.rank, "wait", member),
                partial(game.top, "wait", group_of=member),
                partial(direct.rank, "wait", member),
            ):
                with pytest.raises(NotRanked) as raised:
                    await read(window=today, group="league")
                assert raised.value.waiting == (member == ANN)
            (error,) = await game.read([{"board": "wait", "member": member, "group": "league"}])
            assert error.waiting == (member == ANN)
    await is_seated(game, "wait", ANN, "silver")


@pytest.mark.parametrize(
    ("size", "percent", "disqualified", "erased", "winners"),
    [(300, 1, 299, (), [0, 1, 2]), (50, 10, 0, (40, 41), [1, 2, 3, 4, 5])],
)
async def test_removed_members_rank_last_for_bands(
    finals, game, size, percent, disqualified, erased, winners
):
    board, players = f"of{size}", [f"of{size}-{number}" for number in range(size)]
    await played(finals, board, descending(players), bands=[{"name": "a", "top_percent": percent}])
    day = await finals.next_day()
    await results(finals, game, board, day)
    await game.disqualify(board, day, players[disqualified])
    for number in erased:
        await Cli(finals.ring["eu"]).says("erase", players[number], "--wait", "30")
    rows, preview = await revised(finals, game, board, day)
    assert [member for member, row in rows.items() if row.band] == [players[n] for n in winners]
    assert (preview.changes.leaves, preview.changes.erased) == (1 + len(erased), len(erased))
    assert (await game.final_rank(board, day, players[winners[-1]])).band == "a"

    export = finals.ring.folder / f"{board}.jsonl"
    await Cli(finals.ring["eu"]).says("final", board, day, "--output", str(export))
    blocks = fences(page("docs/reference/final-standings.md"))
    (script,) = (block.body for block in blocks if block.info == "python")
    command = [sys.executable, "-c", script, export]
    assert (await asyncio.to_thread(subprocess.check_output, command)).strip() == b"True"
    export.write_text(export.read_text().replace(f'"band_total":{size}', '"band_total":999'))
    with pytest.raises(Exception, match="digest does not match"):
        verify(export)


async def test_erasures_cost_no_prize_in_divisions(finals, game):
    players = members(1, 80)[40:]
    groups = [{"name": "division", "size": 20, "bands": [{"name": "a", "top_percent": 20}]}]
    await finals.board("divided", groups=groups)
    entries = [
        {"member": member, "add": score, "groups": {"division": "open"}}
        for member, score in descending(players).items()
    ]
    await finals.send("eu", "POST", "/v1/boards/divided/entries", {"entries": entries})
    day = await finals.next_day()
    before = await results(finals, game, "divided", day)
    for member, row in before.items():
        if row.groups["division"].rank == 20:
            await Cli(finals.ring["eu"]).says("erase", member, "--wait", "30")
    after, _ = await revised(finals, game, "divided", day)
    old, new = (
        [m for m, row in rows.items() if row.groups["division"].band] for rows in (before, after)
    )
    assert (len(after), len(new), new) == (38, 8, old)
    export = finals.ring.folder / "divided.jsonl"
    await Cli(finals.ring["eu"]).says("final", "divided", day, "--output", str(export))
    assert verify(export).header.members == 38


async def test_revision_is_rejected_if_its_dry_run_is_outdated(finals, game):
    await played(finals, "bound", descending([EVE, BOB, CY]), bands=CHAMPION)
    day = await finals.next_day()
    await results(finals, game, "bound", day)
    await game.disqualify("bound", day, EVE)
    seen = (await game.revise("bound", day, dry_run=True)).changes.outcome
    await game.disqualify("bound", day, BOB)
    with pytest.raises(FinalChanged):
        await game.revise("bound", day, expect=seen)
    cli, command = Cli(finals.ring["eu"]), ("certify", "bound", day, "--revise")
    fresh = (await cli.says(*command, "--dry-run")).split()[-1]
    await cli.says(*command, "--expect", fresh)
    assert [*await results(finals, game, "bound", day, 1)] == [CY]


async def test_dry_run_names_a_tier_that_was_renamed(finals, game):
    await played(finals, "renamed", descending(PLAYERS[:3]), groups=[league(3, 1)])
    day = await finals.next_day()
    await results(finals, game, "renamed", day)
    await finals.send("eu", "PATCH", "/v1/boards/renamed", {"groups": [league(3, 1, name="gold")]})
    await game.disqualify("renamed", day, PLAYERS[0])
    preview = await game.revise("renamed", day, dry_run=True)
    assert any("'silver'" in each and "'bronze'" in each for each in preview.says)
    _, preview = await revised(finals, game, "renamed", day, current_rules=True)
    assert not any("'silver'" in each for each in preview.says)
    await has_tiers(game, "renamed", {PLAYERS[1]: "gold"})
