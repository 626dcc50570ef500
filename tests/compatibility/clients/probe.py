"""Programs that run on any release of the Python client: probe.py PROGRAM OPTIONS URL...

Each prints the outcomes of its calls as JSON. probe.mjs has the same programs for TypeScript.
"""

# ruff: noqa: PLC0415, T201
import asyncio
import json
import logging
import pickle
import ssl
import sys
import time
import traceback

import tallyring

PROGRAM, OPTIONS, URLS = sys.argv[1], json.loads(sys.argv[2]), sys.argv[3:]


def patch_process():
    if OPTIONS["patch"] == "gevent":
        from gevent import monkey

        monkey.patch_all()
    else:
        import truststore

        truststore.inject_into_ssl()


def new_client(kind=tallyring.AsyncClient):
    settings = {"token": "secret-token", "timeout_s": 30}
    if "ca_file" in OPTIONS:
        settings["ca_file"] = OPTIONS["ca_file"]
    if "tls" in OPTIONS:
        settings["tls"] = ssl.create_default_context(cafile=OPTIONS["tls"])
    return kind(URLS, **settings)


def report(error):
    """Log an error as an application would. An error tracker also stores the causes' fields."""
    traceback.print_exception(error)
    cause = error
    while cause is not None:
        print(repr(cause), file=sys.stderr)
        cause = cause.__cause__
    return type(error).__name__


async def outcome(call):
    try:
        await call
    except Exception as error:  # noqa: BLE001 -- every error is an outcome
        return report(error)
    return "ok"


async def play():
    """One call after another."""
    async with new_client() as game:
        calls = game.add("b", "ann", 1), game.rank("b", "ann"), game.top("b")
        return [await outcome(call) for call in calls]


async def once():
    """One attempt, for cases in which it must fail."""
    async with new_client() as game:
        return [await outcome(game.request("POST", "/v1/entries", {}, wait_max_s=0))]


def patched():
    """The host replaces parts of the standard library before or after the client is created."""
    if OPTIONS["when"] == "before":
        patch_process()
    game = new_client(tallyring.Client)
    if OPTIONS["when"] == "after a call":
        game.rank("b", "ann")
    if OPTIONS["when"] != "before":
        patch_process()
    game.add("b", "ann", 1)
    return ["ok"]


async def blocked():
    """The loop is blocked until the server has closed the connections, as it says on stdin."""
    async with new_client() as game:
        await asyncio.gather(*(game.like("b", "clip", number) for number in range(4)))
        await asyncio.sleep(0.05)
        sys.stdin.readline()
        time.sleep(0.05)  # noqa: ASYNC251
        unrepeatable = game.request("POST", "/v1/entries", {"member": "bob"}, repeatable=False)
        return [await outcome(unrepeatable), await outcome(game.add("b", "ann", 1))]


async def held_ranks():
    """The server holds every rank read until it has received a counter read."""
    async with new_client() as game:
        ranks = [asyncio.create_task(game.among("b", [str(number)])) for number in range(40)]
        await asyncio.sleep(0)
        result = await outcome(game.request("GET", "/v1/counters/c"))
        await asyncio.wait(ranks)
        return [result]


async def pickled():
    """A process pool pickles what a job returns or raises."""
    async with new_client() as game:
        results = [await game.add("b", "ann", 1), await game.rank("b", "ann"), await game.top("b")]
        assert pickle.loads(pickle.dumps(results)) == results  # noqa: S301
        try:
            await game.rank("b", "unranked")
        except tallyring.NotRanked as error:
            return [pickle.loads(pickle.dumps(error)).code]  # noqa: S301


logging.basicConfig(level=logging.INFO)
result = globals()[PROGRAM]()
print(json.dumps(asyncio.run(result) if asyncio.iscoroutine(result) else result))
