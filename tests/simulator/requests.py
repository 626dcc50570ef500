"""Sends clients' requests to simulated agents and checks each answer."""

from __future__ import annotations

from collections import Counter
from collections.abc import Mapping
from dataclasses import dataclass

import msgpack

from agent.boards.definition import Definition
from agent.boards.rules.counting import Note
from agent.crdt.cell import Key, MemberKey, Value
from agent.errors import Indefinite, Refused
from agent.replica.operation import Answer, Imported, Written
from tests.simulator import plain
from tests.simulator.actors import Actors
from tests.simulator.agent import SimulatedAgent
from tests.simulator.batch import Batch, Windows
from tests.simulator.corrections import Corrections
from tests.simulator.events import Figure, Writes
from tests.simulator.groups import Groups
from tests.simulator.history import BEST, LATEST, History, show
from tests.simulator.keyed import Applied, KeyedEntries

NO_NOTE = Note()


@dataclass(slots=True)
class Requests:
    """Sends what a script's clients write, and enters into the history what was acknowledged."""

    history: History
    seen: Counter[str]
    keyed: KeyedEntries
    actors: Actors
    corrections: Corrections
    groups: Groups

    def send(self, agent: SimulatedAgent, event: Writes, now_ms: int) -> list[str]:
        """Commit all requests of the event as one batch; what is wrong with the answers."""
        if agent.closed:
            self.seen["write refused: " + agent.closed] += 1
            return []
        if "fails" in event.disk:  # so that it fails with these requests, and nothing else
            agent.settle(now_ms)
        agent.settle_boards(now_ms)
        held: Mapping[Key, Value] = {}
        if any(figure.groups for figures in event.requests for figure in figures):
            agent.settle(now_ms)  # the oracle needs the cells that the entries meet
            held = dict(agent.disk.values())
        records = {key for key in agent.disk.values() if plain.is_record(key)}
        before = len(agent.disk.own_rows)
        batch = Batch(agent, now_ms)
        operations = [batch.operation(figures) for figures in event.requests]
        agent.disk.fails = event.disk
        answers = agent.run(operations, now_ms)
        agent.disk.fails = "works"
        written = {row.key for row in agent.disk.own_rows[before:] if plain.is_record(row.key)}
        outcome = _Outcome(self, batch)
        outcome.fresh = {key for key in written if key not in records}
        outcome.lost = event.disk == "fails"
        for figures, answer in zip(event.requests, answers, strict=True):
            outcome.answered(figures, answer)
        outcome.problems += self.groups.entered(batch, outcome.stored, held)
        return outcome.problems + outcome.cell_problems()


