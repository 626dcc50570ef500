"""Merged requests end as they would one after another in each shard."""

import asyncio
from collections import Counter
from contextlib import asynccontextmanager
from random import Random

import msgspec
import pytest

from agent.boards.definition import Definition, check
from agent.boards.rules.counting import BoardEntries
from agent.entry import BoardEntry, Entry
from agent.errors import Indefinite, Refused
from agent.limits import write_gap_max_s
from agent.region import merging
from agent.region.counting import WriteOptions, count_in
from agent.region.shard_client import CALLS_BYTES_MAX
from agent.region.writing import write
from agent.replica.board_changes import Define
from agent.service.counters import (
    AddToCounter,
    CounterAdd,
    ReadCounter,
    add_to_counter,
    read_counter,
)
from agent.service.dispatch import RankContext, dispatch, run_in
from agent.service.entries import WriteBoardEntries, write_entries_of_boards
from agent.service.tokens import LOOPBACK
from agent.shards import shard_of
from tests.integration.fixtures.sharded_ring_rig import sharded_rings

pytestmark = pytest.mark.virtual_time

BOARDS = {
    "sum": {"rule": "sum", "score": {"min": 0, "max": 20}},
    "kept": {"rule": "sum", "results": "keep", "windows": [{"name": "week"}]},
    "best": {"rule": "best", "score": {"min": 0, "max": 8}, "groups": [{"name": "clan"}]},
    "latest": {"rule": "latest"},
    "mean": {"rule": "mean"},
    "distinct": {"rule": "distinct", "members": "players"},
}
OPTIONS = WriteOptions("application/json", partial=False, replicated=False, token=None)
A, B = (next(f"m{n}" for n in range(99) if shard_of(b"m%d" % n, 4) == shard) for shard in (1, 2))


class Region:
    """Shard 0 receives all writes. `calls` lists what it sends to each shard."""

    def __init__(self, rings):
        self.rings, self.calls, self.fault = rings, [], None
        self.shards = [ring.agents["eu"].services for ring in rings]
        self.services = self.shards[0]
        object.__setattr__(self.services, "merger", merging.WriteMerger(self._count, len(rings)))

    async def _count(self, shard, by_board, options, requests):
        self.calls.append(call := {"shard": shard, "by_board": by_board, "requests": requests})
        call["task"] = asyncio.current_task()
        counted = call["counted"] = await count_in(
            self.services, shard, by_board, options, requests
        )
        if self.fault:
            await self.fault(shard)
        return counted

    async def define(self, name, definition):
        await self.services.queue.submit(
            Define(name, check(msgspec.convert(definition, Definition)))
        )
        for ring in self.rings:
            await ring.all(lambda agent: agent.queue.state.catalog.find(name))

    async def send(self, entries, *, partial=False):
        """Return each entry's result or error, or the whole request's error."""
        request = WriteBoardEntries(entries, partial=partial)
        try:
            result = await dispatch(self.services, LOOPBACK, write_entries_of_boards, request)
        except (Refused, Indefinite) as error:
            return error
        problems = {each.index: each.code for each in result.refused or ()}
        return [each or problems[index] for index, each in enumerate(result.entries)]

    def add(self, member, amount=1, board="counters", options=OPTIONS, **fields):
        by_board = [BoardEntries(board, [Entry(member, amount, **fields)], [0])]
        return write(self.services, self.services.merger, by_board, options, ())

    async def value(self, name):
        return (await dispatch(self.services, LOOPBACK, read_counter, ReadCounter(name))).value


@asynccontextmanager
async def region_of(folder, shards):
    async with sharded_rings(folder, ["eu"], shards) as rings:
        yield Region(rings)


def together(*requests):
    return asyncio.gather(*requests, return_exceptions=True)


def random_entry(random, round_, now_ms):
    board, number = random.choice([*BOARDS, "sum", "sum"]), random.choice([-2, 1, 1, 3, 3, 3, 9])
    fields = {"add" if board in ("sum", "kept", "mean") else "score": number}
    if board == "distinct":
        fields = {"actor": f"a{number}", "present": random.random() < 0.7}
    elif board == "kept" or random.random() < 0.4:
        fields |= {"key": f"k{random.randrange(2)}", "at": now_ms}
    if board == "best":
        fields["groups"] = {"clan": random.choice("xy")}
    member = "" if random.random() < 0.02 else f"m{round_ // 2}-{random.randrange(4)}"
    return BoardEntry(board=board, member=member, **fields)


