"""`tallyring ring` shows the ring of agents, and changes it."""

from __future__ import annotations

import json
import time
from dataclasses import replace
from itertools import count
from typing import Any

import click

from agent.boards.score_text import to_text
from cluster.commands.common.api import Api, api_options, segment
from cluster.commands.common.lazy import LazyGroup
from cluster.commands.common.terminal import (
    CheckError,
    CommandError,
    dry_run_option,
    plural,
    progress_bar,
    safe,
    say,
    terminal_width,
)
from cluster.commands.ring.problems import read_ring, wrong
from cluster.commands.ring.tables import leaving_line, verdict, whole_ring

SHARD_PORT_S = 2.0
LOOK_S = 0.2
WRONG = 1  # exit code where something is wrong with the ring
LAZY = {  # these load parts of the agent
    "Commands": {
        "add": ("ring.add.add", "Write the configuration for a new agent."),
        "init": ("ring.init.init", "Prepare a new ring, with a folder for each machine."),
        "refresh": ("ring.refresh.refresh", "Update the installers and units in a ring's folder."),
        "rotate-secret": (
            "ring.rotate_secret.rotate_secret",
            "Rotate the ring secret without downtime.",
        ),
        "split": ("ring.split.split", "Double the number of shards."),
    }
}


@click.group(cls=LazyGroup, lazy=LAZY)
def ring() -> None:
    """Set up a ring, and inspect and manage its agents."""


@ring.command(
    short_help="Show agents, replication lag and problems.",
    epilog="Example: tallyring ring status --url http://eu:7401",
)
@api_options
def status(api: Api) -> None:
    """Show agents, replication lag and problems, as seen by one agent.

    Exits with 0 if the ring is healthy, 1 if it has problems, and 2 if the agent cannot be queried.
    """
    _end(_shown(api, _get_ring(api)))


@ring.command(epilog="Example: tallyring ring watch --every 5")
@click.option(
    "--every",
    default=1.0,
    show_default=True,
    type=click.FloatRange(0.05),
    help="Refresh interval in seconds.",
)
@click.option("--times", type=click.IntRange(1), help="Exit after this many refreshes.")
@api_options
def watch(api: Api, every: float, times: int | None) -> None:
    """Refresh the ring status until Ctrl-C. With --json, print one line per refresh.

    Keeps running if the agent stops responding. With --times, the exit code is that of the last
    status (see 'ring status').
    """
    answer: dict[str, Any] | CheckError = _get_ring(api)
    for looks in count(1):
        if not api.as_json:
            click.clear()  # on a terminal only
        code = _shown(api, answer)
        if looks == times:
            _end(code)
            return
        time.sleep(every)
        try:
            answer = _get_ring(api)
        except CheckError as error:
            answer = error


def _get_ring(api: Api) -> dict[str, Any]:
    """GET the ring as one agent sees it.

    Raises:
        CheckError
    """
    try:
        return read_ring(api)
    except CommandError as error:
        raise CheckError.of(error) from None


def _shown(api: Api, answer: dict[str, Any] | CheckError) -> int:
    """Print one status; returns its exit code."""
    if isinstance(answer, CheckError):
        answer.show()
        return answer.exit_code
    if api.as_json:
        click.echo(json.dumps(answer))
    else:
        width = terminal_width()
        click.echo(verdict(answer, width))
        click.echo(f"ring {safe(answer['ring'])}, seen by {safe(answer['agent'])}")
        for line in whole_ring(answer, width):
            say(line)
    return WRONG if wrong(answer) else 0


def _end(code: int) -> None:
    """Exit with a code, unless it is 0."""
    if code:
        raise SystemExit(code)


wait_option = click.option(
    "--wait",
    default=300.0,
    show_default=True,
    type=click.FloatRange(0),
    help="Seconds to wait for all agents to confirm.",
)


