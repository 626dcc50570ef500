"""Friends lists in `POST /v1/ranks`, through the API, the Python client and the CLI."""

import pytest
import pytest_asyncio
from tallyring import Among, AsyncClient, NotRanked, Page, Rank, TooStale, UnknownBoard
from tallyring.batch_reads import result_of

from agent.region.overload import SAMPLES
from tests.integration.fixtures.api_rig import page, running_api
from tests.integration.fixtures.command_rig import Cli

pytestmark = pytest.mark.asyncio(loop_scope="module")
SCORES = {"ann": 5, "bob": 9, "cy": 7, "dan": 1}
FRIENDS = {"board": "b", "members": ["dan", "zoe", "cy", "dan"]}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    folder = tmp_path_factory.mktemp("friends")
    async with running_api(folder, late_ms_max=1_000, stopped=["overload"]) as api:
        await api.define("b", rule="sum")
        entries = [{"member": member, "add": score} for member, score in SCORES.items()]
        await api.post("/v1/boards/b/entries", {"entries": entries})
        await page(api, "b")
        yield api


async def read(api, *reads):
    answer = await api.post("/v1/ranks", {"reads": reads})
    assert answer.status == 200, answer
    return answer.body["reads"]


def set_delay(api, late_s):
    for _ in range(SAMPLES):
        api.services.overload.add(late_s)


async def test_friends_list_equals_the_among_route(api):
    top, friends, ann = await read(api, {"board": "b"}, FRIENDS, {"board": "b", "member": "ann"})
    assert (top["total"], ann["rank"]) == (4, 3)
    assert [(row["rank"], row["member"]) for row in friends["entries"]] == [(1, "cy"), (2, "dan")]
    assert (friends["total"], friends["missing"]) == (2, ["zoe"])
    alone = (await api.post("/v1/boards/b/among", {"members": FRIENDS["members"]})).body
    freshness = {"as_of": None, "max_lag_ms": None}
    assert friends | freshness == alone | freshness


@pytest.mark.parametrize(
    ("change", "code", "field"),
    [
        ({"member": "ann"}, "malformed", "member:"),
        ({"neighbors": 1}, "malformed", "neighbors:"),
        ({"previous": True}, "malformed", "previous:"),
        ({"members": ["ann", "ann", "x" * 257]}, "malformed", "members[2]:"),
        ({"members": []}, "malformed", "members:"),
        ({"members": [], "member": "ann"}, "malformed", "member:"),
        ({"members": [], "member": "ann", "window": "all", "final": True}, "malformed", "members:"),
        ({"board": "missing"}, "unknown_board", "board:"),
        ({"window": "day"}, "unknown_window", "window:"),
    ],
)
async def test_invalid_list_fails_alone(api, change, code, field):
    failed, served = await read(api, FRIENDS | change, FRIENDS)
    assert (failed["code"], served["total"]) == (code, 2)
    assert failed["detail"].startswith(field)


async def test_request_is_limited_to_5000_members(api):
    half = {"board": "b", "members": [f"{number:0256}" for number in range(2_500)]}
    assert [len(each["missing"]) for each in await read(api, half, half)] == [2_500, 2_500]
    answer = await api.post("/v1/ranks", {"reads": [half, half, FRIENDS]})
    assert answer.code == "too_large"
    assert all(word in answer.body["detail"] for word in ("members", "5000"))


async def test_friends_are_shed_first_and_the_client_fails_over_if_nothing_is_served(api, tmp_path):
    set_delay(api, 0.3)
    try:
        async with running_api(tmp_path) as other, AsyncClient([api.url, other.url]) as game:
            await other.define("b", rule="sum")
            await other.post("/v1/boards/b/entries", {"member": "zoe", "add": 1})
            await page(other, "b")
            friends, ann = await game.read([FRIENDS, {"board": "b", "member": "ann"}])
            assert (friends.code, ann.rank) == ("busy", 3)
            (friends,) = await game.read([FRIENDS])
            assert friends.missing == ["dan", "cy"]
    finally:
        set_delay(api, 0)


async def test_client_returns_a_typed_result_per_read(api):
    async with AsyncClient(api.url) as game:
        written = await game.add("b", "ann", 0)
        ranks = [{"board": "b", "member": member} for member in ("ann", "zoe")]
        results = await game.read([{"board": "b"}, FRIENDS, *ranks, {"board": "x"}], after=written)
    assert [*map(type, results)] == [Page, Among, Rank, NotRanked, UnknownBoard]
    assert ([row.member for row in results[1]], results[2].score) == (["cy", "dan"], 5)
    assert isinstance(result_of(results[3].document, includes_after=False), TooStale)


async def test_cli_ranks_friends(api):
    output = await Cli(api).says("among", "b", "dan", "zoe", "cy")
    assert "not ranked: zoe" in " ".join(output.split())
    assert output.index("cy") < output.index("dan")
