"""`tallyring status` says whether all is well, and if not, what is wrong and what to do."""

from __future__ import annotations

import json
import ssl
from pathlib import Path
from typing import Any

import click

from agent.region.diagnosis import GONE, Problem, duration_of, split_progress
from cluster.commands.common.api import DEFAULT_URL, Api, NoAgentError, ca_file_option, token_option
from cluster.commands.common.terminal import (
    CheckError,
    CommandError,
    file_errors,
    json_option,
    lag_text,
    plural,
    safe,
    say,
    terminal_width,
)
from cluster.commands.finals.review import review_line, reviews_of
from cluster.commands.ring.problems import read_ring, told, under_way, wrong
from cluster.commands.ring.tables import COLUMNS_MIN, agents, upload_lines

SILENCE_S = 5.0  # an agent that takes longer is as good as down
REVIEWS_SHOWN = 5
START = "start it with 'tallyring agent --config FILE'; check its log for the cause"


@click.command(epilog="Example: tallyring status --url http://eu:7401 --url http://us:7401")
@click.option(
    "--url",
    "urls",
    multiple=True,
    envvar="TALLYRING_URL",
    show_envvar=True,
    help=f"Agent URL; can be repeated. Default: {DEFAULT_URL}.",
)
@click.option(
    "--config",
    "config_file",
    type=click.Path(path_type=Path, dir_okay=False),
    help="Query the agent in this configuration file, or its seeds if it is down.",
)
@token_option
@ca_file_option
@json_option
def status(
    urls: tuple[str, ...],
    config_file: Path | None,
    token: str | None,
    tls: ssl.SSLContext | None,
    as_json: bool,
) -> None:
    """Check ring health and suggest fixes.

    Exits with 0 if the ring is healthy, 1 if it has problems, and 2 if no agent can be queried.
    """
    named, seeds = list(urls), list[str]()
    if config_file is not None:
        own, seeds, tls = _configured(config_file, tls)
        named.append(own)
    answers, silent = _ask(named or [DEFAULT_URL], token, tls)
    if not answers:
        answers, also_silent = _ask(seeds, token, tls)
        silent |= also_silent
    if not answers:
        raise _no_answer(silent)
    problems = _problems(answers, silent)
    url, ring = next(iter(answers.items()))
    api = Api(url, token, as_json=False, silence_s=SILENCE_S, tls=tls)
    if as_json:
        document = {
            "ok": not problems,
            "problems": [problem._asdict() for problem in problems],
            "warnings": _warnings(answers),
            "silent": {url: error.document for url, error in silent.items()},
            "agents": answers,
            "reviews": _reviews(api, ring),
        }
        click.echo(json.dumps(document, ensure_ascii=False))
    else:
        _show_health(problems, answers)
        _show_details(ring, _reviews(api, ring))  # may warn, which must not precede the verdict
    if problems:
        raise SystemExit(1)


def _configured(
    file: Path, tls: ssl.SSLContext | None
) -> tuple[str, list[str], ssl.SSLContext | None]:
    """The URLs of an agent and of its seeds, and `tls` or else a context for the agent's CAs."""
    from agent.config import load
    from agent.shards import config_of
    from agent.tls import client_context, read_certificates

    with file_errors():
        config = load(file)
        if tls is None and config.tls.ca_file:
            tls = client_context(read_certificates(config.tls.ca_file, "tls.ca_file"))
    if not config.agent.listen_base:
        config = config_of(config, config.served[0])
    return config.advertise, list(config.ring.seeds), tls


def _ask(
    urls: list[str], token: str | None, tls: ssl.SSLContext | None
) -> tuple[dict[str, dict[str, Any]], dict[str, CommandError]]:
    """By URL, the ring as the agent there sees it, or why it does not say."""
    answers, silent = {}, {}
    for url in urls:
        try:
            api = Api(url, token, as_json=False, silence_s=SILENCE_S, tls=tls)
            answers[url] = read_ring(api)
        except CommandError as error:
            silent[url] = error
    return answers, silent


