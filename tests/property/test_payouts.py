"""A payout job that stops at any step pays each member its prize in the newest version.

Both clients' consumers run against modeled regions, whose feeds differ in content and order. A step
is a request, a store call or a payment. A member's prize is its certified score.
"""

import json
import random
import subprocess
from collections import Counter
from contextlib import ExitStack
from hashlib import sha256
from itertools import count

import pytest
from tallyring import Finals, TallyringError
from tallyring.answers import answer
from tallyring.consumer import StoreCall, consume

from tests.integration.fixtures.node_rig import NODE, needs_node
from tests.unit.client_types import FOLDER

MEMBERS = ("ann", "bob", "cy", "a/b")
WINDOWS = ("day:1", "day:2")
RUNS = 5
UNLIMITED = -1
EMPTY = {"store": {}, "payments": {}}


class Stopped(Exception):
    pass


async def python_job(feed, store, payments, steps):
    store, payments = dict(store), dict(payments)

    def step():
        nonlocal steps
        if (steps := steps - 1) == -1:
            raise Stopped

    async def finals(cursor, **_):
        step()
        start = next((at for at, item in enumerate(feed, 1) if item["cursor"] == cursor), 0)
        items = feed[start : start + 2]
        following = items[-1]["cursor"] if items else cursor
        return answer(Finals, {"finals": [item["final"] for item in items], "next": following})

    async def pages(final):
        for page in next(item["pages"] for item in feed if item["final"]["id"] == final.id):
            step()
            yield page

    outcome = "finished"
    try:
        async for each in consume("job", None, finals, pages):
            step()
            if isinstance(each, StoreCall):
                each.result = each.run(store)
            else:
                due, paid = (row.score if row else 0 for row in (each.row, each.previous))
                payment = [each.final.window, each.member, due - paid]
                payments[each.key] = [*payments.get(each.key, []), payment]
    except Stopped:
        outcome = "stopped"
    except TallyringError:
        outcome = "error"
    return {"store": store, "payments": payments, "outcome": outcome}


@pytest.fixture(
    scope="module",
    params=[
        ["python"],
        pytest.param(["node"], marks=[needs_node, pytest.mark.slow]),
        pytest.param(["python", "node"], marks=[needs_node, pytest.mark.slow]),
    ],
    ids="+".join,
)
def run(request):
    """Run the job for up to `steps` steps. With two clients, they take turns on one store."""
    with ExitStack() as stack:
        if "node" in request.param:
            pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
            node = stack.enter_context(
                subprocess.Popen([NODE, FOLDER / "test/payout-job.js"], **pipes)
            )

        async def run_job(state, feed, steps=UNLIMITED):
            job = {"feed": feed, "steps": steps, **{name: state[name] for name in EMPTY}}
            turn = state.get("turn", 0)
            if request.param[turn % len(request.param)] == "python":
                return await python_job(**job) | {"turn": turn + 1}
            print(json.dumps(job), file=node.stdin, flush=True)
            return json.loads(node.stdout.readline()) | {"turn": turn + 1}

        yield run_job


def feed_of(prizes, listed, banned=()):
    """The feed of a region that lists these (window, version) pairs.

    A cursor names everything up to its item, so a region with another order starts over.
    """
    feed = []
    for at, (window, version) in enumerate(listed, 1):
        rows = [
            {"rank": rank, "member": member, "score": prize, "banned": member in banned}
            for rank, (member, prize) in enumerate(prizes[window, version].items(), 1)
        ]
        final = {
            "board": "xp",
            "generation": 0,
            "window": window,
            "version": version,
            "id": f"{window}/{version}",
            "hash": sha256(str(prizes[window, version]).encode()).hexdigest(),
            "mode": "unanimous",
            "members": len(rows),
            "certified_at": "2026-11-30T12:00:00.000Z",
            "current": all(each <= version for other, each in listed if other == window),
            "conflict": False,
        }
        pages = [rows[start : start + 2] for start in range(0, len(rows), 2)]
        feed.append({"final": final, "pages": pages, "cursor": str(sorted(listed[:at]))})
    return feed


