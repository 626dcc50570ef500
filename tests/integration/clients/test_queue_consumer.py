"""The queue consumer of the guide for backends clears a backlog with a bounded number of calls."""

import time
from collections import Counter, deque
from typing import NamedTuple

import pytest
from tallyring import AsyncClient

from cluster.local_ring.proxy import Proxy
from tests.unit.documents import fences, page

pytestmark = pytest.mark.asyncio(loop_scope="module")

(SOURCE,) = (
    block.body
    for block in fences(page("docs/guides/backends.md"))
    if block.body.startswith("# consumer.py")
)


class Message(NamedTuple):
    id: str
    player: str
    gems: object
    at: int


class Queue:
    """A broker whose `receive` returns None when it is empty."""

    def __init__(self, messages, on_requeue):
        self._messages, self._on_requeue = deque(messages), on_requeue
        self.unsettled = self.most_unsettled = self.requeued = 0
        self.rejected = []

    async def receive(self):
        if not self._messages:
            return None
        self.unsettled += 1
        self.most_unsettled = max(self.most_unsettled, self.unsettled)
        return self._messages.popleft()

    async def acknowledge(self, _message):
        self.unsettled -= 1

    async def reject(self, message):
        self.unsettled -= 1
        self.rejected.append(message)

    async def requeue(self, message):
        self.unsettled -= 1
        self.requeued += 1
        self._messages.append(message)
        self._on_requeue()


async def test_every_message_counts_once_after_an_outage(api):
    program, now_ms = {}, int(time.time() * 1000)
    exec(SOURCE, program)  # noqa: S102
    messages = [Message(f"m{number}", f"p{number % 7}", number, now_ms) for number in range(1_500)]
    invalid, expected = Message("invalid", "p0", "many", now_ms), Counter()
    for message in messages:
        expected[message.player] += message.gems
    async with (
        AsyncClient(api.url, timeout_s=60, after_s=30) as operator,
        Proxy(("127.0.0.1", int(api.url.rpartition(":")[2]))) as link,
        AsyncClient(f"http://127.0.0.1:{link.address[1]}", timeout_s=2) as game,
    ):
        await operator.define("gems", rule="sum")
        link.cut()
        queue = Queue([*messages, invalid, *messages[:100]], on_requeue=link.heal)
        await program["consume"](game, queue)
        top = await operator.top("gems", after=await operator.count("barrier"))
    assert {row.member: row.score for row in top} == expected
    assert queue.requeued > 0
    assert (queue.most_unsettled, queue.unsettled) == (program["WORKERS"], 0)
    assert queue.rejected == [invalid]
