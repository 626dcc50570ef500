"""The ring of docs/operations/production.md on loopback, with a folder in place of each machine.

Each region runs its unit's command, without systemd and the unit's sandbox.
"""

from __future__ import annotations

import asyncio
import os
import re
import shutil
import subprocess
import sys
from collections.abc import Sequence
from contextlib import suppress
from pathlib import Path

import psutil
from tallyring import AsyncClient

from bench.load import LoadError
from cluster.local_ring.agent import free_port

BACKUPS = "/mnt/backups"
HEALTHY_S = 120.0
CHECKOUT = {"PYTHONPATH": str(Path(__file__).parents[1])}


class ProductionRing:
    """Runs `tallyring ring init`. The caller must `kill` each region that it starts."""

    def __init__(self, folder: Path, regions: Sequence[str]) -> None:
        self._folder, self._ring = folder, folder / "ring"
        self._processes: dict[str, psutil.Popen] = {}
        addresses = {region: f"127.0.0.1:{free_port(count=2)}" for region in regions}
        self.urls = {region: f"https://{address}" for region, address in addresses.items()}
        self.ca_file = self._ring / "ca.pem"
        (folder / "backups").mkdir(parents=True)
        machines = map("=".join, addresses.items())
        _tallyring("ring", "init", *machines, f"--backup={BACKUPS}", f"--dir={self._ring}")
        for region in regions:
            etc = shutil.copytree(self._ring / region, folder / region / "etc")
            paths = {
                "/opt/tallyring": sys.prefix,
                "/etc/tallyring": etc,
                "/var/lib/tallyring": folder / region,
                BACKUPS: folder / "backups",
            }
            for file in (etc / "agent.toml", etc / "tallyring.service"):
                for generated, local in paths.items():
                    file.write_text(file.read_text().replace(generated, str(local)))

    def token(self, name: str) -> str:
        """Return a generated token, such as "game"."""
        return (self._ring / f"{name}.token").read_text().strip()

    def operator(self, region: str) -> AsyncClient:
        """Return a client with all scopes, which cannot fail over."""
        return AsyncClient(self.urls[region], token=self.token("operator"), ca_file=self.ca_file)

    def start(self, region: str) -> None:
        """Start a region from its disk, without waiting for it."""
        text = (self._folder / region / "etc/tallyring.service").read_text()
        unit = dict(re.findall(r"(?m)^(\w+)=(.*)", text))
        variables = CHECKOUT | dict([("PATH", os.defpath), unit["Environment"].split("=", 1)])
        with (self._folder / region / "log").open("a") as log:
            self._processes[region] = psutil.Popen(
                unit["ExecStart"].split(), cwd="/", env=variables, stdout=log, stderr=log
            )

    async def until_healthy(self) -> None:
        """Wait until the guide's `tallyring status` succeeds."""
        urls = [f"--url={url}" for url in self.urls.values()]
        access = {"TALLYRING_TOKEN": self.token("operator"), "TALLYRING_CA_FILE": str(self.ca_file)}
        deadline_s = asyncio.get_running_loop().time() + HEALTHY_S
        while True:
            try:
                return await asyncio.to_thread(_tallyring, "status", *urls, **access)
            except LoadError:
                if asyncio.get_running_loop().time() > deadline_s:
                    raise
            await asyncio.sleep(0.5)

    def freeze(self, region: str) -> list[psutil.Process]:
        """Stop and return all processes of a region. Their connections stay open."""
        tree = [self._processes[region]]
        for process in tree:  # parents first, so that none starts a child unnoticed
            with suppress(psutil.NoSuchProcess):
                process.suspend()
                tree.extend(process.children())
        return tree

    def kill(self, region: str) -> None:
        """Kill all processes of a region, if it was started."""
        if region in self._processes:
            for process in reversed(self.freeze(region)):
                with suppress(psutil.NoSuchProcess):
                    process.kill()
            self._processes.pop(region).wait()


def _tallyring(*arguments: str, **variables: str) -> None:
    command = [f"{sys.prefix}/bin/tallyring", *arguments]
    result = subprocess.run(
        command, env=CHECKOUT | variables, capture_output=True, text=True, check=False
    )
    if result.returncode:
        raise LoadError(f"tallyring {arguments[0]} failed: {result.stdout}{result.stderr}")
