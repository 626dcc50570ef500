"""The commands of the production guide, and a ring that they have set up."""

import json
import time
from contextlib import asynccontextmanager
from typing import NamedTuple

from agent.entry import rfc3339
from tests.integration.machines.fleet import CURRENT, blocks
from tests.integration.machines.game import Game, url_of
from tests.integration.machines.machine import Machine
from tests.waiting import eventually

PREPARE, INSTALL, CHECK, CHECK_FILES, NEW_TOKEN, REVOKE = blocks("production")
ADD, CHECK_ADDED, _ = blocks("add-a-region")
AWS_VARIABLES = PREPARE.splitlines(keepends=True)[0]


def time_in(seconds):
    return rfc3339(time.time_ns() // 1_000_000 + seconds * 1_000)


@asynccontextmanager
async def first_backups(store, *machines):
    """Wait until each agent that starts in this block backs up its writes again."""
    started_at = time_in(0)
    yield
    await until_backed_up(store, *machines, since=started_at)


async def until_backed_up(store, *machines, since=""):
    """Wait until each agent has a backup."""

    async def are_backed_up():
        command = f"sudo tallyring backups list {store} --config /etc/tallyring/agent.toml --json"
        periods = json.loads(await machines[0].run(command)).get("ranges", ())
        regions = {period["region"] for period in periods if period["from"] > since}
        return regions >= {machine.name for machine in machines}

    await eventually(are_backed_up, poll_s=1)


class Ring(NamedTuple):
    workstation: Machine
    eu: Machine
    us: Machine
    game: Game

    async def until_healthy(self, agents=2):
        await self.workstation.until_succeeds(AWS_VARIABLES + CHECK, f"Healthy: {agents}")


async def follow_guide(fleet, version=CURRENT, options="", settings=""):
    """Two regions with backups in S3, and the board `gems`. `settings` are more lines of TOML."""
    replacements = await fleet.start_s3()
    workstation, eu, us = machines = await fleet.boot("workstation", "eu", "us", version=version)
    for machine in machines:
        machine.replacements |= replacements
    await workstation.run(PREPARE.replace("ring init", f"ring init {options}"))
    await workstation.run(f"echo '{settings}' | tee -a ring/*/agent.toml\n{INSTALL}")
    ring = Ring(workstation, eu, us, Game(workstation, url_of("eu"), url_of("us")))
    await ring.until_healthy()
    await ring.game.define()
    return ring
