"""Ranges and sliding windows equal the combination of their days, as the API shows those."""

import asyncio
import random
from collections import defaultdict
from datetime import date, timedelta

import pytest

from agent.crdt.member_status import Status
from agent.crdt.slot import Kind, slot_of_one
from agent.crdt.space import RING_SPACE
from agent.projection import background_scan, ranges
from agent.projection.backfill import Backfill
from agent.projection.background_scan import BackgroundScan
from agent.region import range_reads
from agent.replica.features import BUCKETS, FEATURES
from agent.replica.membership import pack_agent
from agent.store.manual_clock import ManualClock
from tests.integration.api.test_api_auth import TOKENS
from tests.integration.fixtures.api_rig import merge, page, row_of, running_api
from tests.oracles.scores import score_of
from tests.waiting import eventually

START_MS, DAY_MS = 1_764_590_400_000, 86_400_000  # 2025-12-01T12:00:00Z, a Monday
THREE_DAYS = "day:2025-12-01..2025-12-03"
DAYS = {"name": "day", "keep": "60d", "certify": False}


@pytest.fixture
async def api(tmp_path):
    async with running_api(tmp_path, clock=ManualClock(START_MS)) as opened:
        yield opened


def day(number):
    return f"day:{date(2025, 11, 30) + timedelta(number)}"


async def send(api, method, path, **body):
    response = await api.call(method, f"/v1/{path}", body or None)
    assert response.status in (200, 201, 202), response
    return response.body


async def go_to(api, number):
    await send(api, "POST", "clock", now=f"{day(number).removeprefix('day:')}T12:00:00Z")


async def play(api, member, **fields):
    await send(api, "POST", "boards/b/entries", member=member, **fields)


async def read(api, window, query=""):
    return await api.get(f"/v1/boards/b/entries?limit=1000&window={window}{query}")


async def scores(api, window):
    """The scores in rank order, once they include every write."""
    response = await read(api, window, f"&after={api.services.position(api.queue.state)}")
    assert response.status == 200, response
    return {row["member"]: row["score"] for row in response.body["entries"]}


async def three_days(api, *windows, **options):
    await api.define("b", rule="sum", windows=[*windows] or [DAYS], **options)
    for number, amounts in enumerate(({"ann": 5, "bob": 1}, {"bob": 7}, {"cy": 6, "ann": -1}), 1):
        await go_to(api, number)
        for member, amount in amounts.items():
            await play(api, member, add=amount)


async def test_every_read_accepts_a_range(api):
    await three_days(api)
    query, board = f"window={THREE_DAYS}", "/v1/boards/b"
    assert [*(await scores(api, THREE_DAYS)).items()] == [("bob", 8), ("cy", 6), ("ann", 4)]
    assert await scores(api, "day:2025-12-02..day:2025-12-31") == {"bob": 7, "cy": 6, "ann": -1}
    assert await scores(api, "day:2025-11-01..2025-11-30") == {}

    member = (await api.get(f"{board}/entries/cy?neighbors=1&previous=true&{query}")).body
    assert (member["window"], member["rank"], member["previous"]) == (THREE_DAYS, 2, None)
    assert [row["member"] for row in member["neighbors"]] == ["bob", "ann"]
    among = await api.post(f"{board}/among?{query}", {"members": ["ann", "bob"]})
    assert [(row["rank"], row["score"]) for row in among.body["entries"]] == [(1, 8), (2, 4)]
    assert (await api.get(f"{board}/rank?score=7&{query}")).body["rank"] == 2
    listed = (await api.get(f"{board}/scores?{query}")).body["scores"]
    assert [(row["member"], row["score"]) for row in listed] == [("ann", 4), ("bob", 8), ("cy", 6)]
    first = (await api.get(f"{board}/entries?limit=2&{query}")).body
    rest = (await api.get(f"{board}/entries?cursor={first['next']}&{query}")).body
    assert [row["member"] for row in rest["entries"]] == ["ann"]

    # Each of these reads is the first of its range.
    lookup = await api.post(f"{board}/lookup?window={day(1)}..{day(4)}", {"members": ["bob"]})
    assert lookup.body["scores"] == [{"member": "bob", "score": 8}]
    reads = [{"board": "b", "member": "bob", "window": f"{day(1)}..{day(5)}"}]
    assert (await api.post("/v1/ranks", {"reads": reads})).body["reads"][0]["score"] == 8
    explained = (await api.get(f"/v1/explain/b/bob?window={day(1)}..{day(6)}")).body
    assert (explained["score"], sorted(p["amount"] for p in explained["parts"])) == (8, [1, 7])
    ranks = (await api.get(f"/v1/ranks/bob?window={day(1)}..{day(7)}")).body
    assert [each["entry"]["score"] for each in ranks["boards"] if each["board"] == "b"] == [8]


