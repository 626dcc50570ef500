"""Offers the Python and TypeScript clients more writes than they can send, against one agent.

Each round runs in a new process, which prints a line for every call that ends. A client that has
collapsed can therefore be killed without losing the round.
"""

from __future__ import annotations

import asyncio
import json
import shutil
import signal
import sys
from collections import Counter
from collections.abc import AsyncIterator, Iterator, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from statistics import median

from tallyring import AsyncClient

from bench import workload
from bench.figures import Aim, Figure
from bench.load import LoadError
from bench.overload_client import Call, Plan
from bench.rig import Rig
from bench.workload import AGENT, CHECKOUT

CLIENTS = {
    "Python": (sys.executable, "-m", "bench.overload_client"),
    "TypeScript": ("node", "bench/overload_client.mjs"),
}
PAUSED_MULTIPLE = 0.8  # in this round the process is stopped once, as by a long garbage collection
MULTIPLES = (PAUSED_MULTIPLE, 1, 2, 10)  # of a client's capacity
WARM_UP, CAPACITY, ARRIVALS, PAUSE = 2, 3, 10, 1  # durations, in `scale.seconds`
CONCURRENCY = 32
MEMBERS = 1_000
GRACE_S = 20.0  # after the last arrival: twice the clients' default timeout
AIMS_MULTIPLE_MAX = 2  # at ten times, merely starting the calls needs more than a core
SHARE_AIM = Aim(80)
LONGEST_AIM = Aim(11, at_least=False)


@dataclass(frozen=True, slots=True)
class Round:
    """The calls that ended in one process, and its exit status: negative if it was killed."""

    plan: Plan
    calls: Sequence[Call]
    status: int

    @property
    def successes(self) -> list[Call]:
        """The calls that returned a result."""
        return [call for call in self.calls if not call.error]

    @property
    def elapsed_s(self) -> float:
        """The planned duration, or the time until the last success if that is longer."""
        return max([self.plan.seconds, *(call.ended_s for call in self.successes)])

    @property
    def successes_per_s(self) -> float:
        """The rate of useful work."""
        return len(self.successes) / self.elapsed_s


async def overload(rig: Rig) -> AsyncIterator[Figure]:
    """Yield each client's capacity, and then its figures at each multiple of that."""
    if not shutil.which("node"):
        raise LoadError("overload needs Node.js on the PATH")
    url = (await workload.start_ring(rig))[AGENT].url
    closed_loop = Plan(
        url=url,
        board=workload.BOARD,
        warm_up_board=workload.BOARD,
        members=MEMBERS,
        concurrency=CONCURRENCY,
        warm_up_s=WARM_UP * rig.scale.seconds,
        seconds=CAPACITY * rig.scale.seconds,
    )
    capacities = {}
    for client, command in CLIENTS.items():
        measured = await run_round(command, closed_loop, rig.folder)
        if measured.status or not measured.successes:
            raise LoadError(f"the {client} client failed without overload: {_errors(measured)}")
        capacities[client] = measured.successes_per_s
        note = f"keyed adds, {CONCURRENCY} at a time"
        yield Figure(f"overload, {client}: capacity", "calls/s", (capacities[client],), note=note)

    seconds = ARRIVALS * rig.scale.seconds
    for number, multiple in enumerate(MULTIPLES):
        pause_s = PAUSE * rig.scale.seconds if multiple == PAUSED_MULTIPLE else 0
        for client, capacity in capacities.items():
            board = f"{client.lower()}-{number}"
            await workload.call(f"{url}/v1/boards/{board}", "PUT", workload.DEFINITION)
            arrivals = max(1, round(multiple * capacity * seconds))
            plan = replace(closed_loop, board=board, seconds=seconds, arrivals=arrivals)
            offered = await run_round(CLIENTS[client], plan, rig.folder, pause_s)
            stored = await _settled_total(url, board, pause_s=rig.scale.seconds / 2)
            name = f"overload, {client} at {multiple}x{' with a pause' if pause_s else ''}"
            for figure in round_figures(name, offered, capacity, stored):
                yield figure if multiple <= AIMS_MULTIPLE_MAX else replace(figure, aim=None)