class _Outcome:
    """What a batch did, seen from the cells that it left.

    fresh: the records that it wrote, and that no answer has accounted for yet.
    lost: whether nothing is stored of what has an unknown outcome.
    """

    def __init__(self, requests: Requests, batch: Batch) -> None:
        self._history, self._seen, self._keyed = requests.history, requests.seen, requests.keyed
        self._actors, self._corrections = requests.actors, requests.corrections
        self._batch = batch
        self._agent = batch.agent
        self._now_ms = batch.now_ms
        self._cells = batch.agent.disk.values()
        self._gone = plain.Gone(self._cells)
        self._slots: list[Key] = []
        self._clocked: dict[Key, set[tuple[int, bytes]]] = {}
        self._scores: dict[MemberKey, tuple[Definition, int | None]] = {}
        self._flags: dict[Key, bool] = {}
        self.fresh: set[Key] = set()
        self.stored: list[tuple[Figure, Windows]] = []
        self.lost = False
        self.problems: list[str] = []

    # --- answers ---------------------------------------------------------------------------

    def answered(self, figures: tuple[Figure, ...], answer: Answer | Indefinite) -> None:
        """Take one request's answer into the history, if its entries are counted."""
        reasons: set[str] = set()
        counting = [figure for figure in figures if not self._is_skipped(figure)]
        for figure in counting:
            reasons |= self._reasons(figure)
        match answer:
            case Written(scores, notes):
                if reasons:
                    self.problems.append(f"{figures} were counted in spite of {sorted(reasons)}")
                    return
                boards = dict.fromkeys(figure.board for figure in figures)
                in_order = [[f for f in figures if f.board == board] for board in boards]
                for group, group_scores, group_notes in zip(in_order, scores, notes, strict=True):
                    for place, figure in enumerate(group):
                        note = group_notes.get(place, NO_NOTE)
                        self._written(figure, group_scores[place], note)
            case Imported(refused=[error]) if error.code in reasons:
                self._seen["imported result rejected"] += 1
            case Imported(refused=[]) if not reasons:
                self._seen["result imported"] += answer.imported
                self._seen["result imported again"] += answer.unchanged
                self._stored(figures[0])
            case Indefinite():
                self._seen["commit lost" if self.lost else "commit uncertain"] += 1
                for figure in counting if not (reasons or self.lost) else ():
                    self._stored(figure)
            case Refused(code="busy"):
                self._seen["commit refused"] += 1
            case Refused(code=code) if code in reasons:
                self._seen[f"{code} refused".replace("_", " ")] += 1
            case Refused(code="key_conflict") if any(map(self._conflicts, figures)):
                self._seen["key conflict"] += 1
            case _:
                self.problems.append(f"{figures} were answered {answer!r}")

    def _is_skipped(self, figure: Figure) -> bool:
        return figure.skips_closed and self._reasons(figure) == {"window_closed"}

    def _reasons(self, figure: Figure) -> set[str]:
        """Why an entry must be refused, whatever else there is."""
        board = self._batch.board(figure.board)
        if board is None:
            unused = self._batch.agent.state.catalog.find(figure.board)
            return {"board_retired" if unused is not None and unused.retired else "unknown_board"}
        reasons = set()
        names = [figure.member, *([] if figure.actor is None else [figure.actor])]
        if any(self._gone.erased(name.encode()) for name in names):
            reasons.add("member_erased")
        at_ms = self._batch.at_ms(figure)
        definition = self._batch.definition(figure.board)
        if at_ms > self._now_ms + 60_000:
            reasons.add("out_of_range")
        if figure.key is not None and definition.rule in plain.ADDED and not definition.results:
            space = plain.bucket_space(figure.board, at_ms, board.generation)
            retention_ms = plain.duration_ms(definition.key_retention or "1h")
            over = at_ms <= self._now_ms - retention_ms
            closed = plain.closed_by(self._cells, self._agent.name, space)
            if over or closed or self._gone.collected(space):
                reasons.add("key_expired")
        known = figure.key is not None and (self._is_known(figure) or self._kept(figure))
        if not known and not self._windows(figure).open:
            reasons.add("window_closed")
        if not known and not plain.may_add(definition, figure.number):
            self._seen["entry outside the add range"] += 1
            reasons.add("out_of_range")
        return reasons

    def _windows(self, figure: Figure) -> Windows:
        return self._batch.windows(figure.board, self._batch.at_ms(figure), self._cells)

    def _facts(self, figure: Figure) -> list[tuple[plain.Fact, Key]]:
        board = self._batch.board(figure.board)
        assert figure.key is not None
        assert board is not None
        return plain.records_of(
            self._cells,
            figure.board,
            figure.member.encode(),
            figure.key.encode(),
            self._batch.at_ms(figure),
            board.generation,
        )

    def _is_known(self, figure: Figure) -> bool:
        return any(key not in self.fresh for _, key in self._facts(figure))

    def _kept(self, figure: Figure) -> list[Value]:
        """The results of a key, in the windows of its time."""
        windows = self._windows(figure)
        assert figure.key is not None
        slot = b"K" + figure.key.encode()
        keys = [
            (s, figure.member.encode(), slot)
            for s in (*windows.open.values(), *windows.closed.values())
        ]
        return [self._cells[key] for key in keys if key in self._cells]

    def _conflicts(self, figure: Figure) -> bool:
        if figure.key is None:
            return False
        if self._batch.definition(figure.board).results:
            return any(value[1] != self._number(figure) for value in self._kept(figure))
        first = min(self._facts(figure), key=lambda fact: fact[0].order, default=None)
        return first is not None and self._amount(first[0]) != self._number(figure)

    def _number(self, figure: Figure) -> int:
        """What an entry adds to its counters, or its result holds."""
        return plain.stored(self._batch.definition(figure.board), figure.number)

    def _amount(self, record: plain.Fact) -> int | None:
        return record.effects[0][1] if record.effects else None

    # --- what was counted ------------------------------------------------------------------

    def _written(self, figure: Figure, scores: Mapping[str, int], note: Note) -> None:
        if note.skipped != self._is_skipped(figure):
            self.problems.append(f"{figure} is skipped: {note.skipped}")
        if note.skipped:
            self._seen["entry skipped"] += 1
            return
        definition = self._batch.definition(figure.board)
        windows = self._windows(figure)
        member = figure.member.encode()
        counted = self._stored(figure, note)
        expected = (
            {**windows.open}
            if counted and not definition.results
            else {**windows.open, **windows.closed}
        )
        # Of a kept result a window may have none yet, and a mean needs enough entries.
        partly = definition.results or definition.rule == "mean"
        removed = {
            window
            for window, space in expected.items()
            if plain.is_removed(plain.slots_of(self._cells, space, member))
        }
        if not (set() if partly else set(expected) - removed) <= set(scores) <= set(expected):
            self.problems.append(
                f"{figure} is answered for {sorted(scores)}, not {sorted(expected)}"
            )
            return
        late = set(windows.closed) if counted else self._missed(figure, windows)
        if set(note.late) != late:
            self.problems.append(f"{figure} is late in {note.late}, not in {sorted(late)}")
        self._seen["late entry"] += bool(late)
        if any(spec.every for spec in definition.windows):
            frames = plain.frames(definition, self._batch.at_ms(figure))
            in_season = any(frame.id.startswith("season:cup") for frame in frames)
            self._seen["entry in an occurrence" if in_season else "entry in a gap"] += 1
        if plain.SEASON in windows.closed:
            closes_ms = plain.times_of(definition, plain.SEASON)[0]
            self._seen["entry after a missed extension"] += self._batch.now_ms < closes_ms
        self._seen["entry with decimals"] += bool(definition.decimals)
        self._seen["entry with columns"] += bool(definition.columns)
        for window, space in expected.items():
            if window in scores or window in removed or definition.rule == "mean":
                self._scores[space, member] = (definition, scores.get(window))

    def _missed(self, figure: Figure, windows: Windows) -> set[str]:
        """The closed windows in which a repeated key is known not to have counted."""
        if self._batch.definition(figure.board).results:
            cell = figure.member.encode(), b"K" + (figure.key or "").encode()
            return {
                window
                for window, space in windows.closed.items()
                if (space, *cell) not in self._cells and not self._gone.collected(space)
            }
        spaces = [space for record, _ in self._facts(figure) for space, *_ in record.effects]
        return {it for it in windows.closed if not any(s.endswith(it.encode()) for s in spaces)}

    def _stored(self, figure: Figure, note: Note | None = None) -> bool:
        """Take an entry into the history; whether it was counted now. `note`: its answer's."""
        definition, windows = self._batch.definition(figure.board), self._windows(figure)
        member = figure.member.encode()
        self.stored.append((figure, windows))
        for space in windows.open.values():
            self._history.boards[space] = definition
            if note is None:
                self._scores.pop((space, member), None)
        if definition.results:
            return self._result(figure, windows, note)
        if figure.key is not None and definition.rule in plain.ADDED:
            return self._keyed_entry(figure, windows, note)
        for space in windows.open.values():
            self._count(figure, definition, (space, member))
        return True

    def _keyed_entry(self, figure: Figure, windows: Windows, note: Note | None) -> bool:
        """An entry with a key: whether it wrote the record of it, or one was known."""
        records = self._facts(figure)
        fresh = [(record, key) for record, key in records if key in self.fresh]
        others = [record for record, key in records if key not in self.fresh]
        counted = not others if note is None else note.counted_ms is None
        if fresh:
            self._told(figure, windows, others, *fresh[0])
        if counted:
            if not fresh or others:
                self.problems.append(f"{figure} was counted, its records are {records}")
            return bool(fresh)
        self._seen["key known"] += 1
        self._seen["key known, counted in more windows"] += bool(fresh)
        first = min(others, key=lambda fact: fact.order, default=None)
        if first is None:
            self.problems.append(f"{figure} is a duplicate of nothing")
        elif note is not None and note.counted_ms != first.hlc >> 16:
            self.problems.append(f"{figure} was counted at {first.hlc >> 16}: {note}")
        return False

    def _told(
        self,
        figure: Figure,
        windows: Windows,
        others: list[plain.Fact],
        record: plain.Fact,
        key: Key,
    ) -> None:
        """A record was written: of the windows that no other record of its key has an effect in."""
        self.fresh.discard(key)
        counted = {space for other in others for space, *_ in other.effects}
        uncounted = [space for space in windows.open.values() if space not in counted]
        effects = {space: amount for space, amount, _, _ in record.effects}
        if effects != dict.fromkeys(uncounted, self._number(figure)):
            self.problems.append(f"{figure} has the effects {effects}, its windows are {windows}")
        for space in uncounted:
            self._add(figure, (space, figure.member.encode()), record, key)

    def _add(
        self, figure: Figure, owner: MemberKey, record: plain.Fact | None, key: Key | None
    ) -> None:
        """A sum grew by an entry."""
        history, inc, number = self._history, self._agent.slot_inc, self._number(figure)
        slot = history.added(owner, inc, number, self._batch.at_ms(figure))
        self._slots.append(slot)
        after = history.slots.get(slot, (0, 0))[0]
        applied = Applied(slot, after, number, self._agent.state.inc)
        if record is not None:
            applied = Applied(slot, after, number, record.inc, record.key, record.order, key)
        self._keyed.add(applied)
        self._corrections.entered(owner, number, self._batch.at_ms(figure), self._cells)

    def _result(self, figure: Figure, windows: Windows, note: Note | None) -> bool:
        """A kept result stands in all of its windows that are open.

        One that was taken back is not added to a window that came after that: no retraction is
        known there.
        """
        member, name = figure.member.encode(), (figure.key or "").encode()
        spaces = (*windows.open.values(), *windows.closed.values())
        taken = {space for space in spaces if (space, member, b"X" + name) in self._cells}
        values = [
            self._cells.get((space, member, b"K" + name))
            for space in windows.open.values()
            if not taken or space in taken
        ]
        if None in values or any(
            value is None or value[1] != self._number(figure) for value in values
        ):
            self.problems.append(f"{figure} is kept as {values}")
        known = note is not None and note.counted_ms is not None
        self._seen["result known"] += known
        return not known

    def _count(self, figure: Figure, definition: Definition, owner: MemberKey) -> None:
        """An entry without a key was counted in a window."""
        history, at_ms = self._history, self._batch.at_ms(figure)
        number = abs(figure.number) if definition.rule == "best" else figure.number
        data: bytes = b"" if figure.data is None else msgpack.packb(figure.data)
        if definition.rule in ("best", "latest"):
            dated = figure.ago_ms is not None or figure.at_ms is not None
            self._corrections.entered(owner, number, at_ms, self._cells, dated=dated)
        match definition.rule:
            case "sum" | "mean":
                self._add(figure, owner, None, None)
            case "best":
                major = -number if definition.low else number
                history.scored((*owner, BEST), (major, -at_ms, data))
            case "distinct":
                assert figure.actor is not None
                self._flags[*owner, b"C" + figure.actor.encode()] = figure.present
            case "unique":
                assert figure.actor is not None
                self._actors.visited(owner, figure.actor, self._cells)
            case _ if figure.ago_ms is None and figure.at_ms is None:
                self._clocked.setdefault((*owner, LATEST), set()).add((number, data))
            case _:
                history.scored((*owner, LATEST), (at_ms << 16, number, data))

    # --- what it left ----------------------------------------------------------------------

    def cell_problems(self) -> list[str]:
        """What the batch left in the agent's cells, against the plain history."""
        agent, history, problems = self._agent, self._history, []
        if self.fresh:
            problems.append(
                f"idempotency records that no answer tells of: {[show(key) for key in self.fresh]}"
            )
        for key in self._slots if agent.slot_inc == agent.state.inc else ():
            problem = history.slot_problem(key, self._cells.get(key))
            problems += [problem] if problem else []
        for key, on in self._flags.items():
            value = self._cells.get(key, (0, 0, b""))
            if value[0] % 2 != on:
                problems.append(f"{show(key)} is {value} after it was set to {on}")
        for key, scores in self._clocked.items():
            newest = agent.disk.value(key)
            if newest is not None and newest[1:] in scores:
                history.scored(key, newest)
            elif key not in history.cells or newest not in history.cells[key].values:
                problems.append(f"{show(key)} is {newest}; a write without `at` must win")
        damaged = {key[:2] for key in agent.disk.damaged}
        owners = plain.by_owner(self._cells)
        for member, (definition, score) in self._scores.items():
            if member in damaged:
                continue  # what stands there is not what was written
            standing = plain.score(definition, owners.get(member, {}))
            if (0 if standing is None else standing.score) != (score or 0):
                problems.append(f"{member[1]!r}: {score} was answered, {standing} is stored")
        return problems