@pytest.mark.parametrize(
    ("kind", "window", "expected"),
    [
        ("hour", "hour:2025-12-02T12..2025-12-03T11", {"bob": 7}),
        ("week", "week:2025-W48..2025-W50", {"bob": 8, "cy": 6, "ann": 4}),
        ("month", "month:2025-11..2026-01", {"bob": 8, "cy": 6, "ann": 4}),
        ("last:7d", "day:2025-12-01..2025-12-02", {"bob": 8, "ann": 5}),
    ],
)
async def test_ranges_of_other_windows(api, kind, window, expected):
    await three_days(api, {"name": kind})
    assert await scores(api, window) == expected


@pytest.mark.parametrize(
    ("definition", "entries", "expected"),
    [
        ({"rule": "best", "order": "low"}, [{"score": 5}, {"score": 3}, {"score": 4}], 3),
        ({"rule": "latest"}, [{"score": 5}, {"score": 9}, {"score": 4}], 4),
        ({"rule": "mean", "min_entries": 3}, [{"add": 1}, {"add": -2}, {"add": 10}], 3_000),
        (
            {"rule": "sum", "results": "keep", "best_of": 2},
            [{"add": n, "key": f"k{n}"} for n in (4, 1, 3)],
            7,
        ),
        ({"rule": "unique", "members": "items"}, [{"actor": name} for name in "aba"], 2),
        (
            {"rule": "distinct", "members": "items"},
            [{"actor": "a"}, {"actor": "b"}, {"actor": "a", "present": False}],
            1,
        ),
    ],
)
async def test_each_rule_combines_its_days(api, definition, entries, expected):
    await api.define("b", windows=[DAYS], **definition)
    for number, entry in enumerate(entries, 1):
        await go_to(api, number)
        await play(api, "ann", at=api.clock.now_ms(), **entry)
    assert await scores(api, THREE_DAYS) == {"ann": expected}


@pytest.mark.parametrize("seed", range(2))
@pytest.mark.parametrize("rule", ["sum", "best", "latest"])
async def test_combinations_equal_their_days_after_random_changes(api, monkeypatch, rule, seed):
    monkeypatch.setattr(background_scan, "STEP_COST", 40)
    rng, field = random.Random(seed), "add" if rule == "sum" else "score"
    members = [f"m{number:02}" for number in range(60)]
    await api.define("b", rule=rule, windows=[DAYS, {"name": "last:4d"}])
    for today in range(1, 5):
        await go_to(api, today)
        least = -3 if rule == "sum" else 0
        entries = [{"member": m, field: rng.randint(least, 9)} for m in rng.sample(members, 40)]
        await send(api, "POST", "boards/b/entries", entries=entries)
        for member in rng.sample(members, 4):
            match rng.choice(["set", "remove", "import", "disqualify"]):
                case "set":
                    await send(api, "PUT", f"boards/b/entries/{member}", score=2, reason="r")
                case "remove":
                    await send(api, "DELETE", f"boards/b/entries/{member}")
                case "import":
                    rows = [{"member": member, "score": 50}]
                    await send(api, "POST", "boards/b/import/scores?window=day", entries=rows)
                case "disqualify":
                    window = day(rng.randint(1, today))
                    path = f"boards/b/windows/{window}/disqualifications/{member}"
                    await send(api, "PUT", path, reason="r")
        if today != 2 + seed:  # the other day stays in memory until the next flush
            await api.async_store.flush()
        shown = defaultdict(list)
        for number in range(1, today + 1):
            for member, score in (await scores(api, day(number))).items():
                shown[member].append(score)
        expected = {member: score_of(rule, own) for member, own in shown.items()}
        assert await scores(api, f"{day(1)}..{day(4)}") == expected
        assert await scores(api, "last:4d") == expected


