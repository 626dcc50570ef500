"""Reads rows from Redis: a sorted set, a hash, or the strings that match a pattern."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple

import redis

from agent.errors import Refused
from cluster.commands.transfer.redis_access import SCAN_COUNT, masked, redis_client, require_type
from cluster.commands.transfer.sources import Source, describe
from cluster.commands.transfer.spool import Row
from cluster.commands.transfer.validation import Validator
from cluster.tables.errors import InputError

_OWN_KEY = re.compile(rb"(lb|ct|tr):\{s[\d.]+\}")
_NUMBER = re.compile(rb"-?\d{1,40}(\.\d+)?")


class Selection(NamedTuple):
    """How to read Redis, from `urls` servers. `incomplete` accepts a part of a cluster."""

    is_pattern: bool
    skip_invalid: bool
    urls: int
    incomplete: bool


class RedisSource(Source):
    """The sorted set or hash `key`, or the strings that match it as a pattern."""

    def __init__(self, url: str, key: str, validator: Validator, selection: Selection) -> None:
        self._server = f"{masked(url)}: " if selection.urls > 1 else ""
        name = f"{self._server}Redis {'pattern' if selection.is_pattern else 'key'} {key!r}"
        super().__init__(name, is_renamed=any(validator.prefixes))
        self._url = url
        self._key = key
        self._validator = validator
        self._selection = selection

    def rows(self) -> Iterator[Row | InputError]:
        """Yield each member or its error. A scan may return a member more than once."""
        with redis_client(self._url, self.name) as client:
            yield from self._scan(client)

    def _scan(self, client: redis.Redis) -> Iterator[Row | InputError]:
        is_pattern, skip_invalid, *_ = self._selection
        scanned = 0
        skipped, examples = Counter[str](), dict[str, str]()
        for name, value in self._strings(client) if is_pattern else self._fields(client):
            scanned += 1
            label = f"{name.decode(errors='backslashreplace')!r:.60}"
            if is_pattern and _OWN_KEY.match(name):
                kind = "Tallyring's own keys"
            else:
                try:
                    yield self._row(self._validator.renamed(name.decode()), value)
                    continue
                except UnicodeDecodeError:
                    cause = "the name is not UTF-8"
                except (InputError, Refused) as error:
                    cause = describe(error) if isinstance(error, Refused) else str(error)
                kind, label = "invalid values", f"{label}: {cause}"
                if not skip_invalid:
                    yield InputError(f"{self.name}: {label}; --skip-invalid imports the others")
                    continue
            skipped[kind] += 1
            examples.setdefault(kind, label)
        self.skipped = skipped.total()
        self.warnings += (f"skipped {k} ({n:,}), such as {examples[k]}" for k, n in skipped.items())
        if self.skipped == scanned:
            causes = self.warnings or ["check it, and the database number in the URL"]
            raise InputError("; ".join([f"{self.name} selects no values", *causes]))

    def _row(self, name: str, value: bytes | float | redis.ResponseError) -> Row:
        if isinstance(value, redis.ResponseError):
            if "WRONGTYPE" not in str(value):
                raise value
            raise InputError(
                "the key is not a string (import a hash or sorted set with --redis-key)"
            )
        if isinstance(value, bytes):
            if not (match := _NUMBER.fullmatch(value)):
                raise InputError("the value is not a number")  # not quoted: it may be a secret
            value = float(value) if match[1] else int(value)
        return Row(0, name, self._validator.stored_score(name, value))

    def _fields(self, client: redis.Redis) -> Iterator[tuple[bytes, Any]]:
        try:
            kind = require_type(client, self._key, (b"zset", b"hash"), "sorted set or hash")
        except InputError as error:
            remedy = "select strings with --redis-pattern"
            raise InputError(f"{self._server}{error}; {remedy}") from None
        size = client.hlen if kind == b"hash" else client.zcard
        scan = client.hscan_iter if kind == b"hash" else client.zscan_iter
        self.size = size(self._key)
        yield from scan(self._key, count=SCAN_COUNT)
        if size(self._key) != self.size:
            raise InputError(f"{self.name} changed while it was read; stop its writers first")

    def _strings(self, client: redis.Redis) -> Iterator[tuple[bytes, Any]]:
        """MGET would fail across cluster slots, and read keys of other types as missing."""
        with suppress(redis.ResponseError):  # the user may lack INFO
            if client.info("cluster").get("cluster_enabled") and not self._selection.incomplete:
                self._require_all_primaries(client)
        keys = client.scan_iter(self._key, count=SCAN_COUNT)
        while batch := [*islice(keys, SCAN_COUNT)]:
            pipeline = client.pipeline(transaction=False)
            for key in batch:
                pipeline.get(key)
            pairs = zip(batch, pipeline.execute(raise_on_error=False), strict=True)
            yield from (pair for pair in pairs if pair[1] is not None)  # None: expired since SCAN

    def _require_all_primaries(self, client: redis.Redis) -> None:
        with suppress(redis.ResponseError):  # the user may lack CLUSTER
            cluster: Any = client.cluster("info")
            if int(cluster["cluster_size"]) <= self._selection.urls:
                return
        remedy = "name the URL of every primary, or pass --incomplete"
        message = f"{self.name} matches only the keys of one cluster node; {remedy}"
        raise InputError(message, ["--incomplete"])
