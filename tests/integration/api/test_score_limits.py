"""Scores outside a board's range: headroom, the clamping alarm, and rejected redefinitions."""

from functools import partial

import aiohttp
import pytest

from agent.boards.definition import Definition, ScoreRange, check
from agent.boards.windows.spec import WindowSpec
from agent.projection import clamping
from agent.ranks.reads import Cursor
from agent.repair.redis_compare import WindowComparer, compare_keys
from agent.replica.board_changes import Define
from agent.service.boards import score_limits
from agent.shards import shard_of
from cluster.local_ring.ring import LocalRing
from tests.alarms import alarms_of, following_advice
from tests.integration.fixtures.api_rig import page, running_api
from tests.integration.fixtures.local_ring_rig import SETTINGS, ask
from tests.integration.fixtures.projection_rig import KEYS, rig
from tests.waiting import eventually

pytestmark = pytest.mark.virtual_time

KEY, META = KEYS.board("points", "all"), KEYS.meta("points", "all")


async def direct_scores(agent):
    b = int(await agent.redis.hget(META, "b"))
    rows = await agent.redis.zrevrange(KEY, 0, -1, withscores=True)
    return [(member.decode(), int(composite) >> b) for member, composite in rows]


@pytest.mark.parametrize("window", ["all", "day", "last:7d"])
@pytest.mark.parametrize(("order", "sign"), [("high", 1), ("low", -1)])
async def test_totals_merged_beyond_the_range_rank_exactly(agent, tmp_path, window, order, sign):
    windows = (WindowSpec(window),)
    agent.define("points", rule="sum", order=order, score=ScoreRange(-100, 100), windows=windows)
    async with rig(tmp_path / "us", agent.rank_store.url, agent="us-1") as us, agent.projecting():
        us.pull(agent)
        for region in (agent, us):
            for member, amount in (("bob", 70), ("ann", 90), ("cy", 70), ("di", 1)):
                region.add("points", {member: sign * amount})
        await agent.projected("points")
        placed = agent.placed("points")
        before = (await agent.ranks.page(placed, 0, 4)).entries
        agent.pull(us)
        await agent.projected("points")
        rows = (await agent.ranks.page(placed, 0, 4)).entries
        expected = [("ann", 180), ("bob", 140), ("cy", 140), ("di", 2)]
        assert [(row.member, sign * row.score) for row in rows] == expected
        assert [row.reached_ms for row in rows] == [row.reached_ms for row in before]
        for row, following in ((rows[1], rows[2:]), (before[2], rows[3:])):
            cursor = Cursor(row.composite, row.member.encode(), backward=False)
            assert (await agent.ranks.page_from(placed, cursor, 4)).entries == following
        assert agent.projector.alarms() == {}


async def test_a_set_clamped_by_an_earlier_version_is_repaired(agent):
    agent.define("points", rule="sum")
    agent.add("points", {"ann": 180, "bob": 140})
    agent.define("points", rule="sum", score=ScoreRange(0, 100))
    async with agent.projecting():
        await agent.projected("points")
    await agent.redis.hset(META, "b", 46)
    await agent.redis.zadd(KEY, {"ann": 127 << 46, "bob": (127 << 46) + 1})
    assert await direct_scores(agent) == [("bob", 127), ("ann", 127)]
    async with agent.projecting():
        await agent.serving({"ann": 180, "bob": 140})
    async with agent.projecting():  # a restart adopts the wide set
        agent.add("points", {"cy": 3})
        await agent.projected("points")
        assert await direct_scores(agent) == [("ann", 180), ("bob", 140), ("cy", 3)]
        client, log = agent.rank_store.reads, agent.committer.state.log
        result = await WindowComparer(
            agent.async_store, client, agent.placed("points"), log
        ).compare_all()
        assert (result.members, result.count, result.unsettled) == (3, 0, 0)
        windows = agent.projector.windows
        assert await compare_keys(client, windows.find(("points", "all")), windows) == []


@pytest.mark.parametrize(("window", "sign"), [("all", 1), ("all", -1), ("last:7d", 1)])
async def test_the_alarm_lasts_while_a_score_is_clamped(agent, monkeypatch, window, sign):
    monkeypatch.setattr(clamping, "MEMBERS_PER_CHECK", 2)
    board = {"rule": "sum", "windows": (WindowSpec(window),)}
    agent.define("points", **board)
    limit = agent.placed("points").encoding.score_limit
    agent.define("points", ties="shared", **board)
    agent.add("points", dict.fromkeys("abcde", sign * limit) | {"over": sign * (limit + 1)})
    agent.define("points", **board)
    async with agent.projecting():
        await eventually(lambda: "scores_clamped" in agent.projector.alarms())
        agent.ban("over")
        await eventually(lambda: not agent.projector.alarms())
        agent.lift("over")
        await eventually(lambda: "scores_clamped" in agent.projector.alarms())
        agent.define("points", ties="shared", **board)
        await eventually(lambda: not agent.projector.alarms())