@pytest.mark.parametrize("rule", ["sum", "best", "latest"])
async def test_only_a_sliding_window_follows_a_merge_into_a_closed_day(api, rule):
    await api.define("b", rule=rule, windows=[DAYS, {"name": "last:7d"}])
    await play(api, "guest", **{"add" if rule == "sum" else "score": 900})
    await send(api, "PUT", "boards/b/entries/guest", score=40, reason="cheated")
    await go_to(api, 2)
    for is_changed in (True, False):
        merged = await send(api, "POST", "members/guest/merge", into="user")
        assert merged["changed"] is is_changed
        assert await scores(api, "last:7d") == {"user": 40}
        assert await scores(api, THREE_DAYS) == await scores(api, day(1)) == {"guest": 40}


async def test_a_removal_covers_the_days_of_a_board_without_a_day_window(api):
    await three_days(api, {"name": "all"}, {"name": "last:7d"})
    removed = await send(api, "DELETE", "boards/b/entries/bob")
    assert removed["previous"] == {"all": 8, day(1): 1, day(2): 7, day(3): None}
    await send(api, "PUT", f"boards/b/entries/ann?window={day(1)}", score=100, reason="r")
    assert await scores(api, "last:7d") == await scores(api, THREE_DAYS) == {"ann": 99, "cy": 6}


async def test_buckets_take_no_corrections_while_an_agent_would_misread_them(api):
    await three_days(api, {"name": "all"}, {"name": "last:7d"})
    record = pack_agent("us", "http://127.0.0.1:2", features=FEATURES - {BUCKETS})
    value = 1, int(Status.ACTIVE), record
    await merge(api, [row_of(RING_SPACE, b"us-1", slot_of_one(Kind.AGENT), value, 1)])
    assert (await send(api, "DELETE", "boards/b/entries/bob"))["score"] == {"all": None}
    response = await api.call("DELETE", "/v1/boards/b/entries/bob?window=day")
    assert response.code == "feature_unsupported"


async def test_names_with_control_characters_stay_whole(api):
    await api.define("b", rule="sum", windows=[DAYS])
    names = ["a\x1fb", "é", "a"]
    for number in (1, 2):
        await go_to(api, number)
        for name in names:
            await play(api, name, add=number)
    await api.async_store.flush()
    assert await scores(api, THREE_DAYS) == dict.fromkeys(names, 3)


async def test_moderation_shows_before_the_next_refresh(api):
    await three_days(api, DAYS, {"name": "last:7d"})
    await scores(api, "last:7d")
    await scores(api, THREE_DAYS)
    object.__setattr__(api.services.config.projection, "sliding_s", 3_600.0)
    disqualification = f"boards/b/windows/{day(2)}/disqualifications/bob"
    for method, path, body, expected in (
        ("PUT", "bans/bob", {"reason": "r"}, {"cy": 6, "ann": 4}),
        ("DELETE", "bans/bob", {}, {"bob": 8, "cy": 6, "ann": 4}),
        ("PUT", disqualification, {"reason": "r"}, {"cy": 6, "ann": 4, "bob": 1}),
        ("DELETE", "boards/b/entries/cy", {}, {"ann": 4, "bob": 1}),
        ("PUT", "boards/b/entries/ann", {"score": 2, "reason": "r"}, {"ann": 7, "bob": 1}),
        ("DELETE", "members/ann", {}, {"bob": 1}),
    ):
        await send(api, method, path, **body)
        await scores(api, "day")
        for window in (THREE_DAYS, "last:7d"):
            rows = (await read(api, window)).body["entries"]
            assert {row["member"]: row["score"] for row in rows} == expected, (path, window)


async def test_a_page_that_was_read_before_a_ban_does_not_restore_the_member(api, monkeypatch):
    await three_days(api)
    read_step, has_read, may_return = BackgroundScan._read, asyncio.Event(), asyncio.Event()

    async def delayed(*arguments):
        step = await read_step(*arguments)
        has_read.set()
        await may_return.wait()
        return step

    monkeypatch.setattr(BackgroundScan, "_read", delayed)
    reading = asyncio.create_task(read(api, THREE_DAYS))
    await has_read.wait()
    await send(api, "PUT", "bans/bob", reason="r")
    await play(api, "dee", add=1)
    assert await scores(api, "day") == {"cy": 6, "dee": 1, "ann": -1}  # live ranks do not wait
    may_return.set()
    await reading
    assert "bob" not in [row["member"] for row in (await read(api, THREE_DAYS)).body["entries"]]