def comparable(outcome):
    if isinstance(outcome, Refused):
        return outcome.code, outcome.detail, outcome.errors
    return [
        each if isinstance(each, str) else msgspec.structs.replace(each, counted_at="")
        for each in outcome
    ]


def deciding_order(calls, requests):
    """The (request, shard) pairs, in the order of the calls that ended them."""
    owners = {id(entry): n for n, (entries, _) in enumerate(requests) for entry in entries}
    for call in calls:
        if "counted" in call or call["requests"] == 1:
            numbers = {owners[id(entry)] for own in call["by_board"] for entry in own.entries}
            yield from ((number, call["shard"]) for number in sorted(numbers))


@pytest.mark.parametrize("shards", [1, 4])
async def test_merged_requests_equal_sequential_ones(tmp_path, shards):
    random, seen = Random(shards), Counter()
    async with region_of(tmp_path, shards) as region:
        for name, definition in BOARDS.items():
            await region.define(name, definition)
            await region.define(f"twin-{name}", definition)
        now_ms, shard_of_member = region.services.board_now_ms(), region.services.shards.of
        for round_ in range(40):
            sizes = random.choices((1, 2, 4), k=random.randrange(2, 14))
            requests = [
                ([random_entry(random, round_, now_ms) for _ in range(size)], random.random() < 0.3)
                for size in sizes
            ]
            region.calls.clear()
            outcomes = await asyncio.gather(*(region.send(e, partial=p) for e, p in requests))
            merged = [call for call in region.calls if call["requests"] > 1]
            seen.update("merged" if "counted" in call else "retried" for call in merged)
            order = [*deciding_order(region.calls, requests)]
            assert sorted(order) == sorted(
                {(n, shard_of_member(e.member)) for n, (own, _) in enumerate(requests) for e in own}
            )
            for number, shard in order:
                (entries, partial), outcome = requests[number], outcomes[number]
                part = {i: e for i, e in enumerate(entries) if shard_of_member(e.member) == shard}
                twins = [msgspec.structs.replace(e, board=f"twin-{e.board}") for e in part.values()]
                alone = await region.send(twins, partial=partial)
                if len(part) == len(entries):
                    assert comparable(outcome) == comparable(alone)
                elif not isinstance(alone, Refused):
                    assert comparable([outcome[index] for index in part]) == comparable(alone)
                elif not isinstance(outcome, Refused):
                    assert all(isinstance(outcome[index], str) for index in part)
                for each in [alone.code] if isinstance(alone, Refused) else alone:
                    seen[each if isinstance(each, str) else f"duplicate {each.duplicate}"] += 1
    assert {"merged", "retried", "key_conflict", "out_of_range", "duplicate True"} <= seen.keys()


@pytest.mark.parametrize("shards", [1, 4])
async def test_invalid_requests_leave_the_others_merged_and_count_once(tmp_path, shards):
    async with region_of(tmp_path, shards) as region:
        invalid = region.add(A, 0.5), region.add(A, board="unknown")
        outcomes = await together(*invalid, *(region.add(A) for _ in range(30)))
        assert [each.code for each in outcomes[:2]] == ["malformed", "unknown_board"]
        assert [each.answers[0].score["all"] for each in outcomes[2:]] == [*range(1, 31)]
        assert [call["requests"] for call in region.calls] == [31, 30, 1]
        counts = region.shards[1 % shards].counts
        assert (counts.accepted, counts.refused) == (30, 2)


async def test_rate_limit_applies_to_each_request(tmp_path):
    async with region_of(tmp_path, 4) as region:
        await region.define("slow", {"rule": "sum", "rate": {"per_member": 3, "per_s": 3600}})
        outcomes = await together(*(region.add(A, board="slow") for _ in range(5)))
        assert [getattr(each, "code", "") for each in outcomes] == [""] * 3 + ["rate_limited"] * 2
        assert region.shards[1].counts.rate_limited == 2


