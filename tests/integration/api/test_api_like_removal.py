"""The route that removes actors' likes: kinds of windows, pages and invalid requests."""

import random
from collections import Counter, defaultdict

import pytest

from agent.entry import rfc3339
from agent.limits import REMOVAL_ACTORS_MAX
from agent.service import like_removal, like_scan
from agent.store.manual_clock import ManualClock
from agent.store.memtable import View
from tests.integration.fixtures.api_rig import page as projected_page
from tests.integration.fixtures.api_rig import running_api

START_MS = 1_764_547_500_000  # 2025-12-01T00:05:00Z, in the previous day's grace period
DAY_MS = 86_400_000
BOARD = "/v1/boards/votes"
ITEMS, BOTS = [f"item-{number}" for number in range(12)], ["bot", "bot-2", "\u00e9"]


@pytest.fixture
async def api(tmp_path, monkeypatch):
    monkeypatch.setattr(like_scan, "STEP_CELLS", 4)
    monkeypatch.setattr(like_removal, "PAGE_LIKES", 5)
    monkeypatch.setattr(like_removal, "PAGE_S", 60)
    async with running_api(tmp_path, clock=ManualClock(START_MS)) as opened:
        yield opened


async def post(api, path, **body):
    response = await api.post(path, body)
    assert response.status == 200, response
    return response.body


async def remove(api, query="", actors=BOTS):
    likes, cursor = Counter(), None
    for _ in range(100):
        page = await post(api, f"{BOARD}/remove-likes{query}", actors=actors, cursor=cursor)
        assert max(page["likes"].values()) < like_removal.PAGE_LIKES + like_scan.STEP_CELLS
        likes.update(page["likes"])
        if (cursor := page["next"]) is None:
            return dict(likes)
    pytest.fail("the scan does not end")


async def scores(api, window):
    """Count the stored actors, because a sliding window's ranks follow only on a timer."""
    query = f"window={window}&limit=1000"
    pages = {item: await api.get(f"{BOARD}/actors/{item}?{query}") for item in ITEMS}
    return Counter({item: len(page.body["actors"]) for item, page in pages.items()})


def season(name, first_day, days):
    start_ms = START_MS + first_day * DAY_MS
    return {"name": name, "start": rfc3339(start_ms), "end": rfc3339(start_ms + days * DAY_MS)}


@pytest.mark.parametrize("has_days", [False, True])
async def test_only_open_windows_lose_the_likes_as_the_dry_run_predicts(api, has_days):
    days = {"all": range(5), "last:2d": range(3, 5), "last:4d": range(1, 5)}
    windows = [{"name": name} for name in [*days, *["day"] * has_days]]
    for name, first, length in (("past", 0, 2), ("grace", 1, 3), ("new", 4, 1), ("next", 9, 1)):
        windows.append(season(f"season:{name}", first, length))
        days[f"season:{name}"] = range(first, first + length)
    days |= {f"day:2025-12-0{day + 1}": [day] for day in range(5) if has_days}
    closed = {"season:past", "season:next", "day:2025-12-01", "day:2025-12-02", "day:2025-12-03"}
    await api.define("votes", rule="distinct", members="players", windows=windows)
    seeded, likes = random.Random(1), defaultdict(set)
    for day in range(5):
        await api.services.async_store.flush()
        await post(api, "/v1/clock", now=rfc3339(START_MS + day * DAY_MS))
        entries = []
        for _ in range(30):
            item, actor = seeded.choice(ITEMS), seeded.choice([*BOTS, "ann", "bot-1"])
            entries.append({"member": item, "actor": actor, "present": seeded.random() < 0.7})
            for window in (window for window in days if day in days[window]):
                (set.add if entries[-1]["present"] else set.discard)(likes[window], (item, actor))
        await post(api, f"{BOARD}/entries", entries=entries)
    spam = {name: {it for it in likes[name] if it[1] in BOTS} for name in days.keys() - closed}
    assert all(spam.values())

    for query in ("?dry_run=true", ""):
        assert await remove(api, query) == {window: len(spam[window]) for window in spam}
    assert await remove(api) == dict.fromkeys(spam, 0)
    for window, given in likes.items():
        expected = Counter(item for item, _ in given.difference(spam.get(window, ())))
        assert await scores(api, window) == expected, window


