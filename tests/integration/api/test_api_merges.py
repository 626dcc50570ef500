"""The route that merges two members, on each kind of board."""

from functools import partial

import pytest

from agent.crdt.merge_record import ALL_BOARDS, merged_into
from agent.crdt.profile import PROFILE_SLOT, pack
from agent.crdt.space import PROFILES_SPACE
from agent.errors import Forbidden
from agent.service import member_merges
from agent.service.dispatch import dispatch
from agent.service.member_merges import MergeMember, MergeRequest, merge_member
from agent.service.tokens import NO_TOKEN, Token
from agent.store.manual_clock import ManualClock
from tests.integration.fixtures.api_rig import merge as receive
from tests.integration.fixtures.api_rig import page, row_of, running_api
from tests.integration.fixtures.deletion_rig import LEAGUE
from tests.integration.fixtures.file_damage import bytes_of, edit
from tests.virtual_time import idle
from tests.waiting import eventually

START_MS = 1_764_590_400_000  # Monday, 2025-12-01T12:00:00Z
WEEK, TUESDAY = "week:2025-W49", "2025-12-02T12:00:00Z"


@pytest.fixture
async def api(tmp_path, monkeypatch):
    monkeypatch.setattr(member_merges, "STEP_WINDOWS", 2)
    async with running_api(tmp_path, clock=ManualClock(START_MS), keeps=True) as opened:
        yield opened


async def send(api, method, path, **body):
    response = await api.call(method, f"/v1/{path}", body or None)
    assert response.status in (200, 201, 202), response
    return response.body


async def play(api, board, member, **fields):
    await send(api, "POST", f"boards/{board}/entries", member=member, **fields)


async def merge(api, query="", guest="guest", into="user", **body):
    return (await api.post(f"/v1/members/{guest}/merge{query}", {"into": into, **body})).body


async def scores(api, board, query=""):
    after = f"after={api.services.position(api.queue.state)}"  # bypasses the page cache
    listed = await page(api, board, f"{query}&{after}".lstrip("&"))
    assert listed["total"] == len(listed["entries"])
    return {row["member"]: row["score"] for row in listed["entries"]}


def named(*windows):
    return [{"name": name} for name in windows]


def skipped(merged):
    return [(each["board"], each["window"], each["reason"]) for each in merged["skipped"]]


async def weekly(api, board="xp", **options):
    await api.define(board, rule="sum", windows=named("all", "week"), **options)
    for member, earlier, now in (("guest", 500, 10), ("user", 9_000, 20)):
        await play(api, board, member, add=earlier, at=START_MS - 7 * 86_400_000)
        await play(api, board, member, add=now)


async def test_each_window_moves_once_and_one_row_remains(api):
    await weekly(api)
    planned = await merge(api, "?dry_run=true")
    assert await scores(api, "xp") == {"guest": 510, "user": 9_020}
    merged = await merge(api)
    assert merged["moved"] == planned["moved"]
    assert [[*each.values()] for each in merged["moved"]] == [
        ["xp", "all", 510, 9_020, 9_530, []],
        ["xp", WEEK, 10, 20, 30, []],
    ]
    assert not (await merge(api))["changed"]
    assert await scores(api, "xp") == {"user": 9_530}
    assert await scores(api, "xp", "window=week") == {"user": 30}

    await play(api, "xp", "guest", add=2)
    assert [each["amount"] for each in (await merge(api))["moved"]] == [2, 2]
    assert await scores(api, "xp") == {"user": 9_532}
    user, guest = [await send(api, "GET", f"explain/xp/{m}") for m in ("user", "guest")]
    assert user["sums"] == {"added": 9_020, "merged in": 512}
    assert user["parts"][-1]["incarnation"] is None
    assert guest["sums"] == {"added": 512, "merged out": -512}
    assert "merged" in guest["why"]


