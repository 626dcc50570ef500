"""`tallyring rebuild` fills the region's Redis again from the agent's file."""

from __future__ import annotations

import time
from typing import Any

import click

from cluster.commands.common.api import Api, api_options
from cluster.commands.common.terminal import CommandError, plural, progress_bar, safe

POLL_S = 0.1
AWAY = ("waiting", "refused")  # phases in which another agent is needed


@click.command(epilog="Example: tallyring rebuild trophies")
@click.argument("boards", nargs=-1)
@click.option("--no-wait", is_flag=True, help="Start the rebuild and return immediately.")
@api_options
def rebuild(api: Api, boards: tuple[str, ...], no_wait: bool) -> None:
    """Rebuild BOARDS (default: all) in the region's Redis from the agent's database.

    Existing ranks are served until their replacement is complete.
    """
    began = time.monotonic()
    answer = api.send("POST", "/v1/rebuild", {"boards": list(boards)})
    rebuild = answer["rebuild"]
    with progress_bar() as report:
        while not no_wait and not rebuild["ended"]:
            time.sleep(POLL_S)
            answer = api.get("/v1/rebuild", id=rebuild["id"])
            rebuild = _known(answer)
            names = ", ".join(map(safe, answer["boards"][:3]))
            report(names or "-", rebuild["done"], rebuild["total"])
    document = {**answer, "waited": not no_wait}
    what = ", ".join(map(safe, boards)) or "all boards"
    if no_wait:
        api.show(document, lambda: f"{what}: started; 'tallyring ring status' shows the progress")
        return
    took = time.monotonic() - began
    windows, members = (
        plural(rebuild["windows"], "window"),
        plural(rebuild["members"], "member"),
    )
    if rebuild["windows"]:
        api.show(document, lambda: f"{what}: rebuilt in {took:.1f} s: {windows}, {members}")
    else:
        api.show(document, lambda: f"{what}: no windows in Redis to rebuild")


def _known(answer: dict[str, Any]) -> dict[str, Any]:
    """The requested rebuild, while this agent is the one that writes to Redis."""
    rebuild: dict[str, Any] | None = answer["rebuild"]
    if rebuild is None:
        raise CommandError(
            "the agent restarted and no longer tracks this rebuild",
            hint="run 'tallyring rebuild' again to ensure that every board was rebuilt",
        )
    if answer["phase"] in AWAY and not rebuild["ended"]:
        raise CommandError(
            f"this agent no longer writes to Redis (phase {answer['phase']!r})",
            hint="use the agent that writes to Redis; 'tallyring ring status' identifies it",
        )
    return rebuild
