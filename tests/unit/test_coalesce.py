"""Equal requests at the same time cause one call, and each caller gets its answer."""

from __future__ import annotations

import asyncio
from collections.abc import Sequence

import pytest

from agent.ranks.coalesce import Coalescer


class Asked:
    """Answers requests with their squares, when it is let."""

    def __init__(self) -> None:
        self.calls: list[tuple[str, list[int]]] = []
        self.open = asyncio.Event()
        self.open.set()

    async def __call__(self, subject: str, requests: Sequence[int]) -> list[int]:
        self.calls.append((subject, list(requests)))
        await self.open.wait()
        if 0 in requests:
            raise ValueError("nothing")
        return [request * request for request in requests]


async def test_requests_of_one_turn_are_one_call_each_subject() -> None:
    asked = Asked()
    coalescer: Coalescer[str, int, int] = Coalescer(asked, 10)
    requests = [coalescer.ask("ab"[n % 2], n) for n in range(1, 7)]
    assert await asyncio.gather(*requests) == [n * n for n in range(1, 7)]
    assert asked.calls == [("b", [1, 3, 5]), ("a", [2, 4, 6])]


async def test_those_who_come_meanwhile_are_the_next_call_and_no_call_is_too_large() -> None:
    asked = Asked()
    coalescer: Coalescer[str, int, int] = Coalescer(asked, 2)
    asked.open.clear()
    async with asyncio.TaskGroup() as group:
        first = group.create_task(coalescer.ask("a", 1))
        while not asked.calls:  # noqa: ASYNC110 -- a list has no event
            await asyncio.sleep(0)
        others = [group.create_task(coalescer.ask("a", n)) for n in (2, 3, 4)]
        for _ in range(5):
            await asyncio.sleep(0)
        assert asked.calls == [("a", [1])]
        asked.open.set()
    assert [first.result(), *(task.result() for task in others)] == [1, 4, 9, 16]
    assert [requests for _, requests in asked.calls] == [[1], [2, 3], [4]]


async def test_an_error_is_everybodys() -> None:
    asked = Asked()
    coalescer: Coalescer[str, int, int] = Coalescer(asked, 10)
    found = await asyncio.gather(
        *(coalescer.ask("a", n) for n in (0, 1, 2)), return_exceptions=True
    )
    assert [type(each) for each in found] == [ValueError] * 3
    assert await coalescer.ask("a", 3) == 9


async def test_who_was_to_ask_is_cancelled_and_the_others_ask_again() -> None:
    asked = Asked()
    coalescer: Coalescer[str, int, int] = Coalescer(asked, 10)
    asked.open.clear()
    async with asyncio.TaskGroup() as group:
        first = group.create_task(coalescer.ask("a", 1))
        second = group.create_task(coalescer.ask("a", 2))
        while not asked.calls:  # noqa: ASYNC110 -- a list has no event
            await asyncio.sleep(0)
        first.cancel()
        with pytest.raises(asyncio.CancelledError):
            await first
        asked.open.set()
    assert second.result() == 4
    assert [requests for _, requests in asked.calls] == [[1, 2], [2]]


async def test_one_who_waits_and_gives_up_disturbs_nobody() -> None:
    asked = Asked()
    coalescer: Coalescer[str, int, int] = Coalescer(asked, 10)
    async with asyncio.TaskGroup() as group:
        first = group.create_task(coalescer.ask("a", 1))
        second = group.create_task(coalescer.ask("a", 2))
        await asyncio.sleep(0)
        second.cancel()
        assert await first == 1
        with pytest.raises(asyncio.CancelledError):
            await second


async def test_a_lone_request_is_sent_at_once_and_later_ones_still_share_a_call() -> None:
    asked = Asked()
    coalescer: Coalescer[str, int, int] = Coalescer(asked, 10, at_once=True)
    asked.open.clear()
    requests = [asyncio.create_task(coalescer.ask("a", n)) for n in (1, 2, 3)]
    await asyncio.sleep(0)
    assert asked.calls == [("a", [1])]
    asked.open.set()
    assert await asyncio.gather(*requests) == [1, 4, 9]
    assert asked.calls == [("a", [1]), ("a", [2, 3])]


@pytest.mark.parametrize(
    ("requests", "fault", "backlogs_s"),
    [
        (10, None, [0, 8, 7, 6, 5, 0, 0, 0, 0, 0]),
        (6, None, [0] * 6),
        (10, "fails", [0] * 10),
        (10, "hangs", [0] * 10),
    ],
)
async def test_backlog_is_the_wait_in_a_long_queue_that_moves(
    monkeypatch, requests, fault, backlogs_s
):
    now_s, seen_s = 0, []
    monkeypatch.setattr("agent.ranks.coalesce.monotonic", lambda: now_s)

    async def call(_subject, batch):
        nonlocal now_s
        await asyncio.sleep(0)
        now_s += 5 if fault == "hangs" else 0
        seen_s.append(coalescer.backlog_s())
        now_s += 1
        if fault == "fails":
            raise TimeoutError
        return batch

    coalescer = Coalescer(call, 1, at_once=True)
    await asyncio.gather(*(coalescer.ask("a", n) for n in range(requests)), return_exceptions=True)
    assert seen_s == backlogs_s
    assert coalescer.backlog_s() == 0


async def test_backlog_is_visible_between_calls(monkeypatch):
    """One sample of zero would hide the overload for a second."""
    served, seen_s = [], []
    monkeypatch.setattr("agent.ranks.coalesce.monotonic", lambda: len(served) / 8)

    async def call(_subject, batch):
        await asyncio.sleep(0)
        served.extend(batch)
        return batch

    coalescer = Coalescer(call, 1, at_once=True)
    requests = asyncio.gather(*(coalescer.ask("a", number) for number in range(20)))
    while len(served) < 10:
        if len(served) >= 2:
            seen_s.append(coalescer.backlog_s())
        await asyncio.sleep(0)
    await requests
    assert min(seen_s) > 1