def history(rng):
    """The feed that each run reads, the newest versions, and their prizes."""
    prizes, newest, regions, feeds = {}, {}, ([], []), []

    def learn(region, share):
        missing = [each for each in prizes if each not in region and rng.random() < share]
        region += rng.sample(missing, len(missing))

    for _ in range(RUNS):
        for window in rng.choices(WINDOWS, k=rng.randint(1, 2)):
            newest[window] = newest.get(window, -1) + 1
            members = rng.sample(MEMBERS, rng.randint(0, len(MEMBERS)))
            prizes[window, newest[window]] = {each: rng.choice((1, 20, 100)) for each in members}
        learn(region := rng.choice(regions), 0.8)
        feeds.append(feed_of(prizes, region, banned=rng.sample(MEMBERS, 1)))
    for region in regions:
        learn(region, 1)
        feeds.append(feed_of(prizes, region))
    owed = {
        (window, member): prize
        for window, version in newest.items()
        for member, prize in prizes[window, version].items()
    }
    return feeds, newest, owed


def balances(state):
    """Sum each key's payment once. A repeated key must come with the same amount."""
    coins = Counter()
    for key, (first, *repeats) in state["payments"].items():
        assert all(each == first for each in repeats), key
        window, member, amount = first
        coins[window, member] += amount
    return {each: amount for each, amount in coins.items() if amount}


def cleaned(state, window):
    """The state after the clean-up of a window that the payout guide describes."""
    prefixes = tuple(f"job/{kind}/xp/0/{window}/" for kind in ("member", "roster"))
    store = {key: value for key, value in state["store"].items() if not key.startswith(prefixes)}
    return state | {"store": store}


@pytest.mark.parametrize("seed", range(12))
async def test_balances_equal_the_newest_prizes_after_a_stop_at_any_step(run, seed):
    rng = random.Random(seed)
    feeds, newest, owed = history(rng)

    async def finish(state, remaining):
        for feed in remaining[:-2]:
            state = await run(state, feed, rng.choice((UNLIMITED, rng.randrange(40))))
        state = await run(state, feeds[-2])
        assert state["outcome"] == "finished"
        assert balances(state) == owed
        assert not any(name in state["store"].get("job/pending/", "") for name in MEMBERS)
        for window in newest:
            state = cleaned(state, window)
        for lagging in rng.choice(feeds), feeds[-1]:
            assert (await run(state, lagging))["payments"] == state["payments"]

    state, stops = EMPTY, 0
    for number, feed in enumerate(feeds[:RUNS], 1):
        for steps in count():
            stopped = await run(state, feed, steps)
            if stopped["outcome"] == "finished":
                break
            stops += 1
            await finish(stopped, feeds[number:])
        state = await run(state, feed, rng.randint(0, 2 * steps))
    assert stops > 20


async def test_run_starts_with_the_interrupted_result(run):
    """The interrupted payment is retried before the feed is read, even if the feed is empty."""
    feed = feed_of({("day:1", 0): {"ann": 100}}, [("day:1", 0)])
    for steps in count():
        if (stopped := await run(EMPTY, feed, steps))["payments"]:
            break
    assert stopped["outcome"] == "stopped"
    resumed = await run(stopped, [])
    assert resumed["payments"] == {"xp/0/day:1/0/ann": [["day:1", "ann", 100]] * 2}
    assert (await run(resumed, feed))["payments"] == resumed["payments"]


async def test_revision_after_a_clean_up_is_reported_once_and_not_paid(run):
    prizes = {("day:1", 0): {"ann": 100}, ("day:1", 1): {"ann": 100}, ("day:2", 0): {"bob": 20}}
    state = cleaned(await run(EMPTY, feed_of(prizes, [("day:1", 0)])), "day:1")
    for outcome in "error", "finished":
        state = await run(state, feed_of(prizes, [*prizes]))
        assert state["outcome"] == outcome
    assert balances(state) == {("day:1", "ann"): 100, ("day:2", "bob"): 20}


@pytest.mark.parametrize("paid", [1, 2])
async def test_version_number_reused_after_a_restore_is_paid_as_a_revision(run, paid):
    lost = {("day:1", version): {"ann": 100 + version, "cy": 5} for version in range(paid + 1)}
    state = await run(EMPTY, feed_of(lost, [*lost]))
    prizes = {("day:1", 0): lost["day:1", 0], ("day:1", 1): {"bob": 100, "cy": 20}}
    restored = feed_of(prizes, [*prizes])
    restored[1]["final"]["certified_at"] = "2026-12-01T12:00:00.000Z"
    restored[1]["cursor"] = "another mark"
    prizes["day:1", 2] = {"cy": 100}
    for steps in count():
        stopped = await run(state, restored, steps)
        resumed = await run(stopped, restored)
        assert balances(resumed) == {("day:1", "bob"): 100, ("day:1", "cy"): 20}
        later = [*restored, {**feed_of(prizes, [*prizes])[2], "cursor": "a third mark"}]
        assert balances(await run(stopped, later)) == {("day:1", "cy"): 100}
        if stopped["outcome"] == "finished":
            break
