"""A response merged from several shards covers all of them, and never guesses a missing one."""

from types import SimpleNamespace

import msgspec
import pytest
import pytest_asyncio

from agent.service.admin import faulty, ring_changes, ring_merge, ring_response
from agent.service.dispatch import Missing
from cluster.commands.ring.commands import _confirmed
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.command_rig import Cli
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask
from tests.integration.shards.test_shards import session  # noqa: F401 -- a fixture
from tests.waiting import eventually

pytestmark = pytest.mark.asyncio(loop_scope="module")

IN_SHARD_0 = SimpleNamespace(services=SimpleNamespace(shards=SimpleNamespace(own=0)))


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def regions():
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 2}}
    async with LocalRing(["eu", "us"], settings=settings) as running:
        yield running


@pytest_asyncio.fixture(loop_scope="module")
async def views(regions, session):  # noqa: F811
    """The ring as each shard of `eu` reports it, once every lag is known."""
    parts = []

    async def are_known():
        urls = (f"{regions['eu'].url}/v1/ring?shard={shard}" for shard in (0, 1))
        documents = [(await ask(session, "GET", url))[1] for url in urls]
        parts[:] = [msgspec.convert(each, ring_response.RingAnswer) for each in documents]
        return (
            len(known := lags(ring_merge.merge_rings(IN_SHARD_0, None, parts))) == 5
            and None not in known
        )

    await eventually(are_known, poll_s=0.1)
    return parts


def lags(merged):
    return [each.lag_ms for each in (merged.ranks, *merged.members, *merged.matrix)]


async def test_lag_is_unknown_while_a_shard_is_unreachable(views):
    merged = ring_merge.merge_rings(IN_SHARD_0, None, [views[0], Missing.UNKNOWN])
    assert lags(merged) == [None] * 5
    assert [each.as_of for each in (merged.ranks, *merged.members)] == [None] * 3
    assert merged.unreachable_shards == [1]
    api = SimpleNamespace(get=lambda _path: msgspec.to_builtins(merged))
    assert _confirmed(api, "us", 0) == ["shard 1"]


async def test_lag_is_unknown_while_a_shard_has_not_met_a_region(views):
    views[1].members = [each for each in views[1].members if each.name == "eu"]
    views[1].matrix = []
    merged = ring_merge.merge_rings(IN_SHARD_0, None, views)
    assert [(each.name, each.lag_ms is None) for each in merged.members] == [
        ("eu", False),
        ("us", True),
    ]
    assert [each.lag_ms for each in merged.matrix] == [None, None]


async def test_progress_adds_up_over_shards(views):
    for view, filled, rows in zip(views, (10, 90), (3, 4), strict=True):
        view.ranks.filled, view.ranks.to_fill = filled, 100
        view.leaving = ring_response.LeavingAnswer(
            "draining", [ring_response.WaitAnswer("us", rows)]
        )
    views[1].ranks.lag_ms = views[1].ranks.as_of = None
    merged = ring_merge.merge_rings(IN_SHARD_0, None, views)
    assert (merged.ranks.filled, merged.ranks.to_fill, merged.ranks.lag_ms) == (100, 200, None)
    assert merged.leaving.waits_for == [ring_response.WaitAnswer("us", 7)]


async def test_a_removal_preview_lists_the_commits_of_every_shard(regions, views):
    preview = await Cli(regions["eu"]).answers("ring", "remove", "us", "--force", "--dry-run")
    incarnations = {
        inc
        for view in views
        for each in view.members
        if each.name == "us"
        for inc in each.incarnations
    }
    assert len(incarnations) == 2
    assert {each["incarnation"] for each in preview["holdings"]} == incarnations

    known = msgspec.convert(preview, ring_changes.AgentChangeAnswer)
    merged = ring_changes.merge_changes(None, None, [known, Missing.EMPTY])
    assert "shard 1 does not know" in merged.says[-1]


async def test_dismiss_lists_the_values_of_every_shard():
    values = [faulty.ImpossibleValue("cup", name, "up", (1, 0), "us", "us") for name in "ab"]
    parts = [faulty.DismissAnswer([value], dry_run=True) for value in values]
    assert faulty.merge_dismissals(None, None, parts).dismissed == values


async def test_only_the_members_shard_decides_a_discount(regions, session):  # noqa: F811
    eu = regions["eu"]
    for member in ("a", "b", "c", "d"):
        await ask(session, "POST", f"{eu.url}/v1/counters/{member}", {"by": 7})
        for url in eu.urls:
            body = {"board": "counters", "member": member, "agent": "eu", "dry_run": True}
            status, response = await ask(session, "POST", f"{url}/v1/ring/discount", body)
            assert (status, response["discounted"]) == (200, {"all": 7})
