"""Clients that correct, import, discount and retract scores in several regions at once."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import replace
from random import Random
from typing import Any

import aiohttp

from tests.chaos.boards import BEST_OF, BOARDS, CORRECTED, COUNTERS, ITEMS
from tests.chaos.clients import REQUEST_S, entry_outcome, request
from tests.chaos.histories import Action, History, Operation, entry_amount
from tests.chaos.layout import Layout
from tests.chaos.ledger import Ledger, Outcome

OPERATIONS = (3, 6)  # per history; the oracle's work is exponential in this
THINK_S = (0.0, 0.15)  # about the replication delay, so that views vary
SETTLE_S = 0.4  # enough for an entry to replicate while the ring is connected
_CORRECTING = (Action.ENTRY, Action.ENTRY, Action.ENTRY, Action.IMPORT, Action.SET, Action.REMOVE)
WORKLOADS = (
    *((board, _CORRECTING) for board in CORRECTED.values()),
    (CORRECTED["sum"], (Action.ENTRY, Action.ENTRY, Action.ENTRY, Action.IMPORT, Action.DISCOUNT)),
    (CORRECTED["sum"], (Action.ENTRY, Action.DISCOUNT, Action.DISCOUNT, Action.SET, Action.SET)),
    (BEST_OF, (Action.ENTRY, Action.ENTRY, Action.IMPORT, Action.RETRACT)),
    (COUNTERS, _CORRECTING),
    (ITEMS, _CORRECTING),
)
ERASED_SHARE = 0.1  # of the items, whose names are erased while they are written


class Operator:
    """Plays one history after another, each on a new member.

    Args:
        urls: a URL in each region.
        at_ms: the date of a history's first operation.
    """

    def __init__(
        self,
        ledger: Ledger,
        layout: Layout,
        urls: Mapping[str, str],
        number: int,
        seed: int,
        at_ms: int,
    ) -> None:
        self._ledger = ledger
        self._layout = layout
        self._urls = urls
        self._number = number
        self._at_ms = at_ms
        self._chance = Random(f"{seed} operator {number}")
        self.histories: list[History] = []

    async def run(self, until: Callable[[], bool]) -> None:
        """Play histories until `until()`."""
        timeout = aiohttp.ClientTimeout(total=REQUEST_S)
        async with aiohttp.ClientSession(timeout=timeout) as self._session:
            while not until():
                turn = self._number + len(self.histories)
                board, actions = WORKLOADS[turn % len(WORKLOADS)]
                self.histories.append(History(board, f"member-{self._number}-{turn}"))
                await self._play(self.histories[-1], actions)

    async def _play(self, history: History, actions: tuple[Action, ...]) -> None:
        chance, now = self._chance, asyncio.get_running_loop().time
        count = chance.randint(*OPERATIONS)
        # Multiples of 100 keep set and imported scores apart from the amounts of entries.
        imported, *scores = chance.sample(range(100, 100_000, 100), count + 1)
        history.began_s = now()
        # In a race, one entry replicates first, and the other operations outrun replication.
        race = chance.random() < 0.5
        for index, score in enumerate(scores):
            if not race or index == 1:
                await asyncio.sleep(SETTLE_S if race else chance.uniform(*THINK_S))
            action = Action.ENTRY if race and index == 0 else chance.choice(actions)
            operation = self._draw(history, action, score, imported)
            if history.board == ITEMS and index == 1 and chance.random() < ERASED_SHARE:
                url = f"{self._urls[operation.agent]}/v1/members/{history.member}"
                await request(self._session, "DELETE", url, None)
            method, path, body = self._request_of(history, operation)
            url = self._urls[operation.agent] + path
            outcome, document = await request(self._session, method, url, body)
            outcome = entry_outcome(outcome, document, 0)
            history.ended_s = now()
            self._ledger.count(operation.agent, outcome)
            if outcome is Outcome.INDEFINITE:
                history.operations.append(replace(operation, outcome=outcome))
                return
            if outcome is Outcome.OK:
                reported = _reported(operation.action, document)
                history.operations.append(replace(operation, reported=reported))

    def _draw(self, history: History, action: Action, score: int, imported: int) -> Operation:
        chance, earlier = self._chance, history.operations
        agent = chance.choice(list(self._urls))
        if history.board == BEST_OF:
            repeats = earlier and (action is Action.RETRACT or chance.random() < 0.2)
            return Operation(action, agent, chance.choice(earlier).number if repeats else score)
        if action is Action.DISCOUNT:
            target = chance.choice(earlier).agent if earlier else agent
            return Operation(action, agent, target=target)
        if action is Action.ENTRY and BOARDS[history.board].rule == "sum":
            return Operation(action, agent, entry_amount(len(earlier)))
        return Operation(action, agent, imported if action is Action.IMPORT else score)

    def _request_of(self, history: History, operation: Operation) -> tuple[str, str, Any]:
        """The method, path and body of an operation."""
        base, member, number = f"/v1/boards/{history.board}", history.member, operation.number
        keeps_results = history.board == BEST_OF
        at_ms = self._at_ms + (0 if keeps_results else len(history.operations))
        entry = {"member": member, "at": at_ms, **({"key": str(number)} if keeps_results else {})}
        match operation.action:
            case Action.ENTRY:
                name = "add" if BOARDS[history.board].rule == "sum" else "score"
                return "POST", f"{base}/entries", entry | {name: number}
            case Action.IMPORT:
                kind = "results" if keeps_results else "scores"
                return "POST", f"{base}/import/{kind}", {"entries": [entry | {"score": number}]}
            case Action.SET:
                score = {"score": number, "at": at_ms, "key": "k", "reason": "chaos"}
                return "PUT", f"{base}/entries/{member}", score
            case Action.REMOVE:
                return "DELETE", f"{base}/entries/{member}?at={at_ms}&key=k", None
            case Action.RETRACT:
                return "DELETE", f"{base}/results/{member}/{number}", None
            case Action.DISCOUNT:
                agent = self._layout.agent_storing(operation.target, member)
                body = {"board": history.board, "member": member, "agent": agent}
                return "POST", "/v1/ring/discount", body


def _reported(action: Action, document: Any) -> int | None:
    """The number in a response that reveals the agent's view. Each board has one window."""
    by_window: dict[str, int | None] = {}
    if action is Action.ENTRY:
        by_window = document["entries"][0]["score"]
    elif action in (Action.SET, Action.REMOVE):
        by_window = document["previous"]
    elif action is Action.DISCOUNT:
        by_window = document["discounted"]
    return next(iter(by_window.values()), None)
