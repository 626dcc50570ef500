"""`tallyring try` starts two regions with a small living game, and prints lines to try."""

from __future__ import annotations

import os
import shlex
import shutil
import signal
import subprocess
import sys
from importlib.util import find_spec
from pathlib import Path
from typing import TYPE_CHECKING

import click

from cluster.commands.common.terminal import CommandError, typed

if TYPE_CHECKING:
    from cluster.local_ring.ring import LocalRing


@click.command("try", epilog="Example: tallyring try --keep game")
@click.option(
    "--keep",
    "folder",
    type=click.Path(path_type=Path, file_okay=False),
    help="Keep configuration and data in this new folder for later use.",
)
@click.option(
    "--port",
    type=click.IntRange(1, 65_524),  # each Valkey prefers its agent's port plus 10
    help="Port of region eu; us uses the next one. Both must be free."
    " Default: 7401 and 7402, or random ports if those are in use.",
)
@click.option("--no-browser", is_flag=True, help="Print the console URL without opening a browser.")
def try_ring(folder: Path | None, port: int | None, no_browser: bool) -> None:
    """Start two local regions with a sample game, and print commands to try.

    Each region runs an agent and Valkey. Ctrl-C stops them and, without --keep, deletes their data.
    """
    if folder is not None and folder.exists() and any(folder.iterdir()):
        raise CommandError(f"--keep: {folder} is not empty", _how_to_go_on(folder))
    ports = _choose_ports(port)
    click.echo("Starting two regions; this takes a few seconds ...")
    _run(folder, ports, browser=not no_browser)
    click.echo()
    if folder is None:
        click.echo("Both regions have stopped and their files were removed.")
    else:
        click.echo(f"Both regions have stopped. {_how_to_go_on(folder)}")


def _choose_ports(first_port: int | None) -> dict[str, int]:
    """Return each region's port. Those of --port are reserved now, and never replaced by others."""
    from cluster.local_ring.agent import free_port
    from cluster.sample_game.game import FIRST_PORT, ports_from

    if first_port is None:
        return ports_from(FIRST_PORT)
    ports = ports_from(first_port)
    for name, port in ports.items():
        if free_port(port) != port:
            raise CommandError(
                f"--port: region {name} cannot listen on port {port} (in use or privileged)",
                "Choose another port, or omit --port.",
            )
    return ports


def _run(folder: Path | None, ports: dict[str, int], *, browser: bool) -> None:
    from multiprocessing import forkserver

    from agent.host import event_loop
    from cluster.local_ring.ring import RingError
    from cluster.processes import safe_imports
    from cluster.sample_game.game import run

    def show(ring: LocalRing, finished: str) -> None:
        click.echo(_first_steps(ring, ports, folder, finished))
        if browser:
            _open(f"{next(iter(ring.agents.values())).url}/")

    # A closed terminal ends this process alone, which then stops the agents. They are forked from
    # another one, which keeps what is ignored here.
    signal.signal(signal.SIGHUP, signal.SIG_IGN)
    try:
        with safe_imports():
            forkserver.ensure_running()
        event_loop.run(run(folder, ports, show, click.echo))
    except (RingError, OSError) as error:
        raise CommandError(str(error)) from None


def _first_steps(ring: LocalRing, ports: dict[str, int], folder: Path | None, finished: str) -> str:
    """The addresses, and commands to copy. `finished` is the ID of a window with rewards."""
    eu, us = (agent.url for agent in ring.agents.values())
    process = ring["us"].process
    tallyring = typed("tallyring")
    python = typed("python")
    activate, setup = Path(tallyring).with_name("activate"), ""
    if tallyring != "tallyring" and activate.exists():
        setup = (
            "\nIn another terminal, put `tallyring` on the PATH, as the guides expect:\n\n"
            f"  . {shlex.quote(str(activate))}\n"
        )
        tallyring, python = "tallyring", "python"
    install = (
        ""
        if find_spec("tallyring")
        else "\nThe client is a separate package. Install it from a Tallyring checkout:\n\n"
        f"  {python} -m pip install ./client\n"
    )
    rest = "removes" if folder is None else "keeps"
    taken = [str(port) for name, port in ports.items() if ring[name].port != port]
    others = f"Another program is using port {' and '.join(taken)}.\n" if taken else ""
    return f"""
{others}Two regions are running, eu and us. Players win matches and like puzzles.
Open the console:

  {eu}/
{setup}
Write in one region, read in the other, write with the Python client:

  {tallyring} add trophies ann 30 --url {eu}
  {tallyring} rank trophies ann --url {us}
  {python} -c 'from tallyring import Client; print(Client(
    ["{eu}"]).add("trophies", "ann", 30))'
{install}
See names, a country, Ada's league, and yesterday's certified rewards and moves:

  export TALLYRING_URL={us}
  {tallyring} top trophies --profiles --group country:DE
  {tallyring} top trophies --window day --group league --group-of ada
  {tallyring} tier show trophies league ada
  {tallyring} final trophies {finished} --profiles

Yesterday's winner cheated, so look under Finals in the console before you pay.

See the puzzles' solves, Ada's likes, and a week of views:

  {tallyring} counters list --prefix solves:
  {tallyring} lookup likes 1 2 3 --actor ada
  {tallyring} history views 1 --limit 7

To crash region us (it restarts automatically):  kill -9 {process.pid if process else ""}
Ctrl-C stops both regions and {rest} their files."""


def _how_to_go_on(folder: Path) -> str:
    """What to do with a folder that holds something."""
    configs = sorted(folder.glob("*/agent.toml"))
    if not configs:
        return "Choose a new folder."
    starts = [f"  {typed('tallyring')} agent --config {shlex.quote(str(c))}" for c in configs]
    return "\n".join(["To resume, start each agent in a separate terminal:", *starts])


def _open(url: str) -> None:
    """Open a page in the browser, if this is a terminal on a machine with a display."""
    display = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
    opener = "open" if sys.platform == "darwin" else "xdg-open" if display else ""
    program = shutil.which(opener)
    if program and sys.stdout.isatty():
        nowhere = subprocess.DEVNULL
        subprocess.Popen(  # a session of its own: Ctrl-C ends the regions, not the browser
            [program, url], stdin=nowhere, stdout=nowhere, stderr=nowhere, start_new_session=True
        )
