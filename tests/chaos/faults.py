"""Injects faults into a local ring, and counts those that had an effect.

Every fault ends: a stopped agent is started again, a cut link is healed. An agent that does not
return is a problem in the report, and the run continues without it.
"""

from __future__ import annotations

import asyncio
import resource
from collections.abc import Awaitable, Callable, Mapping
from pathlib import Path

from bench import process_faults
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing, RingError
from tests.chaos import disks
from tests.chaos.boards import BOARDS, COUNTERS
from tests.chaos.layout import Layout, region_of
from tests.chaos.ledger import Ledger
from tests.chaos.plan import DAY_MS, PARTS, Fault, Step
from tests.chaos.ranks import RankServer, RankServerError

FILE_BYTES = 4096  # what an agent's files may grow to on a "full" disk; also its log
EVIDENCE_S = 8.0  # a cut or a full disk lasts until it refused something, at most so much longer
POLL_S = 0.02
LOOK_S = 0.2
SLOW_START_S = 10.0
DEFINED = BOARDS.keys() - {COUNTERS}


def available() -> list[Fault]:
    """The faults that this operating system allows."""
    return [fault for fault in Fault if fault is not Fault.DISK or hasattr(resource, "prlimit")]


class Injector:
    """Injects the faults of a plan; when `run` returns, all agents run that can start.

    struck: how often each fault had an effect. idle: how often it had none (a cut that refused
    nothing, a full disk without a write). problems: agents that did not return, each with the
    fault before it.
    """

    def __init__(
        self,
        ring: LocalRing,
        layout: Layout,
        servers: Mapping[str, RankServer],
        ledger: Ledger,
        copies: Path,
    ) -> None:
        self._ring = ring
        self._layout = layout
        self._servers = servers
        self._ledger = ledger
        self._copies = copies
        self._parts: dict[tuple[str, str], asyncio.Lock] = {}
        self._one_disk = asyncio.Lock()  # two disks that go back at once would hide what is lost
        self._cut: dict[str, int] = {}  # by region, how many of its shards are partitioned
        self.struck: dict[Fault, int] = {}
        self.idle: dict[Fault, int] = {}
        self.now: list[str] = []
        self.problems: list[str] = []

    async def run(self, plan: list[Step], say: Callable[[str], None]) -> None:
        """Inject each fault at its time; returns when the last has ended.

        On a slow machine, faults queue behind restarts. Those still queued at the end of the plan
        are skipped, unless their kind has not had an effect yet.
        """
        began = asyncio.get_running_loop().time()
        end_s = began + max((step.at_s + step.seconds for step in plan), default=0)
        async with asyncio.TaskGroup() as group:
            for step in plan:
                await asyncio.sleep(began + step.at_s - asyncio.get_running_loop().time())
                group.create_task(self._strike(step, end_s, say))

    async def _strike(self, step: Step, end_s: float, say: Callable[[str], None]) -> None:
        make: Mapping[Fault, Callable[[Step], Awaitable[bool]]] = {
            Fault.CUT: self._cut_off,
            Fault.STAGGER: self._stagger,
            Fault.KILL: self._kill,
            Fault.PAUSE: self._pause,
            Fault.STOP: self._stop,
            Fault.RESTORE: self._restore,
            Fault.ROLLBACK: self._roll_back,
            Fault.WIPE: self._wipe,
            Fault.TOKEN: self._lose_token,
            Fault.CLOCK: self._shift_clock,
            Fault.DISK: self._fill_disk,
            Fault.FLUSH: self._flush,
            Fault.REDIS: self._kill_redis,
            Fault.FAILOVER: self._fail_over,
        }
        async with self._parts.setdefault(step.part, asyncio.Lock()):
            if step.part[1] == "process" and self._ring[step.agent].process is None:
                return  # it did not come back from an earlier fault, which was noted
            if asyncio.get_running_loop().time() > end_s and step.fault in self.struck:
                say(f"{step} (skipped: time is up)")
                return
            say(str(step))
            name = f"{step.fault} {step.part[0]}"
            self.now.append(name)
            try:
                happened = await make[step.fault](step)
            except (RingError, RankServerError) as error:
                self.problems.append(f"after {step}: {error}")
            else:
                counts = self.struck if happened else self.idle
                counts[step.fault] = counts.get(step.fault, 0) + 1
            finally:
                self.now.remove(name)

    async def _cut_off(self, step: Step) -> bool:
        return await self._partition(region_of(step.agent), self._layout.shards, step.seconds)

    async def _stagger(self, step: Step) -> bool:
        """Partition a region, then reconnect its shards one at a time, from last to first."""
        shards = self._layout.shards
        effects = [
            await self._partition(region_of(step.agent), count, step.seconds / shards)
            for count in range(shards, 0, -1)
        ]
        return all(effects)

    async def _partition(self, region: str, shards: int, seconds: float) -> bool:
        """Partition a region's first shards; returns whether a connection was rejected."""
        before = self._ring.refused[0]
        self._cut[region] = shards
        self._ring.cut_off(*self._layout.agents_in(region), shards=shards)
        try:
            await asyncio.sleep(seconds)
            await _until(lambda: self._ring.refused[0] > before)
            return self._ring.refused[0] > before
        finally:
            del self._cut[region]
            self._ring.heal()
            for name, count in self._cut.items():  # others are still partitioned
                self._ring.cut_off(*self._layout.agents_in(name), shards=count)

    async def _start(self, agent: str) -> None:
        """Start an agent. Each Redis fault restarts its rebuild, so a slow start defers them."""
        start = asyncio.create_task(self._ring.start(agent))
        try:
            await asyncio.wait([start], timeout=SLOW_START_S)
            if not start.done():
                redis = region_of(agent), PARTS[Fault.REDIS]
                async with self._parts.setdefault(redis, asyncio.Lock()):
                    await asyncio.wait([start])
            await start
        finally:
            start.cancel()

    async def _kill(self, step: Step) -> bool:
        self._ring.kill(step.agent, wait_for_workers=False)
        await asyncio.sleep(step.seconds)
        await self._start(step.agent)
        return True

    async def _pause(self, step: Step) -> bool:
        pids = self._ring.pids(step.agent)
        process_faults.pause(self._ring, step.agent)
        try:
            await asyncio.sleep(step.seconds)
            return bool(pids) and all(map(_is_stopped, pids))
        finally:
            process_faults.resume(self._ring, step.agent)

    async def _stop(self, step: Step) -> bool:
        code = await self._ring.stop(step.agent)
        if code != 0:
            self.problems.append(f"after {step}: the agent exited on SIGTERM with code {code}")
        await asyncio.sleep(step.seconds)
        await self._start(step.agent)
        return True

    async def _end(self, step: Step) -> None:
        """Stop an agent before its disk changes: half of the time cleanly, else by SIGKILL."""
        if step.number < 0.5:
            await self._ring.stop(step.agent)
        else:
            self._ring.kill(step.agent)

    async def _restore(self, step: Step) -> bool:
        """Replace an agent's database with an earlier copy, as an operator does."""
        agent, copy = self._ring[step.agent], self._copies / step.agent
        await asyncio.to_thread(disks.copy_disk, agent, copy)
        await asyncio.sleep(step.seconds)
        return await self._replace(step, copy, disks.put_back)

    async def _roll_back(self, step: Step) -> bool:
        """Replace an agent's whole folder with its state at an earlier clean stop."""
        agent, copy = self._ring[step.agent], self._copies / step.agent
        await self._ring.stop(step.agent)
        await asyncio.to_thread(disks.copy_disk, agent, copy)
        await self._start(step.agent)
        await asyncio.sleep(step.seconds)
        return await self._replace(step, copy, disks.roll_back)

    async def _replace(self, step: Step, copy: Path, put: disks.Put) -> bool:
        agent = self._ring[step.agent]
        async with self._one_disk:
            if not await self._others_know(agent):
                return False
            await self._end(step)
            kept = await asyncio.to_thread(disks.copied_cells, agent, copy)
            await self._note_loss(agent, kept)
            await asyncio.to_thread(put, agent, copy)
        await self._start(step.agent)
        return True

    async def _wipe(self, step: Step) -> bool:
        agent = self._ring[step.agent]
        async with self._one_disk:
            if not await self._others_know(agent, joined=True):
                return False
            await self._end(step)
            await self._note_loss(agent, {})
            await asyncio.to_thread(disks.empty, agent)
        await asyncio.sleep(step.seconds)
        await self._start(step.agent)
        return True

    def _other_replicas(self, agent: LocalAgent) -> list[LocalAgent]:
        names = self._layout.replicas_of(agent.name)
        return [self._ring[name] for name in names if name != agent.name]

    async def _others_know(self, agent: LocalAgent, *, joined: bool = False) -> bool:
        """Wait until another disk has the boards; without them no client could write.

        Args:
            joined: that disk must also have finished joining. Two incomplete agents would form a
                new ring, which lacks old data and refuses to continue the backups.
        """
        others = self._other_replicas(agent)
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + EVIDENCE_S
        while loop.time() < deadline_s:
            for other in others:
                if joined and not await asyncio.to_thread(disks.has_joined, other):
                    continue
                if await asyncio.to_thread(disks.knows, other, DEFINED):
                    return True
            await asyncio.sleep(LOOK_S)
        return False

    async def _note_loss(self, agent: LocalAgent, kept: disks.Cells) -> None:
        """Record which cells only this disk has, before they are removed."""
        now_s = asyncio.get_running_loop().time()  # what is sent from now on is on no disk yet
        others = self._other_replicas(agent)
        gone = await asyncio.to_thread(disks.cells_of, agent)
        held = [await asyncio.to_thread(disks.cells_of, other) for other in others]
        self._ledger.disk_changed(disks.loss_of(region_of(agent.name), now_s, gone, [kept, *held]))
        await self.check_claims(f"before {agent.name}'s disk is changed")

    async def check_claims(self, when: str) -> None:
        """Record a problem if an agent claims writes that it does not have."""
        false = []
        for name in self._layout.agents_in(self._layout.regions[0]):
            replicas = [self._ring[each] for each in self._layout.replicas_of(name)]
            false += await asyncio.to_thread(disks.false_claims, replicas)
        self.problems += (
            [f"{when}, {len(false)} claimed writes are missing: {false[0]}"] if false else []
        )

    async def _lose_token(self, step: Step) -> bool:
        await self._end(step)
        await asyncio.sleep(step.seconds)
        gone = await asyncio.to_thread(disks.lose_token, self._ring[step.agent])
        await self._start(step.agent)
        return gone

    async def _shift_clock(self, step: Step) -> bool:
        """Restart an agent with a clock up to a day wrong, and again with the right one."""
        shift_ms = round((2 * step.number - 1) * DAY_MS)
        try:
            await self._restart_shifted(step.agent, shift_ms)
            await asyncio.sleep(step.seconds)
        finally:
            await self._restart_shifted(step.agent, 0)
        return True

    async def _restart_shifted(self, agent: str, shift_ms: int) -> None:
        self._ring.change(agent, "agent", "clock_shift_ms", shift_ms)
        await self._ring.stop(agent)
        await self._start(agent)

    async def _fill_disk(self, step: Step) -> bool:
        agent, region = self._ring[step.agent], region_of(step.agent)
        before = self._ledger.not_ok.get(region, 0)
        process_faults.limit_files(self._ring, step.agent, FILE_BYTES)
        try:
            await asyncio.sleep(step.seconds)
            await _until(lambda: self._ledger.not_ok.get(region, 0) > before)
            return self._ledger.not_ok.get(region, 0) > before
        finally:
            process_faults.limit_files(self._ring, step.agent, None)
            if agent.process is not None and agent.process.returncode is not None:
                self.problems.append(f"after {step}: the agent exited\n{agent.end_of_log}")
                agent.process = None

    async def _flush(self, step: Step) -> bool:
        return await self._servers[region_of(step.agent)].flush() > 0

    async def _kill_redis(self, step: Step) -> bool:
        return await self._servers[region_of(step.agent)].kill(step.seconds)

    async def _fail_over(self, step: Step) -> bool:
        return await self._servers[region_of(step.agent)].fail_over(step.seconds)


def _is_stopped(pid: int) -> bool:
    """Whether a process is stopped by a signal; taken as true where /proc does not tell."""
    try:
        stat = Path(f"/proc/{pid}/stat").read_text()
    except OSError:
        return True
    return stat.rpartition(")")[2].split()[0] == "T"


async def _until(holds: Callable[[], bool]) -> None:
    """Wait at most EVIDENCE_S for a condition."""
    loop = asyncio.get_running_loop()
    deadline_s = loop.time() + EVIDENCE_S
    while not holds() and loop.time() < deadline_s:  # noqa: ASYNC110 -- counters have no events
        await asyncio.sleep(POLL_S)