async def test_a_new_set_gets_no_correction_before_its_scan_begins(api, monkeypatch):
    """The scan may no longer find that member, and would then leave the score in the set."""
    await three_days(api, DAYS, {"name": "last:7d"})
    await scores(api, "last:7d")
    scan, is_queued = Backfill._scan, asyncio.Event()

    async def postponed(*_):
        is_queued.set()
        await asyncio.sleep(0)

    monkeypatch.setattr(Backfill, "_scan", postponed)
    await play(api, "ann", add=1)
    await is_queued.wait()
    await send(api, "PUT", "boards/b/entries/dee", score=50, reason="r")
    await scores(api, "day")
    window = api.services.projector.windows.find(("b", "last:7d"))
    assert not window.filling.filled
    monkeypatch.setattr(Backfill, "_scan", scan)
    assert (await scores(api, "last:7d"))["dee"] == 50


async def test_an_open_range_reports_its_age_and_a_closed_one_stays_current(api):
    await three_days(api)
    closed = f"{day(1)}..{day(2)}"
    await scores(api, closed)
    await scores(api, THREE_DAYS)
    object.__setattr__(api.services.config.projection, "sliding_s", 3_600.0)
    await play(api, "cy", add=100)
    assert await scores(api, closed) == {"bob": 8, "ann": 5}

    async def is_too_stale():
        return (await read(api, THREE_DAYS, "&max_lag_ms=1500")).body.get("code") == "too_stale"

    await eventually(is_too_stale)


async def test_the_sum_of_many_days_is_exact_and_ties_are_ordered_by_time(api):
    limit = 2**41 - 1  # leaves just enough bits for the minutes of one day
    await api.define("b", rule="sum", score={"min": 0, "max": limit}, windows=[DAYS])
    for number in range(1, 6):
        await go_to(api, number)
        for age_ms, member in enumerate(("ann", "cy", "bob")):
            await play(api, member, add=limit, at=api.clock.now_ms() - age_ms)
    ranked = await scores(api, f"{day(1)}..{day(30)}")
    assert [*ranked.items()] == [(member, 5 * limit) for member in ("bob", "cy", "ann")]


async def test_a_board_with_groups_has_ranges_without_them(api):
    await api.define("b", rule="sum", windows=[DAYS], groups=[{"name": "clan"}])
    await play(api, "ann", add=3, groups={"clan": "red"})
    await api.async_store.flush()
    assert await scores(api, THREE_DAYS) == {"ann": 3}
    assert (await read(api, THREE_DAYS, "&group=clan:red")).code == "malformed"
    assert (await api.get(f"/v1/boards/b/groups/clan?window={THREE_DAYS}")).code == "malformed"


async def test_invalid_ranges_are_rejected(api):
    await three_days(api)
    await api.define("hot", rule="trend", members="items", windows=[{"name": "day"}])
    for window, code in (
        ("day:2025-12-03..2025-12-01", "malformed"),
        ("day:2025-12-01..", "malformed"),
        ("day:2025-12-01..2025-02-30", "malformed"),
        ("day:2025-12-01..2027-01-01", "malformed"),
        ("week:2025-W49..2025-W50", "unknown_window"),
        ("2025-12-01..2025-12-03", "unknown_window"),
    ):
        assert (await read(api, window)).code == code, window
    for compare in ("yesterday", "previous"):
        assert (await read(api, THREE_DAYS, f"&compare={compare}")).code == "malformed"
    assert (await api.get(f"/v1/boards/hot/entries?window={THREE_DAYS}")).code == "unknown_window"
    removal = await api.call("DELETE", f"/v1/boards/b/entries/ann?window={THREE_DAYS}")
    assert removal.code == "unknown_window"
    path = f"/v1/boards/b/entries?rank=true&window={THREE_DAYS}"
    assert (await api.post(path, {"member": "ann", "add": 1})).code == "malformed"
    assert await scores(api, THREE_DAYS) == {"bob": 8, "cy": 6, "ann": 4}


async def test_a_range_with_an_expired_day_is_never_partial(api):
    await three_days(api, {"name": "day"})
    await scores(api, THREE_DAYS)
    await go_to(api, 11)
    for path in ("entries", "scores"):
        response = await api.get(f"/v1/boards/b/{path}?window={THREE_DAYS}")
        assert response.code == "unknown_window"
        assert response.body["detail"].endswith(day(3))
        assert "keep=10d" in response.body["hint"]
    assert await scores(api, f"{day(3)}..{day(11)}") == {"cy": 6, "ann": -1}