async def test_rules_columns_and_unsupported_boards(api):
    columns = [{"name": "wins", "min": 0, "max": 99}, {"name": "goals", "min": -99, "max": 99}]
    first, second = {"wins": 1, "goals": -3}, {"wins": 0, "goals": -1}
    boards = {
        "laps": ({"rule": "best", "order": "low"}, {"score": 58, "data": [7]}, {"score": 60}, 58),
        "elo": ({"rule": "latest"}, {"score": 1_300}, {"score": 1_200}, 1_200),
        "stars": ({"rule": "mean", "min_entries": 2}, {"add": 5}, {"add": 2}, 3_500),
        "cup": (
            {"rule": "sum", "columns": columns},
            {"add": first},
            {"add": second},
            first | {"goals": -4},
        ),
        "kept": (
            {"rule": "best", "results": "keep", "windows": named("week")},
            {"score": 5, "key": "a", "at": START_MS},
            {},
            0,
        ),
        "likes": ({"rule": "distinct", "members": "players"}, {"actor": "ann"}, {}, 0),
        "views": ({"rule": "sum", "members": "items"}, {"add": 1}, {}, 0),
    }
    for board, (definition, guest, user, _) in boards.items():
        await api.define(board, **definition)
        if user:
            await play(api, board, "user", **user)
        await play(api, board, "guest", **guest)
    await send(api, "POST", "clock", now=TUESDAY)
    assert skipped(await merge(api)) == [
        ("kept", WEEK, "unsupported"),
        ("likes", "all", "unsupported"),
        ("views", "all", "unsupported"),
    ]
    for board, (*_, expected) in boards.items():
        served = await scores(api, board)
        assert served == {"user": expected} if expected else [*served] == ["guest"]
    lap = await send(api, "GET", "explain/laps/user")
    assert (lap["reached_at"][:10], lap["sums"]["merged in"]) == ("2025-12-01", 58)
    assert (await page(api, "laps"))["entries"][0]["data"] == [7]
    stars = await send(api, "GET", "explain/stars/guest")
    assert stars["sums"] == {"added": 5, "merged out": -5, "entries": 0}


@pytest.mark.parametrize(("rule", "field", "score"), [("sum", "add", 12), ("best", "score", 3)])
async def test_sliding_windows_have_one_row(api, rule, field, score):
    await api.define("golf", rule=rule, order="low", windows=named("last:7d"))
    await play(api, "golf", "guest", **{field: 3})
    await send(api, "POST", "clock", now=TUESDAY)
    await play(api, "golf", "guest", **{field: 4})
    await play(api, "golf", "user", **{field: 5})
    assert [each["sliding"] for each in (await merge(api))["moved"]] == [["last:7d"]] * 2
    assert await scores(api, "golf") == {"user": score}


@pytest.mark.parametrize(
    ("rule", "field", "score"),
    [("sum", "add", 110), ("best", "score", 100), ("mean", "add", 55_000), ("latest", "score", 10)],
)
async def test_a_closed_day_moves_only_in_its_sliding_window(api, rule, field, score):
    await api.define("xp", rule=rule, windows=named("day", "last:7d"))
    await play(api, "xp", "guest", **{field: 100})
    await send(api, "POST", "clock", now=TUESDAY)
    await play(api, "xp", "guest", **{field: 10})
    monday = await scores(api, "xp", "window=previous:day")
    merged = await merge(api)
    assert [each["window"] for each in merged["moved"]] == ["day:2025-12-02"]
    assert [(each["reason"], each["sliding"]) for each in merged["skipped"]] == [
        ("closed", ["last:7d"])
    ]
    assert await scores(api, "xp", "window=last:7d") == {"user": score}
    assert await scores(api, "xp", "window=previous:day") == monday
    assert [*monday] == ["guest"]
    assert not (await merge(api))["changed"]
    for window, kinds in (("last:7d", ["merged in"]), ("previous:day", [])):
        explained = await send(api, "GET", f"explain/xp/user?window={window}")
        assert sorted({each["kind"] for each in explained["parts"]} - {"entries", rule}) == kinds

    await send(api, "POST", "clock", now="2025-12-08T12:00:00Z")  # Monday has left the window
    await play(api, "xp", "user", **{field: 0})
    remaining = {"sum": 10, "best": 10, "mean": 5_000, "latest": 0}[rule]
    assert await scores(api, "xp", "window=last:7d") == {"user": remaining}


