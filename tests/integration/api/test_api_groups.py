"""Groups over HTTP: bands, combined reads, streams, previous windows, imports and bad input."""

from urllib.parse import quote

import pytest

from agent.boards.conflicting_definitions import Overruled
from agent.projection.expected import count_ranked
from agent.service.boards import overruled
from agent.store.manual_clock import ManualClock
from tests.integration.api.test_api_auth import token
from tests.integration.api.test_api_live import EVENING, Listener, listening
from tests.integration.fixtures.api_rig import is_ready, page, running_api
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

BANDS = [{"name": "promoted", "top": 1}, {"name": "relegated", "bottom": 1}]
GROUPS = [{"name": "country"}, {"name": "league", "size": 3, "bands": BANDS}]
CUP = "/v1/boards/cup"


@pytest.fixture
async def api(tmp_path):
    async with running_api(tmp_path, clock=ManualClock(EVENING)) as running:
        await eventually(lambda: is_ready(running))
        gold = [{"name": "gold", "top": 2}]
        await running.define(
            "cup", rule="sum", windows=[{"name": "day"}], groups=GROUPS, bands=gold
        )
        for score, (name, country) in enumerate(zip("abcd", ("DE", "FR") * 2, strict=True), 1):
            await write(running, name, score, country=country, league="bronze")
        yield running


async def write(api, member, add, **groups):
    answer = await api.post(f"{CUP}/entries", {"member": member, "add": add, "groups": groups})
    assert answer.status == 200, answer
    await page(api, "cup", "offset=1")


def bands(rows):
    return [(row["member"], row["band"]) for row in rows]


async def test_one_request_reads_the_board_a_country_and_a_division(api):
    assert (await api.get(CUP)).body["definition"]["groups"] == GROUPS
    reads = [
        {},
        {"member": "c"},
        {"group": "country:DE"},
        {"member": "a", "group": "country"},
        {"member": "b", "group": "league", "neighbors": 3},
        {"group": "league"},
    ]
    answer = await api.post("/v1/ranks", {"reads": [{"board": "cup"} | each for each in reads]})
    top, own, country, in_country, division, invalid = answer.body["reads"]
    assert bands(top["entries"]) == [("d", "gold"), ("c", "gold"), ("b", None), ("a", None)]
    assert (own["band"], "group" in own, "group" in top) == ("gold", False, False)
    assert [(row["member"], "band" in row) for row in country["entries"]] == [
        ("c", False),
        ("a", False),
    ]
    assert (in_country["rank"], in_country["total"], in_country["group"]) == (2, 2, "country:DE")
    assert bands([division, *division["neighbors"]]) == [
        ("b", None),
        ("c", "promoted"),
        ("a", "relegated"),
    ]
    assert invalid["code"] == "malformed"
    same = await page(api, "cup", f"group={quote(division['group'])}")
    assert bands(same["entries"]) == [("c", "promoted"), ("b", None), ("a", "relegated")]
    groups = (await api.get(f"{CUP}/groups/league")).body["groups"]
    assert [(each["tier"], each["size"]) for each in groups] == [("bronze", 3), ("bronze", 1)]
    assert groups[0]["group"] == division["group"]

    await write(api, "e", 9)
    for path, total in (("e?group=country", 0), ("a?group=country:FR", 2), ("x?group=league", 0)):
        answer = await api.get(f"{CUP}/entries/{path}")
        assert (answer.code, answer.body["total"]) == ("not_ranked", total)

    await api.post("/v1/clock", {"now": EVENING + 120_000})
    await write(api, "a", 1, country="AT")
    member = (await api.get(f"{CUP}/entries/a?group=country&previous=true")).body
    assert (member["group"], member["rank"]) == ("country:AT", 1)
    assert (member["previous"]["group"], member["previous"]["rank"]) == ("country:DE", 2)


