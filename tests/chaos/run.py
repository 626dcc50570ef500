"""Runs a chaos test: injects faults under writes, heals, checks all totals."""

from __future__ import annotations

import asyncio
import shutil
import time
from collections.abc import Callable, Mapping
from contextlib import AsyncExitStack, suppress
from dataclasses import dataclass, field
from pathlib import Path
from tempfile import mkdtemp
from typing import Any

import aiohttp
from redis.exceptions import RedisError

from bench.local_reader import LocalReader
from cluster.demo.check import check_everything
from cluster.demo.expected import Entry, Expectation
from cluster.demo.verdict import Verdict
from cluster.local_ring.agent import LocalAgent
from cluster.local_ring.ring import LocalRing, RingError
from tests.chaos import disks
from tests.chaos.backups import judge_backups, new_store, settings_for
from tests.chaos.boards import BOARDS, COUNTERS
from tests.chaos.clients import Client, read_on
from tests.chaos.contests import Contests
from tests.chaos.faults import Injector
from tests.chaos.finals_judge import Contest, unsettled_final, wrong_finals
from tests.chaos.judge import SHOWN_MAX, Judgement, judge
from tests.chaos.layout import Layout, region_of
from tests.chaos.ledger import Ledger, Outcome
from tests.chaos.plan import Fault, Step, draw
from tests.chaos.ranks import RankServer
from tests.chaos.rebuilds import FixedBoards

LOGGED_FAULTS = {
    "a traceback": "Traceback (most recent call last)",
    "a missed wake-up": "wake_up_missed",
}
CONVERGE_S = 90.0
CERTIFY_S = 30.0  # after convergence
OUTAGE_S = 60.0  # for a majority to certify by deadline
MAJORITY_REGIONS_MIN = 3
SHARDS = 2
UNREADABLE = (aiohttp.ClientError, RedisError, TimeoutError, LookupError, ValueError)
CLIENTS = 2  # of each region
READER_CLIENT = 1  # the number of the client that writes through a reader
PAGE = 1_000
POLL_S = 0.1
ANSWER_S = 10.0
NAMES = ("eu", "us", "ap", "sa", "af", "au", "in", "cn")
# What was cut off is looked for again soon: a run is short.
SETTINGS: dict[str, dict[str, Any]] = {
    "gossip": {"backoff_max_s": 1.0, "interval_s": 0.3},
    "projection": {"check_s": 0.5},
    "keeping": {"interval_s": 0.2, "clock_settle_s": 1.0},
}


@dataclass(frozen=True, slots=True)
class Options:
    """The parameters of a run.

    seconds: how long faults are injected, without the start and the check.
    folder: keeps the ring's files and logs; else a temporary one does if the run fails.
    clients: writers of each region.
    machines: of each region, which divide its shards.
    backups: every agent makes continuous backups, which are checked too.
    """

    seed: int
    seconds: float
    regions: int = 3
    faults: tuple[Fault, ...] = tuple(Fault)
    folder: Path | None = None
    clients: int = CLIENTS
    shards: int = SHARDS
    machines: int = 1
    backups: bool = False

    @property
    def names(self) -> tuple[str, ...]:
        """The regions' names."""
        return NAMES[: self.regions]

    @property
    def layout(self) -> Layout:
        """The agents of each region."""
        return Layout(self.names, self.shards, self.machines)

    @property
    def command(self) -> str:
        """The command that runs the same plan."""
        chosen = "" if set(self.faults) == set(Fault) else f" --faults {','.join(self.faults)}"
        machines = "" if self.machines == 1 else f" --machines {self.machines}"
        backups = " --backups" if self.backups else ""
        return (
            f'make chaos ARGS="--seed {self.seed} --seconds {self.seconds:g}'
            f" --regions {self.regions} --shards {self.shards}{machines}{chosen}"
            f'{backups}"'
        )