async def test_likes_are_reported_as_staying(api):
    await weekly(api)
    assert (await merge(api, "?dry_run=true"))["unsearched"] == []
    for board, rule in (("likes", "distinct"), ("visits", "unique")):
        await api.define(board, rule=rule, members="items")
        await play(api, board, "post", actor="guest")
    await api.define("hot", rule="trend", members="players", windows=named("day"))
    for boards, expected in ((["xp", "likes"], ["likes"]), (None, ["hot", "likes", "visits"])):
        merged = await merge(api, boards=boards)
        assert [each["board"] for each in merged["unsearched"]] == expected


async def division(api, member):
    after = api.services.position(api.queue.state)
    return await page(api, "ladder", f"group=league&group_of={member}&after={after}")


async def set_tier(api, member, tier):
    await send(api, "PUT", f"boards/ladder/groups/league/tiers/{member}", tier=tier)


@pytest.mark.parametrize(
    ("own", "has_played", "tier"),
    [(None, False, "silver"), (None, True, "silver"), ("bronze", True, "bronze")],
)
async def test_a_user_without_a_tier_gets_the_guests_tier_and_seat(api, own, has_played, tier):
    await api.define("ladder", rule="sum", windows=named("week"), groups=[LEAGUE])
    for member in ("guest", "rival"):
        await set_tier(api, member, "silver")
        await play(api, "ladder", member, add=500)
    if own:
        await set_tier(api, "user", own)
    if has_played:
        await play(api, "ladder", "user", add=1)
    (merged,) = (await merge(api))["tiers"]
    assert (merged["tier"], merged["copied"], merged["pending"]) == (tier, not own, False)
    listed = await division(api, "user")
    assert listed["group"].startswith(f"league:{tier}/")
    assert {row["member"] for row in listed["entries"]} == {"user"} | (
        {"rival"} if not own else set()
    )
    shown = await send(api, "GET", "boards/ladder/groups/league/tiers/user")
    assert (shown["tier"], shown["since"][:19]) == (tier, "2025-12-01T00:00:00")
    assert shown["inherited"] == (not own)
    assert not (await merge(api))["changed"]

    await set_tier(api, "second", "bronze")
    assert not (await merge(api, guest="second"))["profile_copied"]


async def test_only_one_seat_per_player_counts(api):
    await api.define("ladder", rule="sum", windows=named("week"), groups=[LEAGUE])
    for number in range(20):
        await play(api, "ladder", f"guest{number}", add=number + 1)
        if number >= 10:  # these have two seats, in two divisions of five players each
            await play(api, "ladder", f"user{number}", add=0)
    for number in range(20):
        await merge(api, guest=f"guest{number}", into=f"user{number}")
    await division(api, "user0")
    groups = (await send(api, "GET", "boards/ladder/groups/league"))["groups"]
    assert [(each["size"], each["up"]) for each in groups] == [(10, 2), (5, 1), (5, 1)]

    await play(api, "ladder", "guest0", add=1)  # a queued entry takes a new seat
    assert [row["member"] for row in (await division(api, "guest0"))["entries"]] == ["guest0"]


async def test_a_user_takes_the_guests_seat_without_a_league(api):
    async def divisions():
        await scores(api, "xp")
        listed = await send(api, "GET", "boards/xp/groups/room")
        return [each["size"] for each in listed["groups"]]

    await api.define("xp", rule="sum", windows=named("week"), groups=[{"name": "room", "size": 4}])
    for number in range(12):
        entry = {"add": 1, "groups": {"room": "easy"}, "key": "match", "at": START_MS}
        await play(api, "xp", f"guest{number}", **entry)
        await merge(api, guest=f"guest{number}", into=f"user{number}")
        await play(api, "xp", f"guest{number}", **entry)  # a retry takes no seat
    assert await divisions() == [4, 4, 4]
    await play(api, "xp", "guest0", add=1, groups={"room": "easy"})  # a queued entry
    assert await divisions() == [4, 4, 4, 1]
    await merge(api, guest="guest0", into="user0")
    assert await divisions() == [4, 4, 4]


