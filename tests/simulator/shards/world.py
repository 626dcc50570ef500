"""Plays the events of a sharded run, then heals the ring and checks how it ends."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from random import Random

from agent.boards.bans import ban_key
from agent.boards.definition import check
from agent.boards.rules.counting import BoardEntries
from agent.entry import Entry
from agent.finals.parts import stranded
from agent.finals.shard_calls import PartQuery
from agent.finals.standings import differences
from agent.finals.steps import closed_windows
from agent.replica.board_changes import Define
from agent.replica.entries import Write
from agent.replica.exchange import ChunkLimits
from agent.replica.final_marks import OverrideFinal
from agent.replica.moderation import Erase, LiftBan, SetBan
from agent.replica.operation import Written
from agent.shards import shard_of
from agent.store.lists.list_file import unpaced
from agent.store.lists.marks import final_in
from tests.simulator import final_rows, keeping, lists, plain
from tests.simulator.agent import SimulatedAgent
from tests.simulator.certifying import Surroundings
from tests.simulator.events import HOUR_MS, Event, ShardStep, told
from tests.simulator.faults import MakeDisk
from tests.simulator.script import Settings
from tests.simulator.shard_events import BOARD, FAULTS, REGIONS, layout_of
from tests.simulator.shards.bridge_checks import bridge_problems, score_problems
from tests.simulator.shards.dry_runs import dry_run, dry_run_problems
from tests.simulator.shards.judge import Judge, end_ms
from tests.simulator.shards.oracle import Oracle, Result
from tests.simulator.shards.ring import Node, ShardedRing

SKIPPED = 0.15  # the share of a round's tasks that are not done
ROUNDS_MAX = 60
QUIET_ROUNDS = 3  # a survey, a query and a sum change no cell
MOVES_MAX = 100
ALL_CELLS = 10_000
KEEP_EVERY_MS = 600_000  # divides the times at which windows close and expire


class FailedError(Exception):
    """A check has failed, which ends the run."""


class ShardedWorld:
    """One run of the theme `shards`; see `World` for its attributes."""

    def __init__(self, settings: Settings, make_disk: MakeDisk, *, trace: bool = False) -> None:
        self.seen: Counter[str] = Counter()
        self.problems: list[str] = []
        self.trace: list[str] = []
        self.writes = 0
        self._tracing, self._layout = trace, layout_of(settings.seed)
        self._ring = ShardedRing(settings, self._layout, make_disk, self.seen)
        self._oracle = Oracle(self._layout.definition)
        self._judge = Judge(self._ring, self._oracle, self.seen)
        self._checked: dict[Node, object] = {}
        self._kept: dict[Node, object] = {}

    @property
    def exchanges(self) -> int:
        """How many chunks were replicated."""
        return self._ring.exchanges

    def play(self, script: Sequence[Event]) -> None:
        """Play a script, heal the ring and check it."""
        ring, first = self._ring, self._ring.regions[REGIONS[0]][0].agent
        assert first is not None
        first.run([Define(BOARD, check(self._layout.definition))], ring.now_ms)
        with suppress(FailedError):
            self._converge()
            for event in script:
                assert isinstance(event, ShardStep)
                self.trace += [told(event)] if self._tracing else []
                self._advance(event.at)
                self._play(event)
                self._check(*ring)
            self._end()

    def _advance(self, now_ms: int) -> None:
        for space in self._oracle.results.keys() - self._oracle.hidden.keys():
            if end_ms(space) <= now_ms:
                self._oracle.hidden[space] = {*filter(self._is_hidden, self._oracle.moderated)}
        self._ring.advance(now_ms)

    def _is_hidden(self, member: bytes) -> bool:
        if member in self._oracle.erased:
            return all(plain.Gone(node.disk.values()).erased(member) for node in self._ring)
        bans = (node.disk.value(ban_key(member, BOARD)) for node in self._ring if not node.shard)
        return all(ban is not None and ban[0] % 2 for ban in bans)

    def _fail(self, problems: Iterable[str]) -> None:
        self.problems += problems
        if self.problems:
            raise FailedError

    def _check(self, *nodes: Node) -> None:
        for node in nodes:
            disk = node.disk
            if self._checked.get(node) != (now := (disk.state().lsn, [*disk.lists.values()])):
                own, disk.own_rows, disk.changed = disk.own_rows, [], []
                self._checked[node] = now
                self._fail(self._judge.problems(node, own))
            self._fail(f"{node}: {problem}" for problem in disk.problems)

    # --- requests --------------------------------------------------------------------------

    def _play(self, event: ShardStep) -> None:
        if event.act == "work":
            self._work(Random(event.chance))
        elif event.act in FAULTS:
            self._ring.begin_fault(event)
        elif event.act == "split":
            self._ring.split(event.region)
        elif event.act == "write":
            self._write(event)
        elif (agent := self._ring.regions[event.region][0].agent) is not None:
            (self._override if event.act == "override" else self._moderate)(agent, event)

    def _node(self, region: str, member: str) -> Node:
        nodes = self._ring.regions[region]
        return nodes[shard_of(member.encode(), len(nodes))]

    def _submit(self, node: Node, board: str, entry: Entry) -> bool:
        write, agent = Write((BoardEntries(board, [entry], [0]),)), node.agent
        return agent is not None and isinstance(agent.run([write], self._ring.now_ms)[0], Written)

    def _write(self, event: ShardStep) -> None:
        nodes, now_ms, member = self._ring.regions[event.region], event.at, event.member.encode()
        if (agent := nodes[shard_of(member, len(nodes))].agent) is None:
            return
        entry = Entry(event.member, score=event.number)
        if self._layout.definition.rule == "sum":
            entry = Entry(event.member, add=event.number)
        if isinstance(agent.run([Write((BoardEntries(BOARD, [entry], [0]),))], now_ms)[0], Written):
            frame, *_ = plain.frames(self._layout.definition, now_ms)
            (hours,) = (e for e in agent.state.catalog.board(BOARD).counted if not e.series.endless)
            space = hours.prefix + frame.id.encode()
            self._oracle.results[space].append(Result(agent.name, member, event.number))
            self.writes += 1

    def _moderate(self, agent: SimulatedAgent, event: ShardStep) -> None:
        member, oracle = event.member.encode(), self._oracle
        operation = {
            "ban": SetBan(member, BOARD, None, "cheats", "ops"),
            "lift": LiftBan(member, BOARD, "appeal", "ops"),
            "erase": Erase(member, event.chance.to_bytes(16)),
        }[event.act]
        if agent.run([operation], event.at)[0] is not True:
            return
        self.seen[f"{event.act} done"] += 1
        oracle.moderated.add(member)
        if event.act != "ban" and member not in oracle.erased:  # both end a ban
            for hidden in oracle.hidden.values():
                hidden.discard(member)
        if event.act == "erase":
            oracle.erased.add(member)

    def _override(self, agent: SimulatedAgent, event: ShardStep) -> None:
        """Override a closed window, mostly without the agents that some shard cannot reach."""
        r, nodes = Random(event.chance), self._ring.regions[event.region]
        without = set[str]().union(*map(self._ring.unreachable, nodes))
        if r.random() < 0.2:
            without = {node.name for node in self._ring if r.random() < 0.1}
        if spaces := sorted(closed_windows(self._oracle.results, agent.state)):
            self._begin_version(agent, event.region, r.choice(spaces), without)

    def _begin_version(
        self, agent: SimulatedAgent, region_name: str, space: bytes, without: set[str]
    ) -> None:
        shards = self._ring.other_shards(region_name)
        if None in shards:
            return
        parts = [shard.part(cut, PartQuery(space)) for shard, cut in filter(None, shards)]
        without = without | stranded(agent.state.ring, parts, without)
        final = final_in(agent.disk.snapshot(), space)
        if agent.name not in without:
            version, names = final.next_version, tuple(sorted(without))
            override = OverrideFinal(space, version, names, "it is down", "ops", final.known)
            agent.run([override], self._ring.now_ms)
            self._judge.overridden(space, version, without, final)
            self.seen["override" if final.in_force is None else "override of a final"] += 1

    # --- background work -------------------------------------------------------------------

    def _work(self, r: Random | None) -> None:
        """Run most of all nodes' tasks in a random order; without `r`, all of them in full."""
        tasks = [(node, task) for node in self._ring for task in self._tasks(node, r)]
        if r is not None:
            tasks = r.sample(tasks, round(len(tasks) * (1 - SKIPPED)))
        for node, task in tasks:
            task()
            self._check(node)

    def _tasks(self, node: Node, r: Random | None) -> Iterator[Callable[[], object]]:
        ring, agent = self._ring, node.agent
        if agent is None:
            return
        for peer in ring.peers(node):
            rows_max = ALL_CELLS if r is None else r.choice((1, 3, ALL_CELLS, ALL_CELLS))
            yield partial(ring.pull, node, peer, ChunkLimits(rows_max=rows_max))
        for peer in ring.bridged(node):
            rows_max = ALL_CELLS if r is None else r.choice((1, 3, ALL_CELLS, ALL_CELLS))
            yield partial(self._bridge, node, peer, ChunkLimits(rows_max=rows_max))
        if r is None:
            yield agent.certifying.wait_out_cutoff
        yield partial(self._keep, node, agent)
        if node.shard:
            yield partial(ring.copy_policy, node)
        elif agent.state.shard is not None:
            yield lambda: agent.certifying.run_survey(self._around(node))
        yield partial(self._certify, node, agent, MOVES_MAX if r is None else r.choice((1, 4, 12)))

    def _bridge(self, node: Node, peer: Node, limits: ChunkLimits) -> None:
        if self._ring.pull_over_bridge(node, peer, limits):
            self._fail(bridge_problems(node, peer))

    def _keep(self, node: Node, agent: SimulatedAgent) -> None:
        """Run the collector if its input has changed; doing so in every round is slow."""
        now_ms, certifier = self._ring.clock_ms(node), agent.certifying.certifier
        shared = [certifier.expiry(board.name) for board in agent.state.catalog]
        limits = shared, agent.certifying.cutoff.erasures() is None
        heard_ms = agent.heard.at(agent.state, now_ms, now_ms)
        times = now_ms // KEEP_EVERY_MS, heard_ms // KEEP_EVERY_MS
        inputs = agent, agent.state.lsn, agent.state.caught_up, limits, times
        if self._kept.get(node) != inputs:
            self._kept[node] = inputs
            keeping.keep(agent, keeping.COMMITS_MAX, now_ms, self.seen)

    def _around(self, node: Node) -> Surroundings:
        ring = self._ring
        peers = [peer.disk for peer in ring.peers(node)]
        now_ms = ring.clock_ms(node)
        around = Surroundings(now_ms, peers, ring.unreachable(node), self._judge.copied)
        return around._replace(shards=ring.other_shards(node.region))

    def _certify(self, node: Node, agent: SimulatedAgent, moves: int) -> None:
        for _ in agent.certifying.work(self._around(node), moves):
            self._check(node)

    # --- the end ---------------------------------------------------------------------------

    def _converge(self) -> None:
        quiet = 0
        for _ in range(ROUNDS_MAX):
            before = [(node.disk.state().lsn, len(node.disk.lists)) for node in self._ring]
            self._work(None)
            after = [(node.disk.state().lsn, len(node.disk.lists)) for node in self._ring]
            quiet = quiet + 1 if after == before else 0
            if quiet == QUIET_ROUNDS:
                return
        self._fail([f"no convergence in {ROUNDS_MAX} rounds"])

    def _heal(self) -> None:
        """End all faults. During a split, check the scores before finishing it."""
        self._ring.heal()
        if self._ring.is_splitting:
            self._converge()
            self._fail(score_problems(self._ring, self._oracle, self._layout.definition))
            self.seen["converged during a split"] += 1
            self._ring.finish_split()

    def _end(self) -> None:
        """Heal, revise the windows that are kept, and let them expire."""
        ring, spaces = self._ring, sorted(self._oracle.results)
        self._heal()
        self._advance(max([ring.now_ms, *map(end_ms, spaces)]))
        self._converge()
        self._fail(self._unfinished())
        for space in spaces:
            self._revise(space)
        self._advance(ring.now_ms + 24 * HOUR_MS)
        self._converge()
        self._fail(self._unfinished())
        self._fail(
            f"{node} still has the cells of {plain.split(space)[1]}"
            for node in ring
            for space in spaces
            if space in node.disk.snapshot().spaces()
        )

    def _revise(self, space: bytes) -> None:
        """Revise a window in a quiet ring, and check the dry run."""
        shards = [node.agent for node in self._ring.regions[REGIONS[0]] if node.agent]

        def current_list() -> bytes | None:
            current = final_in(shards[0].disk.snapshot(), space).in_force
            return current and shards[0].disk.list_of(space, current.hash)

        if self._judge.has_expired(space) or (base := current_list()) is None:
            return
        compared = dry_run(shards, space, base)
        self._begin_version(shards[0], REGIONS[0], space, set())
        self._converge()
        self._fail(dry_run_problems(compared, base, current_list() or base))
        self.seen.update(f"dry run: a member {change}" for change in compared.counts)

    def _unfinished(self) -> Iterator[str]:
        """Regions have equal cells and versions, list what came late, and have no erased name."""
        for node in self._ring:
            assert node.agent is not None
            yield from final_rows.name_problems(node.agent, node.disk.values())
            first = self._ring.regions[REGIONS[0]][node.shard]
            if differing := node.disk.values().items() ^ first.disk.values().items():
                yield f"{node} and {first} differ in {min(differing)[0]}"
        for space in sorted(self._oracle.results):
            name, firsts = plain.split(space)[1], [node for node in self._ring if not node.shard]
            for node in firsts:
                final = final_in(node.disk.snapshot(), space)
                if final != final_in(firsts[0].disk.snapshot(), space):
                    yield f"{node} and {firsts[0]} differ in the marks of {name}"
                if final.hashes - node.disk.lists_of(space).keys():
                    yield f"{node} lacks the rows of a version of {name}"
                if self._judge.has_expired(space) or not self._oracle.has_members(space):
                    continue
                if (current := final.in_force) is None or not final.certified_by([node.name]):
                    yield f"{node} has not certified version {final.version} of {name}"
                elif database := node.disk.list_of(space, current.hash):
                    yield from self._late_problems(node.region, space, current.hash, database)

    def _late_problems(
        self, region_name: str, space: bytes, hash_: bytes, database: bytes
    ) -> Iterator[str]:
        nodes, scores = self._ring.regions[region_name], self._oracle.scores(space)
        for node in nodes:
            state = node.disk.state()
            mine = {member for member in scores if shard_of(member, len(nodes)) == node.shard}
            rows = [row for row in lists.content_of(database)[1] if row.member in mine]
            listed, late = {row.member: row.score for row in rows}, set[bytes]()
            placed = state.catalog.window_of(space)
            if placed is not None and (space, hash_) not in node.disk.unchanged:
                shown = differences(node.disk.snapshot(), placed, state, rows, unpaced).shown
                late = {each.member for each in shown} - self._oracle.moderated
            expected = {member for member in mine if {listed.get(member)} != scores[member]}
            self.seen["came after a final"] += bool(late)
            if late != expected - self._oracle.moderated:
                yield f"{node} lists {sorted(late)} as late, not {sorted(expected)}"