async def test_merged_writes_are_small_and_have_one_token(tmp_path):
    async with region_of(tmp_path, 4) as region:
        other, limit = msgspec.structs.replace(OPTIONS, token="other"), merging.SMALL_COST_MAX
        await together(*(region.add(A) for _ in range(limit + 7)), region.add(A, options=other))
        assert [call["requests"] for call in region.calls] == [limit, 7, 1]
        assert await region.value(A) == limit + 8


@pytest.mark.parametrize("key", ["\udce9", "k" * CALLS_BYTES_MAX], ids=["surrogate", "large"])
async def test_request_that_cannot_share_a_call_fails_alone(tmp_path, key):
    async with region_of(tmp_path, 4) as region:
        _, invalid, _ = await together(region.add(A), region.add(A, key=key), region.add(A))
        assert isinstance(invalid, Refused)
        assert await region.value(A) == 2


async def test_lost_response_is_not_repeated_and_delays_no_other_shard(tmp_path):
    async with region_of(tmp_path, 4) as region:
        lost = asyncio.Event()

        async def fault(shard):
            if shard == 1:
                await lost.wait()
                raise Indefinite("no response")

        region.fault = fault
        cancelled = asyncio.create_task(region.add(A))
        hung = together(region.add(A), region.add(A))
        await asyncio.gather(region.add(B), region.add(B))
        assert not hung.done()
        cancelled.cancel()
        lost.set()
        assert [type(each) for each in await hung] == [Indefinite] * 2
        assert (await region.value(A), await region.value(B)) == (3, 2)


async def test_writes_to_idle_shards_wait_for_no_timer(tmp_path):
    async with region_of(tmp_path, 4) as region:

        async def work(member):
            for total in range(1, 6):
                assert (await region.add(member)).answers[0].score["all"] == total

        clock = asyncio.get_running_loop().time
        began_s = clock()
        await asyncio.gather(*(work(f"m{number}") for number in range(16)))
        assert clock() - began_s < 0.001


@pytest.mark.parametrize("shards", [1, 4])
async def test_lone_writes_call_their_shard_without_a_task(tmp_path, shards):
    async with region_of(tmp_path, shards) as region:
        await region.add(A)
        assert (await region.add(A)).answers[0].score["all"] == 2
        with pytest.raises(Refused) as rejected:
            await region.add(A, 0.5)
        assert rejected.value.code == "malformed"
        assert (await region.add(A)).answers[0].score["all"] == 3
        is_direct = [call["task"] is asyncio.current_task() for call in region.calls]
        assert is_direct == [False, True, True, True]


async def test_bursts_after_lone_writes_are_merged_again(tmp_path):
    async with region_of(tmp_path, 1) as region:
        for size in (1, 1, 5, 5, 5):
            await together(*(region.add(A) for _ in range(size)))
        assert [call["requests"] for call in region.calls] == [1, 1, 1, 4, 5, 5]
        assert await region.value(A) == 17


@pytest.mark.parametrize("call_s", [0.01, 1])
async def test_writes_that_arrive_during_a_call_share_the_next_one(tmp_path, call_s):
    async with region_of(tmp_path, 4) as region:
        region.fault = lambda _: asyncio.sleep(call_s)
        writes = []
        for _ in range(4):
            writes.append(asyncio.create_task(region.add(A)))
            await asyncio.sleep(0.002)
        assert [call["requests"] for call in region.calls] == [1]
        await asyncio.sleep(min(call_s, write_gap_max_s(4)))  # a slow call is not awaited
        assert [call["requests"] for call in region.calls] == [1, 3]
        assert [(await each).answers[0].score["all"] for each in writes] == [1, 2, 3, 4]


async def test_counters_merge_and_older_shards_can_still_forward_them(tmp_path):
    async with region_of(tmp_path, 4) as region:
        services, request = region.services, AddToCounter(A, CounterAdd(2))
        await together(*(dispatch(services, LOOPBACK, add_to_counter, request) for _ in range(5)))
        assert [call["requests"] for call in region.calls] == [5]
        forwarded = await run_in(RankContext(services, LOOPBACK), 1, add_to_counter, request)
        assert forwarded.value == 12