@dataclass(slots=True)
class Report:
    """The result of a run.

    folder: the ring's files and logs; None if they were deleted.
    """

    options: Options
    folder: Path | None = None
    plan: list[Step] = field(default_factory=list)
    ledger: Ledger = field(default_factory=Ledger)
    fixed: FixedBoards = field(default_factory=FixedBoards)
    contests: list[Contest] = field(default_factory=list)
    wrong_finals: list[str] = field(default_factory=list)
    struck: dict[Fault, int] = field(default_factory=dict)
    idle: dict[Fault, int] = field(default_factory=dict)
    judgement: Judgement = field(default_factory=Judgement)
    verdict: Verdict = field(default_factory=Verdict)
    converged_s: float | None = None
    problems: list[str] = field(default_factory=list)
    alarms: dict[str, float] = field(default_factory=dict)
    seconds: float = 0.0

    @property
    def right(self) -> bool:
        """Whether nothing was lost, doubled or invented, and every agent came back."""
        return (
            self.judgement.right
            and self.verdict.equal
            and self.converged_s is not None
            and not self.ledger.wrong_reads
            and not self.wrong_finals
            and not self.problems
        )

    @property
    def findings(self) -> list[str]:
        """The first problems of each kind, one sentence each."""
        sentences = [*self.problems, *self.judgement.shown, *self.ledger.shown]
        sentences += self.wrong_finals[:SHOWN_MAX]
        if self.converged_s is None:
            sentences += self.verdict.shown + self.verdict.timeouts
        return sentences


@dataclass(slots=True)
class RunProgress:
    """The progress of a run, for a display."""

    seconds: float
    ledger: Ledger
    phase: str = "starting"
    began_s: float = 0.0
    now: list[str] = field(default_factory=list)

    @property
    def passed_s(self) -> float:
        """Seconds since the first write; at most those of the run."""
        return min(self.seconds, time.monotonic() - self.began_s) if self.began_s else 0.0


async def run(
    options: Options,
    say: Callable[[str], None] = lambda _: None,
    watch: Callable[[RunProgress], None] = lambda _: None,
) -> Report:
    """Run a chaos test and check the totals; no process is left running.

    Args:
        options: what to run.
        say: called with a sentence for each fault and phase.
        watch: called once at the start, with an object that shows the progress.

    Raises:
        RingError, RankServerError, TimeoutError, aiohttp.ClientError: the ring could not be
            started or could not be looked at.
    """
    folder = options.folder or Path(mkdtemp(prefix="tallyring-chaos-"))
    report, has_failed = Report(options, folder), False
    try:
        await _run(report, folder, say, watch)
        has_failed = not report.right
    except Exception:
        has_failed = True
        say(f"the agents' files and logs are in {folder}")
        raise
    finally:
        if not (has_failed or options.folder):
            await asyncio.to_thread(shutil.rmtree, folder, ignore_errors=True)
            report.folder = None
    return report


async def _run(
    report: Report, folder: Path, say: Callable[[str], None], watch: Callable[[RunProgress], None]
) -> None:
    options, layout = report.options, report.options.layout
    report.plan = draw(options.seed, options.seconds, layout.agents, options.faults)
    watched = RunProgress(options.seconds, report.ledger)
    watch(watched)
    began_s = time.monotonic()
    store = new_store(folder) if options.backups else None
    async with AsyncExitStack() as parts:
        ring, servers = await _started(layout, folder, store, parts)
        say(f"{options.regions} regions are running, in {ring.folder}")
        await ring.define(spec for spec in BOARDS.values() if spec.name != COUNTERS)
        await report.fixed.fill([each.first_url for each in ring.agents.values()], layout.shards)
        readers = {
            region_of(name): await parts.enter_async_context(LocalReader(ring[name]))
            for name in layout.one_agent_per_region
            if options.clients > READER_CLIENT
        }
        injector = Injector(ring, layout, servers, report.ledger, folder / "copies")
        watched.now = injector.now
        watched.began_s, watched.phase = time.monotonic(), "injecting faults"
        urls = {
            region: [url for name in layout.agents_in(region) for url in ring[name].urls]
            for region in layout.regions
        }
        contests = Contests(report.ledger, urls, options.seed)
        report.contests = contests.all
        async with contests.watching():
            await _strike(ring, readers, injector, contests, report, say)
            watched.phase = "healing"
            say("all faults have ended; waiting for the regions to converge")
            report.struck, report.idle = injector.struck, injector.idle
            await _revive(ring, report)
            await _judge(ring, report)
            if report.converged_s is not None and options.regions >= MAJORITY_REGIONS_MIN:
                watched.phase = "certifying by deadline"
                await _certify_by_deadline(ring, contests, report, say)
        await _judge_finals(contests, report)
        if report.converged_s is not None:
            report.problems += await _judge_readers(ring, readers, report)
            if store is not None:
                watched.phase = "restoring backups"
                report.problems += await judge_backups(ring, layout, store, folder / "restored")
        await injector.check_claims("at the end")
        report.problems[:0] = injector.problems
    logs = [each.log for each in ring.agents.values()] + [each.log for each in readers.values()]
    report.problems += [
        f"a log shows {fault}: {log}"
        for log in logs
        for fault, text in LOGGED_FAULTS.items()
        if text in log.read_text(errors="replace")
    ]
    report.seconds = time.monotonic() - began_s