async def test_a_family_is_widened_for_totals_beyond_its_range(tmp_path, monkeypatch):
    monkeypatch.setattr(clamping, "MEMBERS_PER_CHECK", 2)
    async with running_api(tmp_path) as api:
        await api.define("t.*", rule="sum", ties="shared")
        for board, member, amount in (("a", "al", 1), ("z", "bob", 140), ("z", "ann", 180)):
            await api.post(f"/v1/boards/t.{board}/entries", {"member": member, "add": amount})
        narrow = Definition(rule="sum", score=ScoreRange(0, 100))
        await api.queue.submit(Define("t.*", check(narrow)))  # as a peer without these scores can

        async def scores():
            rows = (await api.get("/v1/boards/t.z/entries")).body.get("entries", ())
            return [(row["member"], row["score"]) for row in rows]

        await api.post("/v1/boards/t.z/entries?rank=true", {"member": "cy", "add": 2})
        await eventually(scores, equals=[("ann", 180), ("bob", 140), ("cy", 2)])
        assert "scores_clamped" not in api.services.projector.alarms()


@pytest.mark.parametrize(
    ("advice", "score_max", "remedy"),
    [
        ("Widen score.min and score.max", 100, {"score": {"min": 0, "max": 10**6}}),
        ("if that is rejected, use ties 'shared'", None, {"ties": "shared"}),
    ],
)
async def test_a_redefinition_restores_the_order(tmp_path, advice, score_max, remedy):
    scores = {"ann": 2 * 10**5, "bob": 3 * 10**5} if score_max else {"ann": 10**9, "bob": 2 * 10**9}
    async with running_api(tmp_path) as api:
        await api.define("b", rule="sum", ties="shared")
        for member, amount in scores.items():
            await api.post("/v1/boards/b/entries", {"member": member, "add": amount})
        narrow = Definition(rule="sum", score=score_max and ScoreRange(0, score_max))
        await api.queue.submit(Define("b", check(narrow)))  # as a peer without these scores can
        async with following_advice("scores_clamped", advice, partial(alarms_of, api.services)):
            if score_max is None:  # the default range is already the widest with timed ties
                wider = {"rule": "sum", "score": {"min": 0, "max": scores["bob"]}}
                assert (await api.call("PUT", "/v1/boards/b", wider)).code == "tie_budget"
            await api.define("b", rule="sum", **remedy)
        rows = (await page(api, "b"))["entries"]
        assert [(row["member"], row["score"]) for row in rows] == [*scores.items()][::-1]


@pytest.mark.parametrize("window", ["all", "day", "last:7d"])
async def test_a_redefinition_must_not_clamp_a_score(tmp_path, monkeypatch, window):
    monkeypatch.setattr(score_limits, "PAGE_CELLS", 1)
    board = {"rule": "best", "windows": [{"name": window}]}
    async with running_api(tmp_path) as api:
        await api.define("b", ties="shared", **board)
        for member, score in (("al", 1), ("bob", 300_000_000), ("ann", 900_000_000)):
            await api.post("/v1/boards/b/entries", {"member": member, "score": score})
        for query in ("", "?preview=true"):
            lower = board | {"score": {"min": 0, "max": 1000}}
            rejected = await api.call("PUT", f"/v1/boards/b{query}", lower)
            assert (rejected.status, rejected.code) == (409, "board_conflict")
        default_ties = await api.call("PUT", "/v1/boards/b", board)
        assert default_ties.status == (409 if window == "all" else 200)  # others have headroom
        if window != "day":  # which may have ended by now
            ranked = [entry["member"] for entry in (await page(api, "b"))["entries"]]
            assert ranked == ["ann", "bob", "al"]


@pytest.mark.slow
@pytest.mark.real_time  # it starts agent processes
async def test_limits_apply_across_shards():
    settings = {**SETTINGS, "ring": {**SETTINGS["ring"], "shards": 2}}
    names = [[n for n in "abcdefghijkl" if shard_of(n.encode(), 2) == shard] for shard in (0, 1)]
    scores = {names[1][0]: 900, names[1][1]: 300, names[0][0]: 50, names[1][2]: 7}
    async with LocalRing(["eu"], settings=settings) as ring, aiohttp.ClientSession() as session:
        url = f"{ring['eu'].url}/v1/boards/b"
        board = {"rule": "best", "score": {"min": 0, "max": 10_000}}
        assert (await ask(session, "PUT", url, board))[0] == 200
        for member, score in scores.items():
            entry = {"member": member, "score": score}
            assert (await ask(session, "POST", f"{url}/entries", entry))[0] == 200
        status, _ = await ask(session, "PUT", url, board | {"score": {"min": 0, "max": 100}})
        assert status == 200

        async def ranks_are_exact():  # only shard 1 has a wide set
            rows = [(await ask(session, "GET", f"{url}/entries/{name}"))[1] for name in scores]
            return [(row.get("rank"), row.get("score")) for row in rows] == [
                *enumerate(scores.values(), 1)
            ]

        await eventually(ranks_are_exact)
        _, first = await ask(session, "GET", f"{url}/entries?limit=1")
        _, rest = await ask(session, "GET", f"{url}/entries?cursor={first['next']}")
        assert [row["score"] for row in rest["entries"]] == [300, 50, 7]

        assert (await ask(session, "PUT", f"{url}2", {"rule": "best", "ties": "shared"}))[0] == 200
        await ask(session, "POST", f"{url}2/entries", {"member": names[1][0], "score": 900_000_000})
        status, problem = await ask(session, "PUT", f"{url}2", {"rule": "best"})
        assert (status, problem["code"]) == (409, "board_conflict")
