"""A full rebuild serves each window as soon as it is complete, and never a part of one."""

from collections import Counter
from copy import deepcopy
from random import Random
from types import SimpleNamespace

import pytest
from tallyring import Rebuilding, UnknownWindow
from tallyring.redis import AsyncReader

from agent.boards.windows.spec import WindowSpec
from agent.errors import Unavailable
from agent.projection import backfill, outlook
from agent.projection.conditional_writer import ConditionalWriter
from agent.projection.rebuild_queue import RebuildQueue
from agent.projection.status import Phase
from agent.ranks.keys import Keys, watermark_in
from tests.integration.fixtures.api_rig import running_api
from tests.integration.fixtures.projection_rig import rig
from tests.waiting import eventually

KEYS = Keys()
DAY_MS = 86_400_000
SIZES = {"large": 240, "medium": 120, "small": 1}
OLDEST, YESTERDAY, TODAY = DAYS = "day:2025-10-09", "day:2025-10-10", "day:2025-10-11"


@pytest.fixture(autouse=True)
def small_slices(monkeypatch):
    monkeypatch.setattr(backfill, "SCAN_CELLS_MAX", 50)
    monkeypatch.setattr(backfill, "SCAN_CHUNKS", 2)


@pytest.fixture
def held(monkeypatch):
    """Boards whose backfills stop the queue when they reach its front."""
    boards, next_filling = set(), RebuildQueue.next_filling

    def unless_held(queue):
        filling = next_filling(queue)
        return None if filling and filling.id[0] in boards else filling

    monkeypatch.setattr(RebuildQueue, "next_filling", unless_held)
    return boards


def three_days(agent):
    """Fill three days of each board; returns the scores by window."""
    windows = {}
    for board in SIZES:
        agent.define(board, rule="sum", windows=(WindowSpec("day"),))
    for number, day in enumerate(DAYS):
        agent.at_ms += DAY_MS * bool(number)
        for board, size in SIZES.items():
            windows[board, day] = {f"p{each}": each + number + 1 for each in range(size)}
            agent.add(board, windows[board, day])
    return windows


def after_each_change(monkeypatch, callback):
    apply = ConditionalWriter._apply

    async def observed(*arguments):
        await apply(*arguments)
        await callback()

    monkeypatch.setattr(ConditionalWriter, "_apply", observed)


async def read(agent, board, window):
    """A window's scores, or None while it is rebuilding."""
    try:
        return await agent.scores(board, window)
    except Unavailable as error:
        if error.code != "rebuilding":
            raise
    return None


async def read_directly(reader, board, window):
    try:
        page = await reader.top(board, window=window, limit=1_000)
    except Rebuilding:
        return None
    except UnknownWindow:
        return {}
    return {entry.member: entry.score for entry in page.entries}


@pytest.mark.parametrize("seed", range(2))
async def test_every_read_is_right_or_rebuilding(server, tmp_path, monkeypatch, seed):
    random, outcomes = Random(seed), Counter()
    async with (
        rig(tmp_path / "eu", server.url, details=bool(seed % 2), check_s=0.5) as agent,
        AsyncReader(server.url, clock=lambda: agent.at_ms / 1_000) as reader,
    ):
        scores = three_days(agent) | {("small", "day:2025-10-08"): {}}
        history = {agent.committer.state.lsn: deepcopy(scores)}

        async def lose_watermark():
            """What remains is wrong, and includes a window that the database does not have."""
            await agent.redis.delete(KEYS.watermark)
            meta = await agent.redis.hgetall(KEYS.meta("small", TODAY))
            await agent.redis.hset(KEYS.meta("small", "day:2025-10-08"), mapping=meta)
            for window in scores:
                await agent.redis.zadd(KEYS.board(*window), {"stranger": 1})

        faults = [agent.redis.flushall, lose_watermark]

        async def check():
            watermark = watermark_in(await agent.redis.hgetall(KEYS.watermark))
            results = [(each, await read_directly(reader, *each)) for each in scores]
            if random.random() < 0.2:  # these reads also reorder the queue
                window = random.choice([*scores])
                results.append((window, await read(agent, *window)))
            served = {window: result for window, result in results if result is not None}
            for window, result in served.items():
                least, most = history[watermark.lsn][window], scores[window]
                assert least.keys() <= result.keys() <= most.keys()
                assert all(least.get(name, 0) <= result[name] <= most[name] for name in result)
            outcomes[len(served)] += 1
            if random.random() < 0.2:
                board, member = random.choice([*SIZES]), f"p{random.randrange(300)}"
                agent.add(board, {member: 7})
                scores[board, TODAY][member] = scores[board, TODAY].get(member, 0) + 7
                history[agent.committer.state.lsn] = deepcopy(scores)
            if faults and len(served) > 4 and ("small", TODAY) in served:
                await faults.pop(random.randrange(len(faults)))()

        after_each_change(monkeypatch, check)
        async with agent.projecting():
            await eventually(lambda: not faults and outcomes[len(scores)])
    assert {0, 2, len(scores)} < outcomes.keys()


