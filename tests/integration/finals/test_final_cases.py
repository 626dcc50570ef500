"""Final standings stay right, or report that they are not, on a ring of three regions."""

from functools import partial

import pytest
import pytest_asyncio

from cluster.commands.finals.export import verify
from tests.integration.fixtures.barrier import settled
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.final_cases_rig import (
    POLL_S,
    override,
    payable,
    problems,
    read_standings,
    standings,
)
from tests.integration.fixtures.regions_rig import REGIONS, at
from tests.integration.fixtures.sharded_finals_rig import ranked, rows, running_finals
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")
DEADLINE = {"certify_after": "1h"}


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def finals():
    async with running_finals(REGIONS, 1) as running:
        yield running


async def test_override_by_a_minority_conflicts_with_the_deadline_certificate(finals):
    majority, minority = {"ann": 9, "bob": 7}, {"cy": 5, "di": 3}
    await finals.board("isolated", window=DEADLINE)
    async with finals.parted("c"):
        await finals.play("a", "isolated", majority)
        await finals.play("c", "isolated", minority)
        day = await finals.next_day()
        for name in ("a", "b"):
            final = await finals.final(name, "isolated", day)
            assert (final["certificate"]["mode"], rows(final)) == ("deadline", ranked(majority))
        assert rows(await override(finals, "c", "isolated", day, "a", "b")) == ranked(minority)

    async def has_conflict(name):
        return (await finals.final(name, "isolated", day))["conflict"]

    for name in REGIONS:
        await eventually(partial(has_conflict, name), poll_s=POLL_S)
        assert await payable(finals, name, "isolated") == []
    assert (await finals.certify("a", "isolated", day, revise=True))[0] == 200
    for name in REGIONS:
        final = await finals.final(name, "isolated", day, version=2)
        assert (rows(final), final["conflict"]) == (ranked(majority | minority), False)
        assert await payable(finals, name, "isolated") == [2]


async def test_name_of_a_certified_season_cannot_be_used_again(finals):
    def with_season(name):
        bounds = {"start": at(days=finals.days, hours=1), "end": at(days=finals.days, hours=3)}
        return {"rule": "sum", "windows": [{"name": "all"}, {"name": name, **bounds}]}

    await finals.define("seasons", **with_season("season:cup"))
    await finals.set_clock(at(days=finals.days, hours=2))
    await finals.play("a", "seasons", {"ann": 9})
    await finals.next_day()
    first = standings(await finals.final("a", "seasons", "season:cup"))
    await finals.update("seasons", windows=[{"name": "all"}])

    again = with_season("season:cup") | {"ties": "member"}
    status, problem = await finals.ask("a", "PUT", "/v1/boards/seasons", again)
    assert 400 <= status < 500, problem
    assert "season:cup" in problem["detail"]
    assert "name" in f"{problem['detail']} {problem.get('hint')}"
    await finals.define("seasons", **with_season("season:cup2"))
    assert await read_standings(finals, "a", "seasons", "season:cup") == first
    assert await payable(finals, "a", "seasons") == [0]


async def test_season_that_is_added_again_during_a_partition_has_two_lists(finals, tmp_path):
    def with_season():
        bounds = {"start": at(days=finals.days, hours=1), "end": at(days=finals.days, hours=3)}
        return {"rule": "sum", "windows": [{"name": "all"}, {"name": "season:cup", **bounds}]}

    await finals.define("twice", **with_season())
    await finals.set_clock(at(days=finals.days, hours=2))
    await finals.play("a", "twice", {"ann": 9})
    async with finals.parted("c"):
        await finals.next_day()
        first = standings(await override(finals, "a", "twice", "season:cup", "c"))
        for body in ({"rule": "sum", "windows": [{"name": "all"}]}, with_season()):
            await finals.send("c", "PATCH", "/v1/boards/twice", body)
    await settled(finals.ring)
    await finals.set_clock(at(days=finals.days, hours=2))
    second = {f"m{number}": number + 1 for number in range(1_001)}  # more than one chunk
    await finals.play("c", "twice", second)
    await finals.next_day()

    async def offered(name):
        feed = await finals.send(name, "GET", "/v1/finals?board=twice")
        return [item["window"] for item in feed["finals"] if item["current"]]

    async def count(name):
        return len(await offered(name))

    for name in REGIONS:
        await eventually(partial(count, name), equals=2, poll_s=POLL_S)
        plain, other = sorted(await offered(name))
        assert plain == "season:cup"
        assert standings(await finals.final(name, "twice", plain)) == first
        final = await finals.final(name, "twice", other, "limit=3")
        assert (final["window"], rows(final)) == (other, ranked(second)[:3])
        assert (await finals.listed(name, "twice", other))["final"]["members"] == len(second)
    export = tmp_path / "second.jsonl"
    await Cli(finals.ring["b"]).says("final", "twice", other, "--output", export)
    assert verify(export).header.hash == final["certificate"]["hash"]


@pytest.mark.parametrize(
    ("board", "method", "path", "change"),
    [
        ("banned", "PUT", "/v1/bans/banned", {"banned": True}),
        ("erased", "DELETE", "/v1/members/erased", {"member": None}),
    ],
    ids=["ban", "erasure"],
)
async def test_cached_page_is_replaced_after_moderation(finals, board, method, path, change):
    await finals.board(board)
    await finals.play("a", board, {board: 9, "bob": 7})
    day = await finals.next_day()
    winner = (await finals.final("a", board, day))["entries"][0]
    url = f"{finals.ring['a'].url}/v1/boards/{board}/windows/{day}/final"

    async def revalidate(tag):
        async with finals.session.get(url, headers={"If-None-Match": tag}) as response:
            page = await response.json() if response.status == 200 else None
            return response.status, response.headers["ETag"], page

    async def is_cacheable():  # the tag may change until all agents' certificates have arrived
        return len((await finals.final("a", board, day))["certificate"]["certified_at"]) == 3

    await eventually(is_cacheable, poll_s=POLL_S)
    _, cached, _ = await revalidate('"none"')
    assert (await revalidate(cached))[0] == 304
    await finals.send("a", method, path, {} if method == "PUT" else None)
    status, tag, page = await revalidate(cached)
    assert (status, tag != cached) == (200, True)
    assert page["entries"][0].items() >= (winner | change).items()


async def test_restore_during_an_outage_certifies_by_deadline_or_names_the_remedy(finals):
    await finals.board("restored", window=DEADLINE)
    await finals.play("a", "restored", {"ann": 9})
    await settled(finals.ring)
    backup, config = finals.ring.folder / "b.backup", ("--config", finals.ring["b"].config)
    await Cli().says("backup", backup, *config)
    await finals.kill("c")
    try:
        await finals.ring.stop("b")
        await Cli().says("restore", backup, *config)
        await finals.start("b")
        day = await finals.next_day()

        async def is_certified_or_explained():
            status, final = await finals.get("b", "restored", day)
            if status == 200:
                return rows(final) == [("ann", 9)]
            # "c is down" alone does not explain it, because the deadline covers that.
            return await problems(finals, "b", r"(certif|final|clos).*(remove|--without|start)")

        await eventually(is_certified_or_explained, poll_s=0.5)
    finally:
        await finals.start("c")