def _no_answer(silent: dict[str, CommandError]) -> CheckError:
    """The error where no agent could be asked."""
    first = next(iter(silent.values()))
    if "code" in first.document:  # an agent is there, and refuses
        return CheckError.of(first)
    hints = dict.fromkeys(filter(None, map(_hint, silent.values())))
    others = "to query other agents, repeat --url or pass --config FILE"
    return CheckError(
        "; ".join(error.message for error in silent.values()),
        "; ".join([*hints, others]),
    )


def _hint(error: CommandError) -> str:
    """What to do about an agent that does not say how the ring is."""
    return START if isinstance(error, NoAgentError) else error.hint


def _problems(answers: dict[str, dict[str, Any]], silent: dict[str, CommandError]) -> list[Problem]:
    """What is wrong, each once; with several agents, after the names of those that say so.

    What peers tell each other names its region.
    """
    sayings: dict[Problem, list[str]] = {}
    for answer in answers.values():
        for problem in wrong(answer):
            sayings.setdefault(problem, []).append(safe(answer["agent"]))
    problems = [Problem(error.message, _hint(error)) for error in silent.values()]
    named = {problem for answer in answers.values() for problem in told(answer)}
    for problem, names in sayings.items():
        who = f"{', '.join(names)}: " if len(answers) > 1 and problem not in named else ""
        problems.append(problem._replace(what=who + problem.what))
    return problems


def _warnings(answers: dict[str, dict[str, Any]]) -> list[dict[str, str]]:
    """The distinct warnings of the queried agents."""
    warnings = (each for ring in answers.values() for each in ring["warnings"])
    return list({each["what"]: each for each in warnings}.values())


def _reviews(api: Api, ring: dict[str, Any]) -> list[dict[str, Any]]:
    """The windows to review, unless the agent's status shows that it cannot list them."""
    lacks_data = ring["unreachable_shards"] or "joining" in ring["refuses"]
    return [] if lacks_data else reviews_of(api)


def _show_health(problems: list[Problem], answers: dict[str, dict[str, Any]]) -> None:
    """Print the verdict, problems and warnings, the readers, and the state of backups."""
    answer = next(iter(answers.values()))
    if problems:
        for number, problem in enumerate(problems):
            before = "* " if number else f"{plural(len(problems), 'problem')}: "
            say(before + problem.what)
            if problem.do:
                say(f"  {problem.do}")
        if split := split_progress(answer):
            say(f"In progress: {safe(split)}")
    elif waits := under_way(answer):
        say(f"In progress: {'; '.join(waits)}")
    else:
        regions = {each["region"] for each in answer["members"] if each["status"] not in GONE}
        ages = [age for its in answers.values() if (age := its["ranks"]["lag_ms"]) is not None]
        ranks = f", ranks {lag_text(max(ages))} old" if ages else ", rank age unknown"
        say(f"Healthy: {plural(len(regions), 'region')} in sync{ranks}")
    for warning in _warnings(answers):
        say(f"Warning: {safe(warning['what'])}")
        say(f"  {safe(warning['do'])}")
    for line in upload_lines(answer):
        say(line)
    for its in answers.values():
        if readers := its["readers"]:
            counts = "{healthy:d} of {processes:d} healthy, on port {port:d}".format_map(readers)
            say(f"Readers of {safe(its['agent'])}: {counts}")
        if backup := its["backup"]:
            age = "none known"
            if backup["age_ms"] is not None:
                age = f"{duration_of(backup['age_ms'] / 1_000)} ago"
            if (pending_ms := backup["pending_ms"]) is None:
                say(f"Last good backup of {safe(its['agent'])}: {age}")
                continue
            pending = "all writes are uploaded"
            if pending_ms:
                pending = f"the oldest write not uploaded is {duration_of(pending_ms / 1_000)} old"
            say(f"Continuous backup of {safe(its['agent'])}: {pending}; last full copy: {age}")


def _show_details(ring: dict[str, Any], reviews: list[dict[str, Any]]) -> None:
    """Print the windows to review, and the agents as one of them sees them."""
    reviews = sorted(reviews, key=lambda each: not (each["overdue"] or each["waits_for"]))
    for window in reviews[:REVIEWS_SHOWN]:
        say(review_line(window))
    if more := len(reviews[REVIEWS_SHOWN:]):
        say(f"'tallyring finals' lists {more} more to review")
    click.echo()
    for line in agents(ring, terminal_width(), COLUMNS_MIN):
        click.echo(line)
