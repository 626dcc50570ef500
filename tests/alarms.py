"""Tests an alarm's advice: the test causes the alarm, does what it says, and sees it clear.

    fill_redis()
    async with following_advice("redis_full", "increase maxmemory", read) as message:
        await redis.config_set("maxmemory", 0)
    assert await scores() == expected

`read` returns the agent's `Alarms`, through `alarms_of` or `alarms_at`. A restarted agent has no
alarms at first, so also assert that whatever the alarm reported works again.
"""

import ast
import inspect
from contextlib import asynccontextmanager
from typing import NamedTuple, get_args

import aiohttp
from prometheus_client.parser import text_string_to_metric_families

from agent.gossip.incidents import AlarmName
from agent.service.admin.alarms import alarms
from tests import tiers
from tests.waiting import eventually


class Alarms(NamedTuple):
    """The alarms that an agent has raised. Over HTTP, a message does not come with its name."""

    names: set[str]
    messages: list[str]


def alarms_of(services):
    """The alarms of an agent in this process."""
    raised = alarms(services)
    return Alarms({name for name, _ in raised}, [message for _, message in raised])


async def alarms_at(session, *urls, **request_options):
    """The alarms of the shards at these URLs, or None while one of them does not respond."""
    raised = Alarms(set(), [])
    options = {"raise_for_status": True, **request_options}
    try:
        for url in urls:
            async with session.get(f"{url}/metrics", **options) as response:
                raised.names.update(_raised_names(await response.text()))
        async with session.get(f"{urls[0]}/v1/ring", **options) as response:
            raised.messages.extend((await response.json())["alarms"])
    except aiohttp.ClientError:
        return None
    return raised


def _raised_names(metrics):
    lines = [line for line in metrics.splitlines() if line.startswith("tallyring_alarm_raised")]
    assert lines
    families = text_string_to_metric_families("\n".join(lines))
    return {each.labels["alarm"] for family in families for each in family.samples if each.value}


@asynccontextmanager
async def following_advice(alarm, advice, read, within_s=None):
    """Wait for an alarm whose message contains `advice`, and after the block for it to clear.

    The block gets the message. It must do what `advice` says, and nothing more. Quoting the advice
    makes the test fail when the message begins to advise something else.
    """
    assert alarm in get_args(AlarmName)
    latest = None

    async def refresh():
        nonlocal latest
        result = read()
        latest = await result if inspect.isawaitable(result) else result
        return latest

    async def is_raised():
        raised = await refresh()
        return raised and alarm in raised.names and any(advice in it for it in raised.messages)

    async def has_cleared():
        raised = await refresh()
        return raised and alarm not in raised.names

    await eventually(is_raised, within_s)
    yield next(message for message in latest.messages if advice in message)
    await eventually(has_cleared, within_s)


def untested_alarms():
    """The alarms that no test of CI's selection passes to `following_advice` by name."""
    tested = set()
    for module in tiers.all_modules():
        source = (tiers.TESTS / module).read_text()
        if following_advice.__name__ not in source:
            continue
        for function in ast.parse(source).body:
            if isinstance(function, ast.AsyncFunctionDef) and _runs_in_ci(module, function.name):
                tested.update(_alarms_followed_in(function))
    return sorted(set(get_args(AlarmName)) - tested)


def _runs_in_ci(module, function):
    if module not in tiers.LONG:
        return function.startswith("test_")
    return function in {case.partition("[")[0] for case in tiers.LONG[module]}


def _alarms_followed_in(function):
    for node in ast.walk(function):
        match node:
            case ast.Call(ast.Name(following_advice.__name__), [ast.Constant(alarm), *_]):
                yield alarm