async def run_round(command: Sequence[str], plan: Plan, folder: Path, pause_s: float = 0) -> Round:
    """Run a client's process, and kill it if it is still running `GRACE_S` after its plan."""
    output_file = folder / "calls.jsonl"
    with output_file.open("w") as output:
        process = await asyncio.create_subprocess_exec(
            *command, json.dumps(asdict(plan)), cwd=CHECKOUT, stdout=output
        )
    try:
        with suppress(TimeoutError):
            async with asyncio.timeout(plan.warm_up_s + plan.seconds + GRACE_S):
                if pause_s:
                    await asyncio.sleep(plan.warm_up_s + plan.seconds / 4)
                    await _pause(process, pause_s)
                await process.wait()
    finally:
        with suppress(ProcessLookupError):
            process.kill()
        status = await process.wait()
    complete_lines = output_file.read_text().split("\n")[:-1]
    return Round(plan, [Call(*json.loads(line)) for line in complete_lines], status)


async def _pause(process: asyncio.subprocess.Process, seconds: float) -> None:
    with suppress(ProcessLookupError):
        process.send_signal(signal.SIGSTOP)
        await asyncio.sleep(seconds)
        process.send_signal(signal.SIGCONT)


async def _settled_total(url: str, board: str, pause_s: float) -> int:
    """Sum a board's scores, once the agent has stopped counting abandoned requests."""
    previous = None
    async with AsyncClient(url, timeout_s=60) as client:
        while True:
            total = sum([row.score async for row in client.list_scores(board)])
            if total == previous:
                return int(total)
            previous = total
            await asyncio.sleep(pause_s)


def round_figures(name: str, offered: Round, capacity: float, stored: int) -> Iterator[Figure]:
    """Yield the figures of an open-loop round, in which the agent has `stored` that many calls."""
    plan, successes = offered.plan, offered.successes
    if not len(successes) <= stored <= plan.arrivals:
        raise LoadError(
            f"{name}: {stored:,} calls are stored, but {len(successes):,}"
            f" of {plan.arrivals:,} succeeded"
        )
    fitting = min(plan.arrivals, capacity * offered.elapsed_s)
    yield Figure(
        f"{name}: successful calls",
        "calls/s",
        (offered.successes_per_s,),
        note=f"{len(successes):,} of {plan.arrivals:,}, which arrived within {plan.seconds:g} s",
    )
    share = 100 * len(successes) / fitting
    yield Figure(f"{name}: share of the calls that fit", "%", (share,), SHARE_AIM)
    yield Figure(
        f"{name}: failed calls that were stored",
        "calls",
        (stored - len(successes),),
        note=_errors(offered),
    )
    if successes:
        wait_s = median(call.ended_s - call.planned_s for call in successes)
        yield Figure(f"{name}: median wait of a successful call", "s", (wait_s,))
    if offered.calls:
        longest_s = max(call.ended_s - call.began_s for call in offered.calls)
        if len(offered.calls) == plan.arrivals:
            yield Figure(f"{name}: longest call", "s", (longest_s,), LONGEST_AIM)
        else:
            note = "a lower bound, because some calls did not end"
            yield Figure(f"{name}: longest call", "s", (longest_s,), note=note)


def _errors(measured: Round) -> str:
    errors = Counter(call.error for call in measured.calls if call.error)
    parts = [f"{count:,} {error}" for error, count in errors.most_common()]
    if (unfinished := measured.plan.arrivals - len(measured.calls)) > 0:
        parts.append(f"{unfinished:,} did not end")
    if measured.status:
        parts.append(f"the process ended with status {measured.status}")
    return "; ".join(parts)
