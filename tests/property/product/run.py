"""Runs the histories of seeds on a real ring.

docs/internals/product-model.md describes the model and its commands.
"""

from __future__ import annotations

import argparse
import asyncio
import itertools
import secrets
import sys
import tempfile
import time
from pathlib import Path
from typing import NamedTuple

from cluster.local_ring.ring import RingError
from tests.compatibility.agent_process import export_release
from tests.integration.fixtures.local_ring_rig import TRACEBACK
from tests.property.product.comparison import MismatchError, expect
from tests.property.product.history import History, draw_history
from tests.property.product.member_exports import check_member_exports
from tests.property.product.model import NotApplicableError, RejectedError
from tests.property.product.ring import Ring
from tests.property.product.shrinking import shrink
from tests.property.product.windows import DAY
from tests.releases import PREVIOUS_COMMIT

STEPS_PER_COMPARISON = 6
PATIENCE_S = 60.0
SHRINKING_PATIENCE_S = 5.0
SHRINKING_S = 180.0


class Failure(NamedTuple):
    """`history` ends with the step after which the error was found."""

    history: History
    error: Exception

    @property
    def subject(self):
        """What failed, without the region in which that was seen first."""
        return getattr(self.error, "subject", type(self.error).__name__).partition(" in ")[0]


async def run(history, folder, patience_s=PATIENCE_S):
    """Return the first failure, or None. The agents' files and logs stay in `folder`."""
    model, done = history.new_model(), []
    tree = export_release(PREVIOUS_COMMIT, folder) if history.is_old else None
    async with Ring(folder, model, tree, patience_s) as ring:
        try:
            await _define_boards(ring, model)
            uncompared = []  # the board of each step, or None if it acts on all
            for now, step in history.steps:
                if uncompared and now // DAY > model.now // DAY:
                    await _compare(ring, uncompared)
                done.append((now, step))
                await _advance(ring, model, now)
                await _take(ring, model, step)
                board = model.boards.get(getattr(step, "board", None))
                uncompared.append(None if board is None or board.definition.family else board.name)
                if step.compares or len(uncompared) >= STEPS_PER_COMPARISON:
                    await _compare(ring, uncompared)
            await ring.compare()
            await check_member_exports(ring, model)
            for log in folder.glob("ring/*/*.log"):
                _, _, traceback = log.read_text().partition(TRACEBACK)
                expect(f"a traceback in {log.name}", traceback[:3_000], "")
        except (MismatchError, RingError) as error:
            return Failure(history._replace(steps=done), error)
    return None


async def _define_boards(ring, model):
    for board in model.boards.values():
        if not board.definition.is_counters:
            name = board.definition.defined_name
            await ring.write("create_board", model.home, board.definition.document(), board=name)
    await ring.compare()


async def _compare(ring, uncompared):
    await ring.compare(None if None in uncompared else uncompared)
    uncompared.clear()


async def _advance(ring, model, now):
    is_new_day = now // DAY > model.now // DAY
    if is_new_day:
        model.advance(now - 1)
        await ring.set_clock(model.now)
        await ring.compare()
        await check_member_exports(ring, model)
    model.advance(now)
    await ring.set_clock(now)


async def _take(ring, model, step):
    codes = ()
    try:
        step.apply(model)
    except NotApplicableError:
        return
    except RejectedError as error:
        codes = error.args
    with ring.expecting(*codes):
        await step.send(ring, model)


async def _replay(history):
    with tempfile.TemporaryDirectory(prefix="tallyring-") as folder:
        return await run(history, Path(folder), SHRINKING_PATIENCE_S)


async def check_seed(seed, folder, shrinking_s=SHRINKING_S, patience_s=PATIENCE_S):
    """Return the report of a failure, or None."""
    failure = await run(draw_history(seed)[0], folder, patience_s)
    if failure is None:
        return None
    first = f"seed {seed} failed at step {len(failure.history.steps)}: {failure.error}"
    short = await shrink(failure, _replay, shrinking_s)
    command = f"python -m tests.property.product.run {seed}"
    return (
        f"{first}\n\nThis history fails too:\n{short.history}\n{short.error}\n\nRepeat: {command}"
    )


def main():
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("seeds", nargs="*", type=int)
    parser.add_argument("--minutes", type=float, default=0, help="run random seeds for this long")
    parser.add_argument("--shrink", type=float, default=SHRINKING_S, metavar="SECONDS")
    parser.add_argument("--patience", type=float, default=PATIENCE_S, metavar="SECONDS")
    options = parser.parse_args()
    deadline_s = time.monotonic() + 60 * options.minutes
    random_seeds = (secrets.randbelow(10**9) for _ in itertools.count())
    random_seeds = itertools.takewhile(lambda _: time.monotonic() < deadline_s, random_seeds)
    failures = 0
    for seed in itertools.chain(options.seeds, random_seeds):
        began_s = time.monotonic()
        with tempfile.TemporaryDirectory(prefix="tallyring-") as folder:
            report = asyncio.run(check_seed(seed, Path(folder), options.shrink, options.patience))
        print(report or f"seed {seed} passed in {time.monotonic() - began_s:.0f} s", flush=True)
        failures += report is not None
    return 1 if failures else 0


if __name__ == "__main__":
    sys.exit(main())