@ring.command(
    short_help="Decommission a running agent.",
    epilog="Example: tallyring ring leave --url http://ap:7401 --dry-run",
)
@click.option(
    "--shard",
    type=click.IntRange(0),
    help="Decommission only this shard, after another agent has taken it over.",
)
@click.option(
    "--force",
    is_flag=True,
    help="Proceed even if a shard would have no agent in this region, or the ring's backups or"
    " archive would end.",
)
@dry_run_option
@wait_option
@api_options
def leave(api: Api, shard: int | None, force: bool, dry_run: bool, wait: float) -> None:
    """Decommission the agent at --url: it replicates its data, leaves the ring and exits.

    The agent rejects writes from then on, even after a restart. This cannot be undone. If --wait
    expires, the command exits with 1 and the agent continues to leave.
    """
    if shard:
        api = _shard_api(api, shard, shard)

    def ask(*, dry_run: bool) -> dict[str, Any]:
        body = {"dry_run": dry_run, "force": force}
        return api.send("POST", "/v1/ring/leave", body, {"shard": shard})

    answer = ask(dry_run=True)  # of several shards one may have to stay: then none leaves
    if dry_run:
        _say(api, answer)
        api.show(answer, lambda: "Nothing was changed.")
        return
    processes: dict[int, Api] = (
        {shard: api} if shard is not None else _processes(api, answer["name"])
    )
    answer = ask(dry_run=False)
    _say(api, answer)
    last = _drain(processes, time.monotonic() + wait)
    if last is not None:
        raise _not_yet(leaving_line(last), last)
    api.show({**answer, "left": True}, lambda: f"{safe(answer['name'])} has left the ring")


@ring.command(epilog="Example: tallyring ring remove ap --dry-run")
@click.argument("name")
@click.option(
    "--force", is_flag=True, help="Proceed even if the agent was active in the last 30 s."
)
@dry_run_option
@wait_option
@api_options
def remove(api: Api, name: str, force: bool, dry_run: bool, wait: float) -> None:
    """Permanently remove a failed agent.

    Data that it replicated to its peers is kept. Exits with 0 after every active agent has
    confirmed.
    """
    path = f"/v1/ring/members/{segment(name)}/remove"
    answer = api.send("POST", path, {"dry_run": dry_run, "force": force})
    _finish(api, answer, wait, "was removed; all active agents have confirmed")


@ring.command(epilog="Example: tallyring ring readdress ap http://10.0.0.9:7401")
@click.argument("name")
@click.argument("address")
@dry_run_option
@wait_option
@api_options
def readdress(api: Api, name: str, address: str, dry_run: bool, wait: float) -> None:
    """Change the URL of agent NAME to ADDRESS."""
    path = f"/v1/ring/members/{segment(name)}/url"
    answer = api.send("PUT", path, {"url": address, "dry_run": dry_run})
    _finish(api, answer, wait, f"is now at {address}; all active agents have confirmed")


def _say(api: Api, answer: dict[str, Any]) -> None:
    """Print what happens; on standard error where standard output is for JSON."""
    for sentence in answer["says"]:
        say(safe(sentence), err=api.as_json)


def _finish(api: Api, answer: dict[str, Any], wait: float, done: str) -> None:
    """Wait until every agent has confirmed a change, and report it."""
    name = answer["name"]
    _say(api, answer)
    if answer["dry_run"]:
        change = "Nothing was changed." if answer["changed"] else "There is nothing to change."
        api.show(answer, lambda: change)
        return
    waits = _confirmed(api, name, time.monotonic() + wait)
    if waits:
        who = ", ".join(map(safe, waits))
        raise _not_yet(f"{name}: changed locally; not yet confirmed by {who}", answer)
    api.show({**answer, "waits_for": []}, lambda: f"{safe(name)} {done}")


def _confirmed(api: Api, name: str, until_s: float) -> list[str]:
    """Wait for the confirmations of a change; returns the agents and shards still missing."""

    def unconfirmed() -> list[str]:
        status = api.get("/v1/ring")
        agents: list[str] = next(
            (each["unconfirmed"] for each in status["members"] if each["name"] == name), []
        )
        return agents + [f"shard {shard}" for shard in status["unreachable_shards"]]

    while (waits := unconfirmed()) and time.monotonic() < until_s:
        time.sleep(LOOK_S)
    return waits


