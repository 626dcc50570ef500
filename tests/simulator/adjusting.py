"""Sends corrections, imports and discounts to simulated agents and checks each response."""

from __future__ import annotations

from collections import Counter
from dataclasses import replace

from agent.boards.rules.counting import BoardEntries
from agent.crdt.cell import MemberKey
from agent.crdt.space import board_prefix
from agent.entry import Entry
from agent.errors import Refused
from agent.replica.corrections import Correct
from agent.replica.discounts import Discount
from agent.replica.imports import ImportScores
from agent.replica.operation import Corrected, Discounted, Imported
from agent.store.lists.marks import held_in
from tests.simulator import plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.batch import Batch
from tests.simulator.corrections import Corrections, Order, known_correction
from tests.simulator.events import HELD, Adjust


def adjust(
    agent: SimulatedAgent, event: Adjust, now_ms: int, oracle: Corrections, seen: Counter[str]
) -> list[str]:
    """Play an `Adjust` and record it in the oracle. Returns what is wrong with the response."""
    if agent.closed:
        return []
    agent.settle(now_ms)
    batch = Batch(agent, now_ms)
    if batch.board(event.board) is None:
        return []
    held_space = None
    if event.window == HELD:
        held = held_in(agent.disk.snapshot(), board_prefix(event.board))
        held_space = next(filter(agent.state.catalog.window_of, held), None)
        if held_space is None:
            return []
        event = replace(event, window=plain.split(held_space)[1])
        seen["correction in a held window"] += 1
    request = _Request(batch, event, oracle, seen, held_space)
    problem = {"import": request.import_score, "discount": request.discount}.get(
        event.act, request.correct
    )()
    return [f"{agent.name}: {event}: {problem}"] if problem else []