async def _started(
    layout: Layout, folder: Path, store: Path | None, parts: AsyncExitStack
) -> tuple[LocalRing, dict[str, RankServer]]:
    """Start a ring in which every machine is a seed, and each region has a Redis that can fail."""
    servers = {region: RankServer(folder / "redis" / region) for region in layout.regions}
    for server in servers.values():
        parts.push_async_callback(server.stop)
        await server.start()
    settings = SETTINGS | {"ring": {"shards": layout.shards}}
    if store is not None:
        settings["backup"] = settings_for(store)
    ring = LocalRing((), folder=folder / "ring", links=True, settings=settings)
    await parts.enter_async_context(ring)
    for name in layout.agents:
        ring.use_redis(name, servers[region_of(name)].url)
        await ring.add(name, start=False)
    for name in layout.agents:
        ring.change(name, "ring", "seeds", [agent.advertise for agent in ring.agents.values()])
        ring.change(name, "redis", "details", region_of(name) != layout.regions[0])
        if layout.machines > 1:
            region = region_of(name)
            ring.change(name, "agent", "region", region)
            ring.change(name, "agent", "run", ",".join(map(str, layout.shards_of(name))))
            ring.change(name, "ring", "machines", [ring[n].url for n in layout.agents_in(region)])
    await asyncio.gather(*map(ring.start, layout.agents))
    return ring, servers


async def _strike(
    ring: LocalRing,
    readers: Mapping[str, LocalReader],
    injector: Injector,
    contests: Contests,
    report: Report,
    say: Callable[[str], None],
) -> None:
    """Write and read at every agent while the plan's faults are injected."""
    options, layout, ended = report.options, report.options.layout, False

    def urls(number: int) -> dict[str, str]:
        """One machine of each region; workloads with different numbers use different ones."""
        index = number % layout.machines
        return {name: ring[layout.agents_in(name)[index]].first_url for name in layout.regions}

    def until() -> bool:
        return ended

    began_s = time.monotonic()
    async with asyncio.TaskGroup() as group:
        for number in range(options.clients):
            for region, url in urls(number).items():
                target = readers[region].url if number == READER_CLIENT else url
                client = Client(report.ledger, region, target, number, options.seed)
                group.create_task(client.run(until))
        for number in range(layout.machines):
            for region, url in urls(number).items():
                group.create_task(read_on(report.ledger, region, url, options.seed, until))
        servers = [(region_of(name), agent.first_url) for name, agent in ring.agents.items()]
        for region, url in servers + [(region, each.url) for region, each in readers.items()]:
            group.create_task(report.fixed.run(report.ledger, region, url, options.seed, until))
        group.create_task(contests.play(options.seconds, until))
        try:
            await injector.run(report.plan, say)
            await asyncio.sleep(began_s + options.seconds - time.monotonic())
        finally:
            ended = True
    report.problems += report.fixed.problems


async def _revive(ring: LocalRing, report: Report) -> None:
    """Start the agents that did not return, so that their totals can be read."""
    ring.heal()
    for name, agent in ring.agents.items():
        if agent.process is not None and agent.process.returncode is not None:
            report.problems.append(
                f"{name} exited unexpectedly with code"
                f" {agent.process.returncode}\n{agent.end_of_log}"
            )
            agent.process = None
        if agent.process is None:
            try:
                await ring.start(name)
            except RingError as error:
                report.problems.append(str(error))