async def test_scan_skips_the_other_likes_of_a_popular_item(api, monkeypatch):
    monkeypatch.setattr(like_removal, "PAGE_S", 0)  # `remove` then fails after 100 steps
    await api.define("votes", rule="distinct", members="players")
    actors = [f"user-{number:03}" for number in range(600)]
    entries = [{"member": item, "actor": actor} for item in ITEMS[:2] for actor in actors]
    await post(api, f"{BOARD}/entries", entries=entries)
    for query, count in (("?dry_run=true", 58), ("", 58), ("", 0)):
        assert await remove(api, query, actors[:20] + actors[::60]) == {"all": count}
    assert +await scores(api, "all") == dict.fromkeys(ITEMS[:2], 571)


async def test_scan_does_not_sort_the_unflushed_likes_of_a_popular_item(api, monkeypatch):
    await api.define("votes", rule="distinct", members="players")
    await post(api, f"{BOARD}/entries", entries=[{"member": it, "actor": "ann"} for it in ITEMS])
    await api.services.async_store.flush()
    entries = [{"member": "viral", "actor": actor} for actor in ["bot", *"abcdefgh"]]
    await post(api, f"{BOARD}/entries", entries=entries)
    await projected_page(api, "votes")  # the projector reads slots too
    slots, members = View.slots, []
    monkeypatch.setattr(View, "slots", lambda *call: members.append(call[2]) or slots(*call))
    assert await remove(api, "?dry_run=true") == {"all": 1}
    assert b"viral" not in members


async def test_page_is_scanned_again_if_a_window_closes_before_its_commit(api, monkeypatch):
    await api.define(
        "votes", rule="distinct", members="players", windows=[{"name": "day"}, {"name": "last:3d"}]
    )
    await post(api, f"{BOARD}/entries", member="item-1", actor="bot")
    submit = type(api.queue).submit

    async def close_and_submit(queue, operation):
        if isinstance(operation, like_removal.Unlike):
            await post(api, "/v1/clock", now=rfc3339(START_MS + 2 * DAY_MS))
        return await submit(queue, operation)

    monkeypatch.setattr(type(api.queue), "submit", close_and_submit)
    assert +Counter(await remove(api)) == {"last:3d": 1}
    assert +await scores(api, "day:2025-12-01") == {"item-1": 1}
    assert +await scores(api, "last:3d") == {}


async def test_page_ends_at_its_deadline_and_invalid_requests_remove_nothing(api, monkeypatch):
    monkeypatch.setattr(like_removal, "PAGE_S", 0)
    await api.define("votes", rule="distinct", members="players")
    await post(api, f"{BOARD}/entries", entries=[{"member": it, "actor": "ann"} for it in ITEMS])
    of_bots = (await post(api, f"{BOARD}/remove-likes", actors=BOTS))["next"]
    of_dry_run = (await post(api, f"{BOARD}/remove-likes?dry_run=true", actors=["ann"]))["next"]
    cursors = of_bots, of_dry_run, "", "x", "AAAA", "\u00e9"
    for field, body in (
        *(("cursor", {"actors": ["ann"], "cursor": cursor}) for cursor in cursors),
        ("cursor", {"actors": BOTS, "cursor": f"{of_bots},{of_bots}"}),
        ("actors", {"actors": []}),
        ("actors[1]", {"actors": ["ann", ""]}),
    ):
        response = await api.post(f"{BOARD}/remove-likes", body)
        assert (response.status, field in response.body["detail"]) == (400, True), response
    too_many = {"actors": ["ann"] * (REMOVAL_ACTORS_MAX + 1)}
    assert (await api.post(f"{BOARD}/remove-likes", too_many)).code == "too_large"
    assert (await api.post("/v1/boards/counters/remove-likes", {"actors": BOTS})).status == 400
    assert await remove(api) == {"all": 0}
    assert await scores(api, "all") == Counter(ITEMS)
