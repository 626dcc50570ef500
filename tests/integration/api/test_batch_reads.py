"""A read in a batch has the result of the single route, and shares its cache or a script call."""

import asyncio
from itertools import product
from urllib.parse import urlencode

import pytest
import pytest_asyncio

from agent.ranks.reads import Ranks
from agent.ranks.sorted_sets import SortedSets
from agent.region.overload import Overload, Reads
from agent.scheduling import pace
from tests.integration.fixtures.api_rig import running_api
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

MEMBERS = [f"m{number:02}" for number in range(30)]


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory):
    async with running_api(tmp_path_factory.mktemp("batches")) as api:
        assert (await api.call("PUT", "/v1/profiles/m07", {"name": "Seven"})).status == 200
        yield api


@pytest.fixture(autouse=True)
def pages_never_expire(monkeypatch):
    monkeypatch.setattr("agent.api.page_cache.KEPT_MS", 3_600_000)


async def write(api, board, entries):
    """Write entries, wait until they are ranked, and return their position."""
    written = await api.post(f"/v1/boards/{board}/entries", {"entries": entries})
    position = written.body["position"]
    assert (await api.get(f"/v1/boards/{board}/entries?after={position}")).status == 200
    return position


async def fill(api, board, **definition):
    await api.define(board, rule="best", **definition)
    entries = [{"member": name, "score": at // 3, "data": [at]} for at, name in enumerate(MEMBERS)]
    await write(api, board, entries)


async def batch(api, reads, query="", **headers):
    response = await api.post(f"/v1/ranks{query}", {"reads": reads}, **headers)
    return response.body["reads"]


async def single(api, read):
    options = {name: str(value).lower() for name, value in read.items()}
    path = f"/v1/boards/{options.pop('board')}/entries"
    if "member" in options:
        path += f"/{options.pop('member')}"
    return (await api.get(f"{path}?{urlencode(options)}")).body


def without_times(result):
    return {name: value for name, value in result.items() if name not in ("as_of", "max_lag_ms")}


@pytest.mark.parametrize("ties", ["first", "shared"])
async def test_ranks_equal_single_reads(api, ties):
    bands = [{"name": "gold", "top": 5}]
    await fill(api, ties, ties=ties, windows=[{"name": "day"}, {"name": "all"}], bands=bands)
    members = ["m00", "m07", "m08", "m07", "m29", "nobody"]
    options = [{}, {"profiles": True}, {"previous": True}, {"window": "all"}, {"window": "nope"}]
    reads = [
        {"board": ties, "member": member, "neighbors": neighbors, **option}
        for member, neighbors, option in product(members, (0, 2, 11), options)
    ]
    expected = await asyncio.gather(*(single(api, read) for read in reads))
    assert {result.get("code") for result in expected} == {None, "not_ranked", "unknown_window"}
    assert [*map(without_times, await batch(api, reads))] == [*map(without_times, expected)]


async def test_ranks_with_neighbors_share_one_script_call(api, monkeypatch):
    await fill(api, "shared-call", ties="member")  # a tie of times would be read again
    steps_per_call, read = [], SortedSets.read

    def counted(sets, source, steps, **options):
        steps_per_call.append(len(steps))
        return read(sets, source, steps, **options)

    monkeypatch.setattr(SortedSets, "read", counted)
    await batch(api, [{"board": "shared-call", "member": name, "neighbors": 2} for name in MEMBERS])
    assert steps_per_call == [len(MEMBERS)]


@pytest.mark.parametrize("options", [{}, {"previous": True}, {"exact": True}, {"neighbors": 1}])
async def test_overload_allows_the_same_estimates_as_for_single_reads(api, monkeypatch, options):
    await fill(api, "far")
    estimated = []

    def record(method):
        def recorded(*arguments, **keywords):
            estimated.append(method)
            return method(*arguments, **keywords)

        return recorded

    monkeypatch.setattr(Ranks, "estimate", record(Ranks.estimate))
    monkeypatch.setattr(Ranks, "estimates", record(Ranks.estimates))
    monkeypatch.setattr(Overload, "gives_way", lambda _, reads: reads is Reads.FAR_RANKS)
    read = {"board": "far", "member": "m03", **options}
    await single(api, read)
    single_estimates = len(estimated)
    await batch(api, [read])
    assert len(estimated) == 2 * single_estimates


async def test_top_pages_share_the_cache_of_single_reads(api):
    await fill(api, "cached")
    reads = [{"board": "cached", "limit": 30, "profiles": each} for each in (False, True)]
    cached = [await single(api, reads[0]), *await batch(api, reads[1:])]
    profiles = {entry["member"]: entry["profile"] for entry in cached[1]["entries"]}
    assert profiles["m07"]["name"] == "Seven"
    position = await write(api, "cached", [{"member": "new", "score": 99}])

    expected = [*map(without_times, cached)]
    assert [*map(without_times, await batch(api, reads))] == expected
    assert [without_times(await single(api, read)) for read in reads] == expected
    assert without_times(*await batch(api, reads[:1], "?profiles=true")) == expected[1]
    for fresh in (
        await batch(api, reads, f"?after={position}"),
        await batch(api, reads, **{"Cache-Control": "no-cache"}),
        await batch(api, reads, Accept="application/msgpack"),
    ):
        assert [page["entries"][0]["member"] for page in fresh] == ["new", "new"]


async def test_ban_invalidates_a_page_that_a_batch_cached(api):
    await fill(api, "banned")

    async def leader():
        (page,) = await batch(api, [{"board": "banned", "limit": 1}])
        return page["entries"][0]["member"]

    cheater = await leader()
    await api.call("PUT", f"/v1/boards/banned/bans/{cheater}")

    async def is_hidden():
        return await leader() != cheater

    await eventually(is_hidden)


async def test_failed_page_does_not_affect_other_reads(api):
    await fill(api, "mixed")
    reads = [{"board": "unknown"}, {"board": "mixed"}, {"board": "mixed", "window": "nope"}]
    codes = [result.get("code") for result in await batch(api, reads)]
    assert codes == ["unknown_board", None, "unknown_window"]


async def test_merged_ranks_slow_background_work_like_single_ones(api):
    await fill(api, "paced")
    requests, reads = pace.requests.count, pace.reads.count
    await batch(api, [{"board": "paced", "member": name} for name in MEMBERS])
    assert (pace.requests.count - requests, pace.reads.count - reads) == (30, 30)
