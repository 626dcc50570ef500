"""`api.ranks = "estimated"` on the agents and a reader of one region."""

import asyncio
import json
from contextlib import asynccontextmanager
from functools import partial

import pytest
import pytest_asyncio
from playwright.async_api import expect
from tallyring import AsyncClient

from tests.integration.clients.test_console import browser, page  # noqa: F401
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.console_rig import CHROMIUM
from tests.integration.fixtures.history_rig import running_history
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

TOTAL, FAR_RANK = 14_000, 13_000
FAR, NEAR = f"m{FAR_RANK}", "m9000"  # a member's name is its rank
ENTRIES = "/v1/boards/b/entries"
SETTINGS = {"ranks": "estimated", "rank_wait_s": 8.0}


async def fill(region):
    for first in range(1, TOTAL, 2_000):
        scores = {f"m{rank}": TOTAL + 1 - rank for rank in range(first, first + 2_000)}
        await region.enter("b", scores, "score", {name: {"country": "DE"} for name in scores})


async def define(region):
    windows = [{"name": "day"}, {"name": "all"}]
    await region.define("b", rule="best", windows=windows, groups=[{"name": "country"}])
    await fill(region)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def region(tmp_path_factory):
    async with running_history(tmp_path_factory.mktemp("estimated"), 2, **SETTINGS) as region:
        await define(region)
        await region.next_day()
        await fill(region)
        yield region


@pytest.fixture(params=[0, -1], ids=["agent", "reader"])
def url(region, request):
    return region.urls[request.param]


async def ok(region, url, path, body=None):
    status, document = await region.at_url(url, path, body)
    assert status == 200, document
    return document


async def once_estimated(read, select=lambda document: document):
    """The first response in which the selected part is an estimate; samples may have expired."""
    documents = []

    async def is_estimated():
        documents.append(await read())
        return select(documents[-1]).get("exact") is False

    await eventually(is_estimated)
    return documents[-1]


def assert_rows(answer, count, error):
    rows = sorted([answer, *answer["neighbors"]], key=lambda row: row["rank"])
    ranks = [int(row["member"][1:]) for row in rows]
    assert [row["rank"] for row in rows] == pytest.approx(ranks, rel=error)
    assert [row["score"] for row in rows] == [TOTAL + 1 - rank for rank in ranks]
    assert (len({row["rank"] for row in rows}), ranks) == (count, sorted(ranks))
    assert ranks[-1] - ranks[0] < 50
    assert (rows[count // 2]["member"], answer["exact"]) == (answer["member"], not error)


async def test_far_ranks_are_estimated_with_neighbors_and_after_a_write(region, url):
    entry = {"member": FAR, "score": TOTAL + 1 - FAR_RANK}
    position = (await ok(region, url, ENTRIES, entry))["position"]
    path = f"{ENTRIES}/{FAR}?neighbors=2&previous=true&after={position}"
    answer = await once_estimated(partial(ok, region, url, path))
    assert_rows(answer, 5, 0.01)
    assert answer["previous"]["rank"] == pytest.approx(FAR_RANK, rel=0.01)
    for query in ("exact=true", "group=country"):
        answer = await ok(region, url, f"{path}&{query}")
        assert_rows(answer, 5, 0)
        assert answer["previous"]["rank"] == FAR_RANK
    assert_rows(await ok(region, url, f"{ENTRIES}/{NEAR}?neighbors=2"), 5, 0)


async def test_each_read_of_a_batch_is_estimated_unless_it_is_exact(region, url):
    far = {"board": "b", "member": FAR, "compare": "previous"}
    reads = [far, far | {"member": NEAR}, far | {"exact": True}]
    reads += [read | {"neighbors": 1} for read in reads]
    read = partial(ok, region, url, "/v1/ranks", {"reads": reads})
    for at in (0, 3):
        answers = (await once_estimated(read, lambda batch, at=at: batch["reads"][at]))["reads"]
        for answer, error in zip(answers[at : at + 3], (0.01, 0, 0), strict=True):
            assert_rows(answer, 3 if at else 1, error)
            assert (answer["compared"]["state"] == "unavailable") == bool(error)


async def test_the_response_to_a_write_marks_an_estimated_rank(region, url):
    body = {"entries": [{"member": FAR, "score": 1}, {"member": NEAR, "score": 1}]}
    write = partial(ok, region, url, f"{ENTRIES}?rank=true", body)
    far, near = (await once_estimated(write, lambda written: written["entries"][0]))["entries"]
    assert far["rank"] == pytest.approx(FAR_RANK, rel=0.01)
    assert (near["rank"], near.get("exact")) == (9_000, None)
    far, _ = (await ok(region, url, f"{ENTRIES}?rank=true&exact=true", body))["entries"]
    assert (far["rank"], far.get("exact")) == (FAR_RANK, None)


async def test_the_client_gets_estimates_by_default(url):
    async with AsyncClient(url) as client:

        async def exactness():
            far = {"board": "b", "member": FAR}
            results = await client.read([far, far | {"exact": True}])
            return [each.exact for each in (await client.rank("b", FAR, around=1), *results)]

        await eventually(exactness, equals=[False, False, True])


async def test_ranks_stay_exact_with_one_shard(tmp_path):
    async with running_history(tmp_path, 1, **SETTINGS) as region:
        await define(region)
        for url in region.urls:
            assert_rows(await ok(region, url, f"{ENTRIES}/{FAR}?neighbors=2"), 5, 0)
            reads = {"reads": [{"board": "b", "member": FAR}]}
            assert_rows((await ok(region, url, "/v1/ranks", reads))["reads"][0], 1, 0)


@asynccontextmanager
async def estimating(region):
    """Keep the first shard's samples current; yields its URL."""
    url = region.urls[0]
    read = partial(ok, region, url, f"{ENTRIES}/{FAR}?neighbors=2")

    async def keep_reading():
        while True:
            await read()
            await asyncio.sleep(0.05)

    await once_estimated(read)
    async with asyncio.TaskGroup() as tasks:
        reading = tasks.create_task(keep_reading())
        yield url
        reading.cancel()


async def test_the_rank_command_shows_exact_ranks(region):
    async with estimating(region) as url:
        result = await Cli().call("rank", "b", FAR, "--json", "--url", url)
    assert_rows(json.loads(result.stdout), 5, 0)


@pytest.mark.skipif(CHROMIUM is None, reason="chromium is not installed")
async def test_the_console_shows_exact_ranks(region, page):  # noqa: F811
    async with estimating(region) as url:
        await page.goto(f"{url}/#/boards/b?member={FAR}")
        for rank in range(FAR_RANK - 5, FAR_RANK + 6):
            await expect(page.get_by_role("row", name=f"{rank:,} m{rank} ")).to_be_visible()
        await page.goto(f"{url}/#/player/{FAR}")
        await page.get_by_text("Details on b").click()
        await expect(page.get_by_text(f"m{FAR_RANK - 1} with")).to_have_count(2)
        places = page.get_by_role("row").filter(has_text=f"of {TOTAL:,}")
        await expect(places).to_contain_text([f"{FAR_RANK:,} of {TOTAL:,}"] * 2)
        await page.goto("about:blank")