async def _judge(ring: LocalRing, report: Report) -> None:
    """Wait until all regions are equal, over HTTP and in Redis, and check the totals."""
    ended_s = time.monotonic()
    agents = list(ring.agents.values())
    sources = [ring[name] for name in report.options.layout.one_agent_per_region]
    judged = agents[0]
    values: dict[tuple[str, str], int] = {}
    why = ""
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=ANSWER_S)) as session:
        while report.converged_s is None and time.monotonic() - ended_s < CONVERGE_S:
            try:
                why = await _unsettled(session, agents)
                if not why:
                    values = await _scores(session, agents[0].first_url)
                    report.verdict = await check_everything(sources, _expectation(values))
                    if report.verdict.equal:
                        report.converged_s = time.monotonic() - ended_s
            except UNREADABLE as error:
                why = f"{type(error).__name__}: {error}"
            await asyncio.sleep(POLL_S)
        if report.converged_s is None:
            report.problems.append(f"the regions did not converge in {CONVERGE_S:.0f} s: {why}")
            judged, values = await _what_is_shown(session, agents)
        for agent in agents:
            report.alarms |= await _alarms(session, agent)
    if not values:
        report.problems.append("no region shows all boards: totals were not verified")
        return
    cells: disks.Majors = {}
    for name in report.options.layout.agents_in(region_of(judged.name)):
        cells |= disks.majors_of(await asyncio.to_thread(disks.cells_of, ring[name]))
    incs = {
        await asyncio.to_thread(disks.incarnation_on, agent, shard)
        for agent in agents
        for shard in range(len(agent.databases))
    }
    report.judgement = await asyncio.to_thread(judge, report.ledger, values, cells, incs)


async def _judge_readers(
    ring: LocalRing, readers: Mapping[str, LocalReader], report: Report
) -> list[str]:
    """Wait until each reader, which ran through all faults, shows the scores of its region."""
    problems = []
    async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(total=ANSWER_S)) as session:
        for region, reader in readers.items():
            urls = reader.url, ring[report.options.layout.agents_in(region)[0]].first_url
            deadline_s, why = time.monotonic() + CERTIFY_S, "its scores differ from an agent's"
            while time.monotonic() < deadline_s:
                try:
                    shown, expected = [await _scores(session, url) for url in urls]
                    if shown == expected:
                        break
                except UNREADABLE as error:
                    why = f"{type(error).__name__}: {error}"
                await asyncio.sleep(POLL_S)
            else:
                problems.append(f"the reader of {region} is wrong: {why}")
    return problems


async def _certify_by_deadline(
    ring: LocalRing, contests: Contests, report: Report, say: Callable[[str], None]
) -> None:
    """Partition one region until the others have certified a window without it."""
    layout = report.options.layout
    absent = layout.regions[report.options.seed % len(layout.regions)]
    say(f"partitioning {absent} until the other regions certify a window by deadline")
    ring.cut_off(*layout.agents_in(absent))
    try:
        async with asyncio.timeout(OUTAGE_S):
            await contests.play_outage(absent)
    except TimeoutError:
        report.problems.append(
            f"no window was certified by deadline within {OUTAGE_S:.0f} s without {absent}"
        )
    finally:
        ring.heal()


async def _judge_finals(contests: Contests, report: Report) -> None:
    """Wait for the remaining certifications, then check everything that was ever served."""
    losses, unsettled = report.ledger.losses, contests.all
    await contests.read_last(unsettled)  # takes long, so it does not count towards the deadline
    deadline_s = time.monotonic() + (0 if report.converged_s is None else CERTIFY_S)
    while True:
        await contests.read_last([each for each in unsettled if unsettled_final(each, losses)])
        unsettled = [contest for contest in unsettled if unsettled_final(contest, losses)]
        if not unsettled or time.monotonic() > deadline_s:
            break
        await asyncio.sleep(POLL_S)
    report.wrong_finals = [
        *(text for contest in contests.all for text in wrong_finals(contest, losses)),
        *(unsettled_final(contest, losses) for contest in unsettled),
    ]


async def _unsettled(session: aiohttp.ClientSession, agents: list[LocalAgent]) -> str:
    """Say which agent is not ready or behind; empty when none is."""
    for agent in agents:
        for url in agent.urls:
            shard = int(url.rpartition(":")[2]) - agent.port
            async with session.get(f"{url}/readyz?for=ranks") as response:
                if response.status != 200:
                    return f"{agent.name} is not ready: {(await response.json())['reasons']}"
            status = await _get(session, f"{url}/v1/ring?shard={shard}")
            if not status["identity"]["complete"]:
                return f"{agent.name} has not caught up in shard {shard}: {status['identity']}"
            for member in status["members"]:
                contact = member["contact"]
                behind = contact is None or contact["rows_behind"] != 0
                if member["name"] != agent.name and behind:
                    return f"{member['name']} lacks rows of {agent.name}, shard {shard}: {contact}"
    return ""


