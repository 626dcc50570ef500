"""The commit queue commits in groups, answers in order, and is bounded."""

from __future__ import annotations

import asyncio
import sqlite3
import threading
from collections.abc import AsyncIterator, Sequence
from contextlib import asynccontextmanager
from functools import partial

import pytest

from agent.boards.definition import COUNTERS, Definition
from agent.boards.rules.counting import BoardEntries, ReadSet
from agent.entry import Entry
from agent.errors import Conflict, Indefinite, Malformed, StoreError, Unavailable
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from agent.replica.moderation import LiftBan, LiftExpiredBans
from agent.replica.operation import Operation, Written
from agent.replica.received import Import
from agent.replica.state import Outcome, State
from agent.store import commit_queue as commit_module
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Commit, Committer
from agent.store.identity import Identity
from tests.simulator.memory_store import MemoryStore

NOW_MS = 1_800_000_000_000
IDENTITY = Identity("ring", "eu", "eu", 5, 50)


def add(amount: int, member: str = "m") -> Write:
    return Write((BoardEntries(COUNTERS, [Entry(member, add=amount)], [0]),))


class Gated(MemoryStore):
    """A store whose commits wait for a gate, and fail as told."""

    def __init__(self) -> None:
        super().__init__(IDENTITY)
        self.gate = threading.Event()
        self.gate.set()
        self.errors: list[BaseException] = []

    def commit(self, before: State, outcome: Outcome) -> None:
        assert self.gate.wait(30)
        if self.errors:
            raise self.errors.pop()
        super().commit(before, outcome)


class Running:
    """A started queue over a gated store."""

    def __init__(self) -> None:
        self.store = Gated()
        self.commits: list[Commit] = []
        self.queue = CommitQueue(
            Committer(self.store, lambda _now_ms, inc: (inc + 1, inc + 1)),
            lambda: NOW_MS,
            self.commits.append,
        )

    async def submit_all(self, operations: Sequence[Operation]) -> list[object]:
        """The answers, in the order of submission; errors as values."""
        receipts = await asyncio.gather(
            *(self.queue.submit(operation) for operation in operations), return_exceptions=True
        )
        return [getattr(receipt, "answer", receipt) for receipt in receipts]

    def total(self) -> int:
        space = self.queue.state.catalog.board(COUNTERS).space
        (total,) = self.store.load(ReadSet(totals={(space, b"m")})).totals.values()
        return 0 if total is None else total.score


@asynccontextmanager
async def started() -> AsyncIterator[Running]:
    running = Running()
    running.queue.start()
    yield running
    await running.queue.stop()


async def until(queue: CommitQueue, cost: int) -> None:
    """Wait until so much waits; the suite's time limit ends a wait in vain."""
    while queue.waiting_cost != cost:  # noqa: ASYNC110 - a counter has no event to wait for
        await asyncio.sleep(0)


