"""One window of a large board, loaded directly into Valkey for any number of shards.

The members are kept as arguments of Redis commands, in one file per key and shard of the largest
ring. They are inserted in random order of score, which scatters neighbors in memory as writes do.
An RDB file would load faster, but in rank order, and reads would then miss the cache less often.
"""

from __future__ import annotations

import asyncio
import socket
from collections.abc import Iterator, Sequence
from contextlib import ExitStack
from functools import partial
from itertools import accumulate
from pathlib import Path
from random import Random

import msgspec

from agent.boards.definition import Definition, check
from agent.boards.score_encoding import ScoreEncoding, encoding_of
from agent.boards.windows.series import Window
from agent.boards.windows.spec import series_of
from agent.config import SHARDS
from agent.ranks.details import pack_details
from agent.ranks.group_index import ID_BYTES, INDEX_SUFFIXES, NO_ID, group_name, sort_key
from agent.ranks.keys import DETAILS_SUFFIX, Keys
from agent.shards import shard_of
from bench import requests, workload
from bench.design_load.kept import kept
from bench.load import Clients, LoadError

FORMAT = 1  # part of the folder's name; increase it when the files change
GROUPING, COUNTRIES = "country", 200
DEFINITION = {**workload.DEFINITION, "windows": [workload.SEASON], "groups": [{"name": GROUPING}]}
START_MS, SPAN_MS = 1_577_836_800_000, 5 * 365 * 86_400_000  # of the scores' times
MEAN_SCORE = 3_000
STAGING = "staging:"  # prefixes the loaded keys, so that a starting agent leaves them alone
SLICES = SHARDS[-1]
MEMBERS_AT_ONCE = 128_000  # divided among the slices, with one command each
GROUPS_SUFFIX, MEMBERS_SUFFIX = INDEX_SUFFIXES
RANKS, WITH_COUNTRIES = ("", DETAILS_SUFFIX), ("", DETAILS_SUFFIX, *INDEX_SUFFIXES)
_COMMANDS = {"": b"ZADD", DETAILS_SUFFIX: b"HSET", GROUPS_SUFFIX: b"ZADD", MEMBERS_SUFFIX: b"HSET"}
_PAIR = b"$%d\r\n%b\r\n$%d\r\n%b\r\n"
_HEADER_BYTES = 4  # of each of a command's two numbers in a file: pairs and bytes


def set_key(shard: int) -> str:
    """Return the key of a shard's sorted set."""
    return Keys(shard).board(workload.BOARD, workload.SEASON["name"])


def encoding() -> ScoreEncoding:
    """Return the window's score encoding."""
    definition = check(msgspec.convert(DEFINITION, Definition))
    (spec,) = definition.windows
    window = Window(spec.name, spec.name, START_MS, START_MS + SPAN_MS)
    return encoding_of(definition, window, series_of(spec).span_ms)


async def kept_board(data_dir: Path, members: int) -> Path:
    """Return the folder with the members' files, which are generated on first use."""

    async def build(folder: Path) -> None:
        with Clients() as clients:
            await clients.run(partial(_generate, members), folder)

    return await kept(data_dir / f"board-{members}-v{FORMAT}", build)


def _file(folder: Path, number: int, suffix: str) -> Path:
    return folder / f"{number}.{suffix.removeprefix(':') or 'scores'}"


def _generate(members: int, folder: Path) -> None:
    """Scores are exponential, and the size of the nth country is proportional to 1/n."""
    random, composite_of = Random(members), encoding().composite
    name_format = requests.MEMBER.encode()
    ids = [number.to_bytes(ID_BYTES) for number in range(1, COUNTRIES + 1)]
    weights = [*accumulate(1 / number for number in range(1, COUNTRIES + 1))]
    with ExitStack() as stack:
        files = [
            [stack.enter_context(_file(folder, n, suffix).open("wb")) for suffix in WITH_COUNTRIES]
            for n in range(SLICES)
        ]
        for first in range(0, members, MEMBERS_AT_ONCE):
            numbers = range(first, min(members, first + MEMBERS_AT_ONCE))
            countries = random.choices(ids, cum_weights=weights, k=len(numbers))
            slices: list[list[tuple[bytes, ...]]] = [[] for _ in files]
            for number, country in zip(numbers, countries, strict=True):
                name, score = name_format % number, 1 + int(random.expovariate(1 / MEAN_SCORE))
                at_ms = START_MS + int(random.random() * SPAN_MS)
                composite = composite_of(score, at_ms)
                text, details = b"%d" % composite, pack_details(score, at_ms, b"")
                key = sort_key(composite)
                element, entry = country + key + name, key + country
                slices[shard_of(name, SLICES)].append(
                    (
                        _PAIR % (len(text), text, len(name), name),
                        _PAIR % (len(name), name, len(details), details),
                        _PAIR % (1, b"0", len(element), element),
                        _PAIR % (len(name), name, len(entry), entry),
                    )
                )
            for own_files, rows in zip(files, slices, strict=True):
                for file, pairs in zip(own_files, zip(*rows, strict=True), strict=False):
                    data = b"".join(pairs)
                    file.write(
                        len(rows).to_bytes(_HEADER_BYTES) + len(data).to_bytes(_HEADER_BYTES)
                    )
                    file.write(data)


def _commands(file: Path, command: bytes, key: bytes) -> Iterator[bytes]:
    with file.open("rb") as stream:
        while pairs := int.from_bytes(stream.read(_HEADER_BYTES)):
            data = stream.read(int.from_bytes(stream.read(_HEADER_BYTES)))
            head = _PAIR % (len(command), command, len(key), key)
            yield b"*%d\r\n%b%b" % (2 + 2 * pairs, head, data)


def _directory(shard: int) -> Iterator[bytes]:
    """The commands that name the countries in a shard's index. Reads ignore the counts there."""
    groups, members = (f"{STAGING}{set_key(shard)}{suffix}".encode() for suffix in INDEX_SUFFIXES)
    yield requests.resp(b"ZADD", groups, b"0", NO_ID)
    yield requests.resp(b"HSET", members, b"\0", b"%d" % COUNTRIES)
    for number in range(1, COUNTRIES + 1):
        name, id_ = group_name(GROUPING, b"c%d" % number), number.to_bytes(ID_BYTES)
        yield requests.resp(b"ZADD", groups, b"0", NO_ID + name)
        yield requests.resp(b"HSET", members, b"\0n" + name, id_, b"\0i" + id_, b"1:" + name)


async def load_board(folder: Path, ports: Sequence[int], suffixes: Sequence[str]) -> None:
    """Load the keys with these suffixes under STAGING, given the port of each shard's primary.

    Raises:
        LoadError: a server rejected a command.
    """

    def commands(shard: int) -> Iterator[bytes]:
        for suffix in suffixes:
            key = f"{STAGING}{set_key(shard)}{suffix}".encode()
            for number in range(shard, SLICES, len(ports)):
                yield from _commands(_file(folder, number, suffix), _COMMANDS[suffix], key)
        if GROUPS_SUFFIX in suffixes:
            yield from _directory(shard)

    def load(port: int) -> None:
        with (
            socket.create_connection(("127.0.0.1", port)) as server,
            server.makefile("rb") as replies,
        ):
            for shard in (shard for shard, own in enumerate(ports) if own == port):
                for command in commands(shard):
                    server.sendall(command)
                    if not (reply := replies.readline()).startswith(b":"):
                        raise LoadError(f"Valkey rejected the members: {reply!r}")

    await asyncio.gather(*(asyncio.to_thread(load, port) for port in {*ports}))