async def test_a_moved_correction_counts_in_sliding_windows(api):
    await api.define("xp", rule="sum", windows=named("day", "last:7d"))
    await play(api, "xp", "guest", add=3)
    await send(api, "PUT", "boards/xp/entries/guest", score=50, reason="refund")
    await merge(api)
    assert await scores(api, "xp") == {"user": 50}
    assert await scores(api, "xp", "window=last:7d") == {"user": 50}
    guest = await send(api, "GET", "explain/xp/guest")
    assert guest["sums"] == {"added": 3, "adjusted": 47, "merged out": -50}


async def test_bans_and_disqualifications_are_not_evaded(api):
    await weekly(api)
    await api.define("hot", rule="sum", windows=named("last:7d"))
    await play(api, "hot", "guest", add=1)
    for ban in ("bans/guest", "boards/xp/bans/guest"):
        await send(api, "PUT", ban, reason="cheats")
        assert (await merge(api))["code"] == "member_banned"
        await send(api, "DELETE", ban)
    for window in ("xp/windows/week", "hot/windows/last:7d"):
        await send(api, "PUT", f"boards/{window}/disqualifications/guest", reason="cheats")
    assert skipped(await merge(api)) == [
        ("hot", "day:2025-12-01", "disqualified"),
        ("xp", WEEK, "disqualified"),
    ]
    assert await scores(api, "xp", "window=week") == {"user": 20}
    assert await scores(api, "xp") == {"user": 9_530}


async def test_a_sum_out_of_range_stays_until_it_fits(api):
    await weekly(api, score={"min": 0, "max": 9_500})
    assert skipped(await merge(api)) == [("xp", "all", "out_of_range")]
    assert await scores(api, "xp") == {"guest": 510, "user": 9_020}
    await play(api, "xp", "user", add=-30)
    assert not skipped(await merge(api))
    assert await scores(api, "xp") == {"user": 9_500}


async def test_the_user_gets_only_the_profile_and_groups_that_it_lacks(api):
    groups = [{"name": "country", "lock": True}, {"name": "clan"}, {"name": "room", "size": 5}]
    await api.define("xp", rule="sum", windows=named("week"), groups=[*groups, LEAGUE])
    await send(api, "PUT", "boards/xp/groups/league/tiers/user", tier="silver")
    await play(api, "xp", "guest", add=1, groups={"country": "DE", "clan": "a", "room": "easy"})
    await play(api, "xp", "user", groups={"clan": "b"})
    for member in ("guest", "second"):
        await send(api, "PUT", f"profiles/{member}", name=member.title())
    assert not (await merge(api, boards=["xp"]))["profile_copied"]
    assert (await merge(api))["profile_copied"]  # although the user has the record of a merge
    assert not (await merge(api, guest="second"))["changed"]
    assert (await merge(api, guest="second", into="other"))["code"] == "already_merged"
    assert (await send(api, "GET", "profiles/user"))["name"] == "Guest"
    for name, group in {"country": "DE", "clan": "b", "room": "easy", "league": "silver"}.items():
        listed = await page(api, "xp", f"group={name}&group_of=user")
        assert listed["group"].split("/")[0] == f"{name}:{group}"
        assert [row["member"] for row in listed["entries"]] == ["user"]


async def test_invalid_merges_change_nothing(api):
    await weekly(api)
    await play(api, "xp", "other", add=1)
    await merge(api)
    await send(api, "DELETE", "boards/xp/entries/guest")  # a correction keeps the target
    await send(api, "DELETE", "members/erased")
    for request, code in (
        ({"into": "other"}, "already_merged"),
        ({"guest": "user", "into": "guest"}, "already_merged"),
        ({"guest": "other", "into": "guest"}, "already_merged"),
        ({"guest": "other", "into": "erased"}, "member_erased"),
        ({"guest": "erased"}, "member_erased"),
        ({"guest": "other", "boards": ["xp", "px"]}, "unknown_board"),
        ({"guest": "other", "boards": []}, "malformed"),
        ({"guest": "user"}, "malformed"),
        ({"into": ".."}, "malformed"),
    ):
        assert (await merge(api, **request))["code"] == code, request
    await send(api, "DELETE", "members/guest")
    assert await scores(api, "xp") == {"user": 9_530, "other": 1}


