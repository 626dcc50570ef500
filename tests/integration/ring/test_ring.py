"""Agent processes converge after a partition, and a late agent gets everything."""

from __future__ import annotations

import random

import aiohttp

from cluster.demo.check import check_everything
from cluster.demo.expected import Entry, Expectation
from cluster.local_ring.board_spec import BoardSpec
from cluster.local_ring.ring import LocalRing
from tests.integration.fixtures.local_ring_rig import add, define, ring_of, scores, send
from tests.waiting import eventually

# What a proxy refuses is looked for again soon; nothing else is changed.
SETTINGS = {"gossip": {"backoff_max_s": 0.5, "interval_s": 0.5}}
SUM = BoardSpec("b", "sum", ties="member")


async def shows(
    session: aiohttp.ClientSession, ring: LocalRing, expected: dict[str, dict[str, int]]
) -> None:
    """Wait until each agent shows exactly what is expected of it."""
    for name, want in expected.items():

        async def equal(name: str = name, want: dict[str, int] = want) -> bool:
            return await scores(session, ring[name]) == want

        await eventually(equal)


async def test_a_partition_has_exact_numbers_on_each_side_and_heals(
    session: aiohttp.ClientSession,
) -> None:
    async with LocalRing(("a", "b", "c"), links=True, settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        for name in ring.agents:
            await add(session, ring[name], "m", 1)
        await shows(session, ring, {name: {"m": 3} for name in "abc"})

        ring.cut_off("c")
        await add(session, ring["a"], "m", 10)
        await add(session, ring["b"], "m", 20)
        await add(session, ring["c"], "m", 500)
        await add(session, ring["c"], "only-c", -7)
        connected = {"m": 33}
        await shows(session, ring, {"a": connected, "b": connected})

        def logged(event: str) -> bool:
            return event in ring["c"].log.read_text()

        await eventually(lambda: ring.refused[1] > 0 and logged("exchange_failed"))
        await shows(session, ring, {"c": {"m": 503, "only-c": -7}})
        assert await scores(session, ring["a"]) == connected

        ring.heal()
        await shows(session, ring, {name: {"m": 533, "only-c": -7} for name in "abc"})
        await eventually(lambda: logged("exchange_works_again"))


async def test_a_late_joiner_gets_everything(session: aiohttp.ClientSession) -> None:
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, SUM)
        entries = [{"member": f"m{i}", "add": i} for i in range(3_000)]
        await send(session, ring["a"], "POST", "/v1/boards/b/entries", {"entries": entries})
        await add(session, ring["b"], "m7", 1)
        await send(session, ring["b"], "POST", "/v1/counters/c", {"by": 5})

        expectation = Expectation({"b": SUM})
        for i in range(3_000):
            expectation.count(Entry("b", f"m{i}", i, 0))
        expectation.count(Entry("b", "m7", 1, 0))
        expectation.counters["c"] = 5
        await ring.add("late")

        async def equal() -> bool:
            page = await send(session, ring["late"], "GET", "/v1/ring")
            if len(page["members"]) < 3:
                return False
            known = await send(session, ring["late"], "GET", "/v1/boards")
            if "b" not in {board["board"] for board in known["boards"]}:
                return False
            try:
                return (await check_everything(ring.agents.values(), expectation)).equal
            except aiohttp.ClientResponseError as error:
                if error.status != 503:
                    raise
                return False  # its board is still being filled

        await eventually(equal)


async def test_direct_readers_see_what_the_api_says_on_every_kind_of_board(
    session: aiohttp.ClientSession,
) -> None:
    specs = [
        BoardSpec(f"{rule}-{order}-{ties}", rule, order=order, ties=ties)
        for rule in ("sum", "best", "latest")
        for order in ("high", "low")
        for ties in ("first", "last", "shared", "member")
    ]
    expectation = Expectation({spec.name: spec for spec in specs})
    seeded = random.Random(7)
    async with LocalRing(("a", "b"), settings=SETTINGS) as ring:
        await define(session, ring, *specs)
        for name in ("a", "b"):
            entries = []
            for spec in specs:
                field = "add" if spec.rule == "sum" else "score"
                for _ in range(25):
                    member = seeded.choice(("ada", "bo", "\u00e9", "zoe", "\U0001f600", "x y/z"))
                    number = seeded.randint(0 if spec.rule == "best" else -3, 3) or 1
                    # Few scores and few minutes: many ties, within ticks and across them.
                    at_ms = 1_700_000_000_000 + 60_000 * seeded.randrange(3)
                    expectation.count(Entry(spec.name, member, number, at_ms))
                    entry = {"board": spec.name, "member": member, field: number, "at": at_ms}
                    entries.append(entry)
            await send(session, ring[name], "POST", "/v1/entries", {"entries": entries})

        async def equal() -> bool:
            return (await check_everything(ring.agents.values(), expectation)).equal

        await eventually(equal)


async def test_an_agent_whose_only_seed_is_itself_founds_a_ring(
    session: aiohttp.ClientSession,
) -> None:
    """So that all agents of a ring, also the first one, can have one list of seeds."""
    async with LocalRing((), settings=SETTINGS) as ring:
        agent = await ring.add("a", start=False)
        ring.change("a", "ring", "seeds", [agent.advertise])
        await ring.start("a")

        async def is_complete() -> bool:
            return bool((await ring_of(session, agent))["identity"]["complete"])

        await eventually(is_complete)
