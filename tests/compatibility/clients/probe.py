"""Programs that run on any release of the Python client: probe.py PROGRAM OPTIONS URL...

Each prints the outcomes of its calls as JSON. probe.mjs has the same programs for TypeScript.
"""

# ruff: noqa: PLC0415, T201
import asyncio
import json
import logging
import os
import pickle
import random
import signal
import socket
import ssl
import sys
import time
import traceback
from concurrent.futures import ThreadPoolExecutor
from functools import partial

import tallyring

PROGRAM, OPTIONS, URLS = sys.argv[1], json.loads(sys.argv[2]), sys.argv[3:]


def patch_process():
    if OPTIONS["patch"] == "gevent":
        from gevent import monkey

        monkey.patch_all()
    elif OPTIONS["patch"] == "eventlet":
        import eventlet

        eventlet.monkey_patch()
    else:
        import truststore

        truststore.inject_into_ssl()


class OnThreads:
    """Lets the asynchronous programs test the blocking client, with a thread for each call."""

    def __init__(self, *arguments, **settings):
        self._client = tallyring.Client(*arguments, **settings)
        self._threads = ThreadPoolExecutor(64)

    async def __aenter__(self):
        return self

    async def __aexit__(self, *_):
        self._client.close()

    def __getattr__(self, name):
        async def call(*arguments, **options):
            method = partial(getattr(self._client, name), *arguments, **options)
            return await asyncio.wrap_future(self._threads.submit(method))

        return call


def new_client(kind=None):
    kind = kind or (OnThreads if OPTIONS.get("is_blocking") else tallyring.AsyncClient)
    settings = {"token": "secret-token", "timeout_s": OPTIONS.get("timeout_s", 30)}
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


def greenlets():
    """Many greenlets share a client, and the last writes go through its background thread."""
    patch_process()
    library, game = sys.modules[OPTIONS["patch"]], new_client(tallyring.Client)

    def match(number):
        assert game.add("b", number, 1).member == str(number)
        game.like("b", number, "ann")
        game.top("b")
        game.send_later(tallyring.Entry("b", f"later{number}", add=1))
        return "ok"

    started = [library.spawn(match, number) for number in range(OPTIONS["count"])]
    outcomes = {each.get() if OPTIONS["patch"] == "gevent" else each.wait() for each in started}
    game.close()
    return [*outcomes]


async def on_aiofastnet():
    """The loop's transports are replaced by ones that bypass most of the `ssl` module."""
    import aiofastnet

    aiofastnet.patch_loop()
    return await play()


async def resolved():
    """The name `stuck.test` never resolves, and the first address of `two.test` is dead."""
    resolve = socket.getaddrinfo

    def scripted(host, port, *arguments, **options):
        if not host.endswith(".test"):
            return resolve(host, port, *arguments, **options)
        if host == "stuck.test":
            time.sleep(4)
            raise socket.gaierror(socket.EAI_AGAIN, "no response")
        ports = OPTIONS["dead_port"], port
        return [resolve("127.0.0.1", each, type=socket.SOCK_STREAM)[0] for each in ports]

    socket.getaddrinfo = scripted
    return await play()


async def large_write():
    async with new_client() as game:
        body = {"member": "m" * 20_000_000}
        return [await outcome(game.request("POST", "/v1/entries", body, wait_max_s=0))]


def forked():
    """The children inherit an idle connection. Each must get the responses to its own requests."""
    game = new_client(tallyring.Client)

    def play_as(name):
        members = [f"{name}-{number}" for number in range(30)]
        return [game.add("b", member, 1).member for member in members] == members

    game.add("b", "first", 1)
    children = []
    for name in range(3):
        if not (pid := os.fork()):
            is_right = play_as(name)
            game.close()
            os._exit(0 if is_right else 1)
        children.append(pid)
    assert play_as("parent")
    assert [os.waitpid(pid, 0)[1] for pid in children] == [0, 0, 0]
    game.request("POST", "/v1/entries", {"member": "last"}, repeatable=False)
    return ["ok"]


def interrupted():
    """The server sends SIGUSR1 during a write. Its late response must not reach the next one."""
    game = new_client(tallyring.Client)
    error = {"Ctrl-C": KeyboardInterrupt, "timeout": TimeoutError}[OPTIONS["error"]]("own")

    def interrupt(*_):
        raise error

    signal.signal(signal.SIGUSR1, interrupt)
    try:
        game.add("b", f"signal{os.getpid()}", 1)
    except BaseException as raised:  # noqa: BLE001
        return [raised is error, game.add("b", "next", 1).member]


def reentered():
    """The server sends SIGUSR1 during a read, and the handler makes the same call."""
    game, pages = new_client(tallyring.Client), []

    def handle(*_):
        signal.signal(signal.SIGUSR1, signal.SIG_IGN)
        pages.append(game.top(board))

    board = f"signal{os.getpid()}"
    signal.signal(signal.SIGUSR1, handle)
    pages.append(game.top(board))
    return [page.total for page in pages]


def interrupted_anywhere():
    """Calls are interrupted at random moments, which must leave the client usable."""
    game, is_calling = new_client(tallyring.Client), False

    def interrupt(*_):
        if is_calling:
            raise KeyboardInterrupt

    signal.signal(signal.SIGALRM, interrupt)
    game.add("b", "first", 1)
    for number in range(600):
        try:
            is_calling = True
            signal.setitimer(signal.ITIMER_REAL, random.uniform(1e-6, 1e-3))
            member = game.add("b", number, 1).member
            game.top("b")
            is_calling = False
            assert member == str(number)
        except KeyboardInterrupt:
            is_calling = False
    return [game.add("b", "last", 1).member, game.top("b").total]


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