@pytest.mark.parametrize("requested", [[], [("large", OLDEST)]])
async def test_requested_windows_precede_open_and_past_ones(agent, monkeypatch, requested):
    windows, served = three_days(agent), []

    async def observe():
        waiting = [each for each in windows if each not in served]
        served.extend([each for each in waiting if await agent.redis.exists(KEYS.meta(*each))])
        for window in requested if served else ():
            await read(agent, *window)

    after_each_change(monkeypatch, observe)
    async with agent.projecting():
        await agent.in_phase(Phase.FOLLOWING)
    first, *others = [(board, day) for day in DAYS[::-1] for board in ("small", "medium", "large")]
    assert served == [first, *requested, *(each for each in others if each not in requested)]


async def test_an_interrupted_rebuild_keeps_its_complete_windows(agent, held):
    windows = three_days(agent)
    held.add("large")
    async with agent.projecting():
        await eventually(lambda: read(agent, "medium", TODAY), equals=windows["medium", TODAY])
    async with agent.projecting():
        await agent.holding()
        await agent.moving(3)
        assert agent.projector.status().phase == Phase.REBUILDING
        assert await read(agent, "medium", TODAY) == windows["medium", TODAY]
        assert await read(agent, "large", TODAY) is None
        held.clear()
        await agent.in_phase(Phase.FOLLOWING)
        assert {each: await read(agent, *each) for each in windows} == windows
    assert agent.projector.status().counts.refilled == sum(map(len, windows.values()))


async def test_the_remaining_time_follows_the_rate_so_far(agent, held, monkeypatch):
    clock = SimpleNamespace(monotonic=lambda: 0)
    monkeypatch.setattr(outlook, "time", clock)
    monkeypatch.setattr(outlook, "WINDOW_MEMBERS", 0)
    monkeypatch.setattr(backfill, "COUNT_S", 0)  # one window per slice, as on a busy machine
    three_days(agent)
    held.add("large")
    async with agent.projecting():
        await eventually(lambda: agent.projector.serves(("medium", TODAY)))
        await eventually(lambda: agent.projector.status().refill_total is not None)
        status = agent.projector.status()
        assert (status.refill_done, status.refill_total) == (121, 1_083)
        assert agent.projector.outlook() == (4, ["large"], ["medium", "small"], None, None)
        clock.monotonic = lambda: 121  # one member per second
        assert agent.projector.outlook()[-2:] == (240, 962)


async def test_a_finished_board_takes_reads_and_writes_while_another_waits(tmp_path, held):
    async with running_api(tmp_path) as api:

        async def readiness():
            kinds = "reads", "ranks", "current"
            return [(await api.call("GET", f"/readyz?for={each}")).status for each in kinds]

        for board, size in SIZES.items():
            await api.call("PUT", f"/v1/boards/{board}", {"rule": "sum"})
            entries = [{"member": f"p{each}", "add": 1} for each in range(size)]
            await api.call("POST", f"/v1/boards/{board}/entries", {"entries": entries})
        held.add("large")
        await api.redis.flushall()
        await eventually(readiness, equals=[200, 503, 503])
        path = "/v1/boards/medium/entries"
        written = await api.call("POST", path, {"member": "ann", "add": 5})
        rank = await api.call("GET", f"{path}/ann?after={written.body['position']}")
        assert (rank.body["rank"], rank.body["total"]) == (1, 121)
        # Reading the held board moves it ahead of any other that is still waiting.
        await eventually(lambda: api.services.projector.serves(("counters", "all")))
        assert (await api.call("GET", "/v1/boards/large/entries")).code == "rebuilding"
        ring = (await api.call("GET", "/v1/ring")).body
        assert (ring["ranks"]["state"], ring["ranks"]["unserved"]) == ("rebuilding", ["large"])
        assert "served for 3 of 4 boards; waiting for large" in ring["problems"][0]["what"]
        held.clear()
        await eventually(readiness, equals=[200, 200, 200])
        assert (await api.call("GET", "/v1/boards/large/entries")).body["total"] == 240