async def test_what_waits_is_one_commit_answered_in_order() -> None:
    async with started() as running:
        answers = await running.submit_all([add(n) for n in range(1, 101)])
        assert answers == [Written(([{"all": n * (n + 1) // 2}],), ({},)) for n in range(1, 101)]
        assert running.queue.state.seq == len(running.commits) <= 3
        assert running.queue.waiting_cost == 0
        assert running.total() == 5050


async def test_a_failing_request_fails_alone() -> None:
    async with started() as running:
        answers = await running.submit_all([add(1), add(1, member=""), add(1)])
        assert [type(answer) for answer in answers] == [Written, Malformed, Written]
        assert running.total() == 2


async def test_listeners_are_told_before_answers_are_given_and_both_after_the_commit() -> None:
    async with started() as running, asyncio.TaskGroup() as tasks:
        running.store.gate.clear()
        waiting = tasks.create_task(running.queue.submit(add(1)))
        await until(running.queue, 1)
        assert not waiting.done()
        assert running.commits == []
        assert running.queue.state.seq == 0
        running.store.gate.set()
        receipt = await waiting
        assert [commit.state for commit in running.commits] == [receipt.state]
        assert running.store.state() is receipt.state


async def test_a_full_queue_answers_busy_and_stores_nothing(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(commit_module, "LANE_COST_MAX", 3)
    async with started() as running, asyncio.TaskGroup() as tasks:
        running.store.gate.clear()
        waiting = tasks.create_task(running.submit_all([add(1)] * 3))
        await until(running.queue, 3)
        with pytest.raises(Unavailable) as caught:
            await running.queue.submit(add(1))
        assert (caught.value.code, caught.value.definite) == ("busy", True)
        running.store.gate.set()
        await waiting
        assert running.total() == 3
        await running.queue.submit(add(1))


async def test_a_batch_is_bounded(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(commit_module, "BATCH_COST_MAX", 10)
    async with started() as running:
        await running.submit_all([add(1) for _ in range(100)])
        assert running.queue.state.seq >= 10
        assert running.total() == 100


async def test_small_writes_and_peers_take_turns_with_large_ones(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """Those who wait for a batch of 10,000 wait for one, not for all that came before."""
    monkeypatch.setattr(commit_module, "BATCH_COST_MAX", 200)
    done: list[str] = []

    async def submit(name: str, operation: Operation) -> None:
        await running.queue.submit(operation)
        done.append(name)

    large = Write((BoardEntries(COUNTERS, [Entry("m", add=1)] * 200, range(200)),))
    async with started() as running:
        async with asyncio.TaskGroup() as tasks:
            running.store.gate.clear()
            for n in range(6):
                tasks.create_task(submit(f"large {n}", large))
            await until(running.queue, 1200)
            tasks.create_task(submit("peer", Import(())))
            tasks.create_task(submit("small", add(1)))
            await until(running.queue, 1202)
            assert running.queue.clients_wait
            running.store.gate.set()
        assert running.queue.waiting_cost == 0
    largest = [f"large {n}" for n in range(6)]
    assert [name for name in done if name in largest] == largest, "in the order they came in"
    assert max(done.index("small"), done.index("peer")) <= 3


async def test_an_agent_that_leaves_lifts_no_ban_for_a_client_but_ends_those_that_are_over() -> (
    None
):
    async with started() as running:
        running.queue.refusing_clients["leaving"] = partial(
            Conflict, "leaving", "this agent leaves"
        )
        lifts = LiftBan(b"m", "", "", "somebody"), LiftExpiredBans(((b"m", ""),))
        refused, ended = await running.submit_all(lifts)
        assert isinstance(refused, Conflict)
        assert ended is False


async def test_a_store_that_refuses_gives_a_definite_error_and_changes_nothing() -> None:
    async with started() as running:
        await running.queue.submit(add(1))
        before = running.queue.state
        running.store.errors = [sqlite3.OperationalError("database or disk is full")]
        answers = await running.submit_all([add(10), add(20)])
        assert [type(answer) for answer in answers] == [Unavailable, Unavailable]
        assert running.queue.state is before
        assert (await running.queue.submit(add(1))).answer == Written(([{"all": 2}],), ({},))


async def test_a_commit_of_unknown_outcome_is_indefinite_and_ends_the_agent() -> None:
    running = Running()
    running.queue.start()
    running.store.errors = [StoreError("the disk fails")]
    (answer,) = await running.submit_all([add(10)])
    assert isinstance(answer, Indefinite)
    assert not answer.definite
    with pytest.raises(StoreError, match="the disk fails"):
        await running.queue.watch()


async def test_a_failed_transaction_does_not_take_the_next_with_it() -> None:
    async with started() as running:
        running.store.errors = [sqlite3.OperationalError("locked")]
        define = Define("b", Definition(rule="best"))
        answers = await running.submit_all([add(1), define, add(1)])
        kinds = [type(answer).__name__ for answer in answers]
        assert kinds == ["Unavailable", "bool", "Written"]
        assert running.total() == 1


async def test_a_caller_that_gives_up_does_not_disturb_the_others() -> None:
    async with started() as running, asyncio.TaskGroup() as tasks:
        running.store.gate.clear()
        first, second = (tasks.create_task(running.queue.submit(add(n))) for n in (1, 2))
        await until(running.queue, 2)
        first.cancel()
        running.store.gate.set()
        assert (await second).answer == Written(([{"all": 3}],), ({},)), (
            "what was submitted is committed"
        )
        assert running.queue.waiting_cost == 0


async def test_a_bug_in_the_writer_ends_the_agent_and_answers_everyone() -> None:
    running = Running()
    running.queue.start()
    running.store.gate.clear()
    running.store.errors = [RuntimeError("a bug")]
    async with asyncio.TaskGroup() as tasks:
        first = tasks.create_task(running.submit_all([add(1)]))
        await until(running.queue, 1)
        later = tasks.create_task(running.submit_all([add(2)]))
        await until(running.queue, 2)
        running.store.gate.set()
    with pytest.raises(RuntimeError, match="a bug"):
        await running.queue.watch()
    assert [type(answer) for answer in first.result()] == [Indefinite]
    assert [type(answer) for answer in later.result()] == [Unavailable]
    with pytest.raises(Unavailable):
        await running.queue.submit(add(1))
    with pytest.raises(RuntimeError):
        await running.queue.stop()


async def test_stopping_commits_what_waits_and_refuses_the_rest() -> None:
    running = Running()
    running.queue.start()
    running.store.gate.clear()
    async with asyncio.TaskGroup() as tasks:
        waiting = tasks.create_task(running.submit_all([add(1)] * 5))
        await until(running.queue, 5)
        tasks.create_task(running.queue.stop())
        await asyncio.sleep(0)
        with pytest.raises(Unavailable, match="stopping"):
            await running.queue.submit(add(1))
        running.store.gate.set()
    assert waiting.result()[-1] == Written(([{"all": 5}],), ({},))
    await running.queue.stop()
