"""What is wrong with a ring, or only under way, as `status` and `ring status` say it."""

from __future__ import annotations

from typing import Any, NamedTuple

from cluster.commands.terminal import lag_text, plural, safe

OLD_MS = 30_000  # older ranks are a problem
GONE = ("left", "removed")


class Problem(NamedTuple):
    """Something that an operator has to look at, and what to do; an alarm says both in `what`."""

    what: str
    do: str = ""


def wrong(answer: dict[str, Any]) -> list[Problem]:
    """The problems of the ring as an agent sees it; any of them makes the exit code 1."""
    problems = [
        Problem(
            f"{name} is down",
            "start the agent or restore connectivity; it catches up automatically. If it is"
            f" permanently lost, run 'tallyring ring remove {name}'",
        )
        for name in _silent(answer, "down")
    ]
    problems += [
        Problem(
            f"{safe(answer['agent'])} and {safe(each['name'])} have different secrets and cannot"
            " authenticate each other",
            "install the same ring.secret on both; 'tallyring ring status' shows an agent's"
            " secret ID. Replication resumes automatically",
        )
        for each in _peers(answer)
        if _has_other_secret(each)
    ]
    problems += [
        Problem(
            f"{safe(each['name'])} was never reached",
            f"check that it is running and that {safe(answer['agent'])} can reach"
            f" {safe(each['url'])}",
        )
        for each in _peers(answer)
        if not _met(each) and not is_new(each) and not _has_other_secret(each)
    ]
    seeds = [] if _peers(answer) else answer["identity"]["unread"]
    if seeds:
        problems.append(
            Problem(
                f"{safe(answer['agent'])} has no peers and is waiting for its seeds: "
                + ", ".join(map(safe, seeds)),
                "start the seeds, or correct ring.seeds or the ring secret; agents join"
                " automatically",
            )
        )
    problems += [Problem(safe(alarm)) for alarm in answer["alarms"]]
    problems += told(answer)
    if answer["leaving"] is not None:
        problems.append(
            Problem(
                "this agent is leaving the ring and rejects writes",
                "send writes to another agent; this one exits after replicating its data",
            )
        )
    ranks = ranks_of(answer)
    if ranks["state"] in ("starting", "rebuilding"):
        total = "" if ranks["to_fill"] is None else f", {ranks['filled']:,} of {ranks['to_fill']:,}"
        problems.append(
            Problem(
                f"the region's ranks are being rebuilt{total}; reads return 503 meanwhile",
                "wait, or read from another region",
            )
        )
    elif not answer["alarms"] and (ranks["lag_ms"] or 0) > OLD_MS:
        problems.append(
            Problem(
                f"the region's ranks are {lag_text(ranks['lag_ms'])} old",
                "check the load on Redis, then on the agent",
            )
        )
    return problems


def ranks_of(answer: dict[str, Any]) -> dict[str, Any]:
    """The state of the region's Redis, which the first release does not report."""
    ranks: dict[str, Any] = answer.get("ranks", {"state": "not reported", "lag_ms": None})
    return ranks


def told(answer: dict[str, Any]) -> list[Problem]:
    """What is wrong with the service of other regions, as their agents told this one."""
    contacts = [each["contact"] for each in _peers(answer) if _met(each)]
    return [
        Problem(safe(alarm))
        for contact in contacts
        if contact["state"] != "down"
        for alarm in contact.get("alarms", ())
    ]


def under_way(answer: dict[str, Any]) -> list[str]:
    """The conditions that end without an operator."""
    waits = [f"{name} has not responded for several seconds" for name in _silent(answer, "suspect")]
    waits += [
        f"{safe(each['name'])} has not been reached yet" for each in _peers(answer) if is_new(each)
    ]
    for each in _peers(answer):
        left = (each["contact"] or {}).get("rows_left")
        if left:
            waits.append(f"{plural(left, 'row')} left to fetch from {safe(each['name'])}")
    waits += [f"{safe(new['name'])} is joining" for new in answer["joining"]]
    if not answer["identity"]["complete"] and not waits:
        waits.append("this agent is catching up with its peers")
    return waits


def _peers(answer: dict[str, Any]) -> list[dict[str, Any]]:
    """The agents that this agent should reach."""
    me = answer["agent"]
    return [each for each in answer["members"] if each["name"] != me and each["status"] not in GONE]


def _met(member: dict[str, Any]) -> bool:
    return member["contact"] is not None and member["contact"]["last_exchange"] is not None


def is_new(member: dict[str, Any]) -> bool:
    """Whether an agent was not reached yet, and joined only seconds ago."""
    return not _met(member) and (member["contact"] or {}).get("state") == "ok"


def _has_other_secret(member: dict[str, Any]) -> bool:
    """Whether an agent can't be read because it does not accept this one's secret."""
    contact = member["contact"] or {}
    silent = contact.get("state") == "down" or not (_met(member) or is_new(member))
    return silent and contact.get("last_error_code") == "unauthorized"


def _silent(answer: dict[str, Any], state: str) -> list[str]:
    """The agents that were met and are `suspect` or `down` now, unless they refuse this one."""
    return [
        safe(each["name"])
        for each in _peers(answer)
        if _met(each) and each["contact"]["state"] == state and not _has_other_secret(each)
    ]