async def test_each_occurrence_of_a_season_has_its_own_groups(api):
    season = {"name": "season:s", "start": "2026-11-30T00:00:00Z", "every": "7d", "duration": "2d"}
    await api.define("weekend", rule="sum", windows=[season], groups=GROUPS)
    for days, tier in ((0, "bronze"), (7, "gold")):
        await api.post("/v1/clock", {"now": EVENING + days * 86_400_000})
        entry = {"member": "a", "add": 1, "groups": {"league": tier}}
        position = (await api.post("/v1/boards/weekend/entries", entry)).body["position"]
    for window, tier in (("season:s", "gold"), ("previous:season:s", "bronze")):
        query = f"window={window}&after={position}"
        own = (await api.get(f"/v1/boards/weekend/entries/a?group=league&{query}")).body
        (listed,) = (await api.get(f"/v1/boards/weekend/groups/league?{query}")).body["groups"]
        assert (listed["group"], listed["tier"]) == (own["group"], tier)


async def test_streams_follow_their_group(api):
    url = (await api.post(f"{CUP}/live?group=country:FR", None)).body["url"]
    async with listening(api, "group=country:DE") as germany, api.session.get(api.url + url) as raw:
        france = Listener(raw)
        await germany.until("c", "a")
        await write(api, "d", 0, country="DE")
        assert (await germany.until("d", "c", "a")).data["group"] == "country:DE"
        await france.until("b")


async def test_a_signed_url_is_bound_to_its_group(tmp_path):
    (tmp_path / "tokens.toml").write_text(token("boss", "read admin"))
    boss = {"Authorization": "Bearer boss"}
    async with running_api(tmp_path, tokens_file="tokens.toml") as api:
        await api.call("PUT", CUP, {"rule": "sum", "groups": GROUPS}, headers=boss)
        url = (await api.post(f"{CUP}/live?group=country:FR", None, **boss)).body["url"]
        for path, status in (
            (url, 200),
            (url.replace("FR&", "DE&"), 401),
            (url.replace("group=country%3AFR&", ""), 401),
        ):
            async with api.session.get(api.url + path) as response:
                assert response.status == status


async def test_open_divisions_are_not_counted_as_members(api):
    placed = api.services.window("cup", None)
    lost = Overruled("cup", "us", 0, 1, placed.definition, 0)
    assert await api.async_store.read(lambda snapshot: count_ranked(snapshot, placed)) == 4
    assert await api.async_store.read(lambda snapshot: overruled._members(snapshot, lost)) == 4


async def test_imports_carry_groups(api):
    rows = [{"member": "x", "score": 7, "groups": {name: "DE"}} for name in ("country", "clan")]
    answer = await api.post(f"{CUP}/import/scores?window=day", {"entries": rows})
    assert (answer.body["imported"], [each["index"] for each in answer.body["refused"]]) == (1, [1])
    entries = (await page(api, "cup", "group=country:DE"))["entries"]
    assert [row["member"] for row in entries] == ["x", "c", "a"]


async def test_bad_input_names_the_field(api):
    for path, field in {
        "entries?group=clan:x": "group",
        "entries?group=country": "group",
        "entries?group=league:bronze": "group",
        f"entries?group=country:{'x' * 65}": "group",
        "entries?group=country:%00": "group",
        "entries/a?group=clan": "group",
        "live?group=country": "group",
        "groups/clan": "grouping",
        f"groups/country?cursor={'x' * 200}": "cursor",
    }.items():
        answer = await api.get(f"{CUP}/{path}")
        assert (answer.code, answer.body["detail"].partition(":")[0]) == ("malformed", field), path
    for groups in ({"country": 5}, {"country": "x" * 65}, ["DE"], {"clan": "x"}):
        answer = await api.post(f"{CUP}/entries", {"member": "a", "add": 1, "groups": groups})
        assert (answer.code, answer.body["detail"][:6]) == ("malformed", "groups")
    assert (await page(api, "cup", "offset=3"))["entries"][0]["score"] == 1