async def _scores(session: aiohttp.ClientSession, server: str) -> dict[tuple[str, str], int]:
    """All scores that the server at a URL shows, by board and member.

    Raises:
        LookupError: a board is not served.
    """
    scores: dict[tuple[str, str], int] = {}
    for board in BOARDS:
        first = f"{server}/v1/boards/{board}/entries?limit={PAGE}"
        url: str | None = first
        while url is not None:
            page = await _get(session, url)
            if page is None:
                raise LookupError(f"{server} does not serve {board}")
            scores |= {(board, row["member"]): row["score"] for row in page["entries"]}
            url = page["next"] and f"{first}&cursor={page['next']}"
    return scores


async def _what_is_shown(
    session: aiohttp.ClientSession, agents: list[LocalAgent]
) -> tuple[LocalAgent, dict[tuple[str, str], int]]:
    """The first agent that serves all boards, with its scores; no scores where none does."""
    for agent in agents:
        with suppress(*UNREADABLE):
            return agent, await _scores(session, agent.first_url)
    return agents[0], {}


async def _alarms(session: aiohttp.ClientSession, agent: LocalAgent) -> dict[str, float]:
    """An agent's invariant violations since its last start, by `AGENT ALARM`."""
    counts: dict[str, float] = {}
    for url in agent.urls:
        with suppress(aiohttp.ClientError, TimeoutError):
            async with session.get(f"{url}/metrics") as response:
                for line in (await response.text()).splitlines():
                    name, _, number = line.rpartition(" ")
                    if name.startswith("tallyring_alarms_total{") and float(number):
                        alarm = agent.name + " " + name.split('"')[1]
                        counts[alarm] = counts.get(alarm, 0) + float(number)
    return counts


async def _get(session: aiohttp.ClientSession, url: str) -> Any:
    """The answer's document; None unless the status is 200."""
    async with session.get(url) as response:
        return await response.json() if response.status == 200 else None


def _expectation(values: Mapping[tuple[str, str], int]) -> Expectation:
    """Expect in every region the scores that one region shows."""
    expected = Expectation(BOARDS)
    for (board, member), score in values.items():
        expected.count(Entry(board, member, score, at_ms=0))
        if board == COUNTERS:
            expected.counters[member] = score
    return expected


def document(report: Report) -> dict[str, Any]:
    """The report as `--json` prints it. Times in seconds, by the name."""
    ledger, judgement = report.ledger, report.judgement
    return {
        "ok": report.right,
        "command": report.options.command,
        "seed": report.options.seed,
        "regions": list(report.options.names),
        "shards": report.options.shards,
        "machines": report.options.machines,
        "backups": report.options.backups,
        "folder": report.folder and str(report.folder),
        "seconds": round(report.seconds, 1),
        "faults": {str(fault): count for fault, count in sorted(report.struck.items())},
        "faults_without_effect": {str(f): count for f, count in sorted(report.idle.items())},
        "writes": {str(outcome): ledger.counts[outcome] for outcome in Outcome},
        "reads": ledger.reads,
        "keys": judgement.keys,
        "checked": judgement.acknowledged,
        "lost": judgement.lost,
        "doubled": judgement.doubled,
        "impossible": judgement.other,
        "wrong_reads": ledger.wrong_reads,
        "rank_reads": dict(report.fixed.counts),
        "finals": {
            "contests": len(report.contests),
            "certified": sum(bool(contest.served) for contest in report.contests),
            "by_deadline": sum(
                any(served.absent for served in contest.served) for contest in report.contests
            ),
            "reset_or_retired": sum(bool(contest.ending) for contest in report.contests),
            "reads": sum(contest.reads for contest in report.contests),
            "lookups": sum(len(contest.lookups) for contest in report.contests),
            "wrong": len(report.wrong_finals),
        },
        "lost_with_right": {
            "disks": len(ledger.losses),
            "cells": sum(len(loss.cells) for loss in ledger.losses),
            "amount": judgement.forgiven,
        },
        "converged_s": report.converged_s,
        "compared": report.verdict.compared,
        "alarms": report.alarms,
        "findings": report.findings,
    }