async def test_the_record_survives_a_reset_and_is_no_profile(api):
    await weekly(api)
    await merge(api)
    await send(api, "POST", "boards/xp/reset")
    await play(api, "xp", "guest", add=1)
    assert (await merge(api, into="other"))["code"] == "already_merged"
    await merge(api)
    assert await scores(api, "xp") == {"user": 1}
    assert (await api.get("/v1/profiles/user")).status == 404
    assert api.services.projector.has_profiles  # or an audit would wait for their hash


async def test_a_token_merges_only_its_boards(api):
    def call(scope, boards=None):
        token = Token("game", NO_TOKEN, frozenset({scope}), "x*")
        request = MergeMember("guest", MergeRequest("user", boards))
        return dispatch(api.services, token, merge_member, request)

    for board in ("xp", "gems"):
        await weekly(api, board)
    await send(api, "PUT", "profiles/guest", name="Guest")
    for arguments in (["submit"], ["write", ["xp", "gems"]]):
        with pytest.raises(Forbidden):
            await call(*arguments)
    merged = await call("write")
    assert ({each.board for each in merged.moved}, merged.profile_copied) == ({"xp"}, False)
    assert await scores(api, "gems") == {"guest": 510, "user": 9_020}


async def names_in_final(api):
    response = await api.get(f"/v1/boards/xp/windows/{WEEK}/final?profiles=true")
    rows = response.body["entries"] if response.status == 200 else []
    return {row["member"]: row["profile"] and row["profile"]["name"] for row in rows}


async def certified_guests(api):
    await api.define("xp", rule="sum", windows=named("all", "week"))
    for member in ("guest", "other"):
        await play(api, "xp", member, add=1)
        await send(api, "PUT", f"profiles/{member}", name=f"Name of {member}")
    await send(api, "POST", "clock", now=START_MS + 8 * 86_400_000)
    await eventually(partial(names_in_final, api))


async def merge_as_0_10(api):
    """Store the cells of a merge that has left the guest's profile in place."""
    cells = merged_into(b"guest", b"user", ALL_BOARDS).items()
    rows = [row_of(PROFILES_SPACE, b"guest", slot, value, 1) for slot, value in cells]
    copy = (0, 0, pack("Name of guest", None))
    await receive(api, [*rows, row_of(PROFILES_SPACE, b"user", PROFILE_SLOT, copy, 2)])


@pytest.mark.virtual_time
@pytest.mark.parametrize("kind", ["all boards", "some boards", "stored", "chain"])
async def test_erasing_the_user_leaves_no_display_name_under_its_guest(api, tmp_path, kind):
    async def is_purged():
        return (await send(api, "GET", "members/user"))["purged"]

    await certified_guests(api)
    await merge(api, guest="other", into="bystander", boards=["xp"])
    if kind == "stored":
        await merge_as_0_10(api)
    elif kind == "chain":
        await merge(api, into="between")
        await merge(api, guest="between")
    else:
        await merge(api, boards=["xp"] if kind == "some boards" else None)
    await send(api, "DELETE", "members/user")
    await eventually(is_purged)
    assert await names_in_final(api) == {"guest": None, "other": "Name of other"}
    assert b"Name of guest" not in bytes_of(tmp_path.glob("tallyring.db*"))
    await send(api, "PUT", "profiles/guest", name="A retry")
    assert (await api.get("/v1/profiles/guest")).status == 404


@pytest.mark.virtual_time
async def test_upgrade_deletes_the_names_that_earlier_erasures_left_under_guests(tmp_path):
    start = partial(running_api, tmp_path, clock=ManualClock(START_MS), keeps=True)
    async with start() as api:
        await send(api, "DELETE", "members/someone")
        await idle()
        await send(api, "PUT", "profiles/guest", name="Name of guest")
        await merge_as_0_10(api)
    assert edit(tmp_path / "tallyring.db", "DELETE FROM cursors WHERE log = -13")
    async with start() as api:
        await idle()
        assert (await api.get("/v1/profiles/guest")).status == 404
        assert (await send(api, "GET", "profiles/user"))["name"] == "Name of guest"
        assert bytes_of(tmp_path.glob("tallyring.db*")).count(b"Name of guest") == 1