def _processes(api: Api, name: str) -> dict[int, Api]:
    """The process of each shard that an agent serves, since each leaves by itself."""
    asked = api.get("/v1/ring")
    return {
        shard: _shard_api(api, shard, shard - asked["shard"])
        for shard in range(len(asked["shards"]))
        if api.get("/v1/ring", shard=shard)["agent"] == name
    }


def _shard_api(api: Api, shard: int, port_offset: int) -> Api:
    """Use the shard's own port if it is reachable, and otherwise the port in --url."""
    from agent.shards import url_of

    if not port_offset:
        return api
    direct = replace(api, url=url_of(api.url, port_offset))
    try:
        replace(direct, token=None, silence_s=SHARD_PORT_S).get("/healthz")
    except CommandError:
        # The agent would forward to another machine's copy if it did not run the shard itself.
        if api.get("/v1/ring", shard=shard)["agent"] == api.get("/v1/ring")["agent"]:
            return api
    return direct


def _drain(processes: dict[int, Api], until_s: float) -> dict[str, Any] | None:
    """Wait until all shards of an agent have left; returns the slowest's progress if time is up."""
    most = 0
    with progress_bar() as report:
        while True:
            going = dict[int, dict[str, Any]]()
            for shard, api in processes.items():
                leaving: dict[str, Any] | None = api.get("/v1/ring", shard=shard)["leaving"]
                if leaving is None:
                    raise CommandError(f"{api.url} is not leaving the ring")
                if leaving["phase"] != "left":
                    going[shard] = leaving
            if not going:
                return None
            processes = {shard: processes[shard] for shard in going}  # the others end soon
            left = sum(map(_rows_left, going.values()))
            most = max(most, left)
            slowest = max(going.values(), key=_rows_left)
            report(leaving_line(slowest), most - left, most)
            if time.monotonic() > until_s:
                return slowest
            time.sleep(LOOK_S)


def _rows_left(leaving: dict[str, Any]) -> int:
    return sum(each["rows"] or 0 for each in leaving["waits_for"])


def _not_yet(what: str, document: dict[str, Any]) -> CommandError:
    return CommandError(
        what,
        "the change continues in the background; 'tallyring ring status' shows its progress."
        " Remove any agent that is permanently down",
        {"detail": what, "state": document},
    )


@ring.command(
    short_help="Clear the list of quarantined values.", epilog="Example: tallyring ring dismiss ap"
)
@click.argument("agent", required=False)
@dry_run_option
@api_options
def dismiss(api: Api, agent: str | None, dry_run: bool) -> None:
    """Clear the list of quarantined values written by faulty agents.

    These values were never counted. With AGENT, clears only the values it sent or wrote.
    """
    answer = api.send("POST", "/v1/ring/dismiss", {"agent": agent, "dry_run": dry_run})
    what = "would be dismissed" if dry_run else "dismissed in every region"
    api.show(answer, lambda: f"{plural(len(answer['dismissed']), 'value')} {what}")


@ring.command(
    short_help="Subtract a faulty agent's increments.",
    epilog="Example: tallyring ring discount trophies ann ap --dry-run",
)
@click.argument("board")
@click.argument("member")
@click.argument("agent", required=False)
@dry_run_option
@api_options
def discount(api: Api, board: str, member: str, agent: str | None, dry_run: bool) -> None:
    """Subtract a faulty AGENT's increments for MEMBER on BOARD, in every region.

    Without AGENT, subtracts the amounts that 'tallyring explain' attributes to no agent. Later
    increments still count. The command is safe to repeat but cannot be undone.
    """
    body: dict[str, Any] = {"board": board, "member": member, "agent": agent, "dry_run": dry_run}
    answer = api.send("POST", "/v1/ring/discount", body)
    taken = answer["discounted"]
    what = "would be subtracted from" if dry_run else "subtracted from"
    lines = [f"{to_text(amount, ',')} {what} {safe(window)}" for window, amount in taken.items()]
    lines += [
        f"{safe(window)} was corrected: what the correction replaced is not subtracted again"
        for window in answer.get("corrected", ())
    ]
    api.show(answer, lambda: "\n".join(lines) or "there is nothing to subtract")