async def test_an_added_window_names_the_range_with_its_earlier_scores(api):
    await three_days(api)
    await go_to(api, 33)
    season = {"name": "season:s", "start": "2025-12-02T00:00:00Z", "end": "2025-12-04T00:00:00Z"}
    await api.define("b", rule="sum", windows=[DAYS, {"name": "month"}, season])
    for window, expected in (
        ("previous:month", {"bob": 8, "cy": 6, "ann": 4}),
        ("month:2025-12..2026-01", {"bob": 8, "cy": 6, "ann": 4}),
        ("season:s", {"bob": 7, "cy": 6, "ann": -1}),
        ("month", {}),
    ):
        response = await read(api, window)
        assert response.code == "unknown_window"
        assert await scores(api, response.body["hint"].split()[-1]) == expected
    await go_to(api, 63)
    retained = (await read(api, "month:2025-12")).body["hint"].split()[-1]
    assert retained == "day:2025-12-03..2025-12-31"
    assert await scores(api, "month") == {}


async def test_a_public_page_takes_no_range(tmp_path):
    (tmp_path / "tokens.toml").write_text(TOKENS)
    async with running_api(tmp_path, clock=ManualClock(START_MS), tokens_file="tokens.toml") as api:
        admin = {"Authorization": "Bearer boss"}
        definition = {"rule": "sum", "public": True, "windows": [DAYS]}
        await api.call("PUT", "/v1/boards/b", definition, headers=admin)
        await page(api, "b")
        path = f"/v1/boards/b/entries?window={THREE_DAYS}"
        assert (await api.call("GET", path, headers=admin)).status == 200
        assert (await api.get(path)).code == "unauthorized"


async def range_keys(api):
    return await api.redis.keys("lb:*..*[0-9]")


async def test_ranges_beyond_the_limit_are_refused_until_others_are_idle(api, monkeypatch):
    await three_days(api)
    statuses = [(await read(api, f"{day(1)}..{day(last)}")).status for last in range(1, 41)]
    assert statuses == [200] * ranges.RANGES_MAX + [429] * (40 - ranges.RANGES_MAX)
    assert await scores(api, "day") == {"cy": 6, "ann": -1}
    monkeypatch.setattr(ranges, "IDLE_S", 0)
    assert (await read(api, f"{day(1)}..{day(50)}")).status == 200
    assert len(await range_keys(api)) == ranges.RANGES_MAX
    monkeypatch.setattr(ranges, "KEEP_S", 0)

    async def are_dropped():
        return not await api.redis.keys("lb:*..*")

    await eventually(are_dropped)


async def test_no_range_starts_while_the_others_have_too_many_members(api, monkeypatch):
    monkeypatch.setattr(ranges, "MEMBERS_MAX", 3)
    await three_days(api)
    assert (await read(api, THREE_DAYS)).status == 200
    assert (await read(api, f"{day(1)}..{day(4)}")).code == "rate_limited"
    monkeypatch.setattr(ranges, "IDLE_S", 0)
    assert (await read(api, f"{day(1)}..{day(5)}")).status == 200
    assert len(await range_keys(api)) == 1


async def test_ranges_leave_the_last_memory_to_the_windows(api):
    await three_days(api)
    await scores(api, THREE_DAYS)
    used = (await api.redis.info("memory"))["used_memory"]
    await api.redis.config_set("maxmemory", int(used / 0.85))

    async def is_refused():
        return (await read(api, THREE_DAYS)).status == 429

    try:
        await eventually(is_refused)
        assert not await range_keys(api)
        assert await scores(api, "day") == {"cy": 6, "ann": -1}
    finally:
        await api.redis.config_set("maxmemory", 0)  # other tests reuse the server


async def test_a_slow_range_is_retryable_and_returns_after_redis_lost_it(api, monkeypatch):
    await three_days(api)
    monkeypatch.setattr(range_reads, "WAIT_S", 0)
    assert (await read(api, THREE_DAYS)).code == "rebuilding"

    async def is_served():
        response = await read(api, THREE_DAYS)
        assert response.body.get("total") == 3 or response.code == "rebuilding"
        return response.status == 200

    await eventually(is_served)
    await api.redis.flushall()
    await eventually(is_served)