class _Request:
    """One request, and the agent's cells from before it."""

    def __init__(
        self,
        batch: Batch,
        event: Adjust,
        oracle: Corrections,
        seen: Counter[str],
        held_space: bytes | None,
    ) -> None:
        self._held_space = held_space
        self._batch, self._event, self._oracle, self._seen = batch, event, oracle, seen
        self._agent, self._now_ms = batch.agent, batch.now_ms
        self._definition = batch.definition(event.board)
        self._member = event.member.encode()
        self._cells = dict(batch.agent.disk.values())
        self._erased = plain.Gone(self._cells).erased(self._member)

    def import_score(self) -> str:
        """Import a current score into the window `all`."""
        event, owner = self._event, self._owners()["all"]
        entry = Entry(
            event.member, score=plain.shown(self._definition, event.number), at=event.at_ms
        )
        operation = ImportScores(
            BoardEntries(event.board, [entry], [0]), dry_run=False, window="all"
        )
        response = self._agent.run([operation], self._now_ms)[0]
        if not isinstance(response, Imported) or bool(response.refused) != self._erased:
            return f"the response is {response!r}"
        if self._erased:
            return ""
        known = plain.adjustment(plain.slots_of(self._cells, *owner))
        if known and known.action != plain.IMPORTED:
            self._seen["import superseded"] += 1
            return "" if response.superseded else f"{response} ignores a correction"
        order = Order(False, max(self._now_ms, known.at_ms + 1 if known else 0))
        self._oracle.adjusted(owner, self._definition, order, event.number, self._cells)
        self._seen["score imported"] += 1
        return ""

    def discount(self) -> str:
        """Discount an agent in every stored window. Its response must match the change."""
        event, ring, name = self._event, self._agent.state.ring, f"a{self._event.number}"
        before = {
            owner: slots
            for owner, slots in plain.by_owner(self._cells).items()
            if owner[1] == self._member and self._agent.state.catalog.window_of(owner[0])
        }
        operation = Discount(event.board, self._member, name, tuple(space for space, _ in before))
        response = self._agent.run([operation], self._now_ms)[0]
        if isinstance(response, Refused) and name not in ring.agents:
            return ""
        if not isinstance(response, Discounted):
            return f"the response is {response!r}"
        incs = {inc for inc, agent in ring.agent_of.items() if agent == name}
        cells = self._agent.disk.values()
        for owner, slots in before.items():
            window = plain.split(owner[0])[1]
            change = plain.total(slots) - plain.total(plain.slots_of(cells, *owner))
            if response.amounts.get(window, 0) != change:
                return f"{response}, but {window} fell by {change}"
            self._oracle.discounted(owner, incs, self._cells)
        self._seen["discount done"] += bool(response.amounts)
        return ""

    def correct(self) -> str:
        """Set or remove a score."""
        event, owners = self._event, self._owners()
        target = None if event.act == "remove" else event.number
        score = None if target is None else plain.shown(self._definition, target)
        operation = Correct(
            event.board,
            self._member,
            score,
            event.window,
            event.at_ms,
            event.key.encode(),
            held_space=self._held_space,
        )
        response = self._agent.run([operation], self._now_ms)[0]
        conflict = any(self._conflicts(owner, target) for owner in owners.values())
        code = "member_erased" if self._erased else "key_conflict" if conflict else None
        if isinstance(response, Refused) and response.code == code:
            self._seen[f"correction rejected: {code}"] += 1
            return ""
        if code or not isinstance(response, Corrected) or response.current.keys() != owners.keys():
            return f"the response is {response!r}; expected {code or sorted(owners)}"
        at_ms = response.at_ms if event.at_ms is None else event.at_ms
        order = Order(True, at_ms, event.key.encode(), -self._now_ms)
        changed = False
        for window, owner in owners.items():
            slots = plain.slots_of(self._cells, *owner)
            known, previous = known_correction(slots), plain.score(self._definition, slots)
            expected = previous and previous.score
            if event.at_ms is None or known is None or order[:3] > known[:3]:
                changed, expected = True, self._record(owner, order, target)
            reported = [each[window] for each in (response.previous, response.current)]
            if [each and each.score for each in reported] != [
                previous and previous.score,
                expected,
            ]:
                return f"{window} is reported as {reported}, not {previous} and then {expected}"
        self._seen[f"{event.act} done" if changed else "correction already known"] += 1
        return "" if response.changed == changed else f"`changed` is not {changed}"

    def _record(self, owner: MemberKey, order: Order, target: int | None) -> int | None:
        """Record a correction that takes effect; return the score that it must leave."""
        definition, slots = self._definition, plain.slots_of(self._cells, *owner)
        self._oracle.adjusted(owner, definition, order, target, self._cells)
        if definition.rule == "sum" or self._event.at_ms is None:
            return target
        top = plain.top_entry(definition, slots)
        if top is None or top.reached_ms <= order.at_ms:
            return target
        if definition.rule == "latest":
            return top.score
        self._oracle.kept(owner, top, order)
        return top.score if target is None else (min if definition.low else max)(top.score, target)

    def _conflicts(self, owner: MemberKey, target: int | None) -> bool:
        known = plain.adjustment(plain.slots_of(self._cells, *owner))
        if known is None or known.action == plain.IMPORTED:
            return False
        same = (known.at_ms, known.key) == (self._event.at_ms, self._event.key.encode())
        return same and target != (known.score if known.action == plain.SET else None)

    def _owners(self) -> dict[str, MemberKey]:
        """The member in each window that the request covers."""
        event = self._event
        if self._held_space is not None:
            return {plain.split(self._held_space)[1]: (self._held_space, self._member)}
        at_ms = self._now_ms if event.at_ms is None else event.at_ms
        # A removal also covers earlier windows that are in their grace period.
        earlier_ms = (0, plain.HOUR_MS, plain.DAY_MS) if event.act == "remove" else (0,)
        return {
            window: (space, self._member)
            for ms in earlier_ms
            for window, space in self._batch.windows(
                event.board, at_ms - ms, self._cells
            ).open.items()
            if event.window in (None, window)
        }
