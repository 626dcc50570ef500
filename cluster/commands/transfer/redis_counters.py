"""Reads counters from Redis: the strings that match a pattern, or the fields of one key."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from itertools import islice
from typing import Any, NamedTuple

import redis

from agent.errors import Refused
from cluster.commands.transfer.sources import SCAN_COUNT, RedisSource, require_type
from cluster.commands.transfer.spool import Row
from cluster.commands.transfer.validation import Validator
from cluster.tables.records import InputError

_OWN_KEY = re.compile(rb"(lb|ct|tr):\{s\d+\}:")
_NUMBER = re.compile(rb"-?\d{1,40}(\.\d+)?")


class Selection(NamedTuple):
    """The Redis options of `counters import`. `prefix` is prepended to every name."""

    is_pattern: bool
    prefix: str
    skip_invalid: bool


class RedisCounters(RedisSource):
    """The counters of a hash, or of the string keys that match the pattern `key`."""

    def __init__(self, url: str, key: str, validator: Validator, selection: Selection) -> None:
        super().__init__(url, key, validator)
        self.name = f"Redis pattern {key!r}" if selection.is_pattern else self.name
        self._selection = selection

    def _scan(self, client: redis.Redis) -> Iterator[Row | InputError]:
        is_pattern, prefix, skip_invalid = self._selection
        skipped, examples = Counter[str](), dict[str, str]()
        for name, value in self._strings(client) if is_pattern else self._fields(client):
            self._scanned += 1
            label = f"{name.decode(errors='backslashreplace')!r:.60}"
            if is_pattern and _OWN_KEY.match(name):
                kind = "Tallyring's own keys"
            else:
                try:
                    yield self._row(prefix + name.decode(), value)
                    continue
                except UnicodeDecodeError:
                    cause = "the name is not UTF-8"
                except (InputError, Refused) as error:
                    cause = error.detail if isinstance(error, Refused) else str(error)
                kind, label = "invalid counters", f"{label}: {cause}"
                if not skip_invalid:
                    yield InputError(f"{self.name}: {label}; --skip-invalid imports the others")
                    continue
            skipped[kind] += 1
            examples.setdefault(kind, label)
        self.skipped = skipped.total()
        self.warnings += (f"skipped {k} ({n:,}), such as {examples[k]}" for k, n in skipped.items())
        if self.skipped == self._scanned:
            causes = self.warnings or ["check it, and the database number in the URL"]
            raise InputError("; ".join([f"{self.name} selects no counters", *causes]))

    def _row(self, name: str, value: bytes | redis.ResponseError) -> Row:
        if not isinstance(value, bytes):
            if "WRONGTYPE" not in str(value):
                raise value
            raise InputError("the key is not a string (import a hash with --redis-key)")
        if not (match := _NUMBER.fullmatch(value)):
            raise InputError("the value is not an integer")  # not quoted: it may be a secret
        number = float(value) if match[1] else int(value)
        return Row(0, name, self._validator.stored_score(name, number))

    def _fields(self, client: redis.Redis) -> Iterator[tuple[bytes, Any]]:
        try:
            require_type(client, self._key, b"hash", "hash")
        except InputError as error:
            raise InputError(f"{error}; select strings with --redis-pattern") from None
        self._members = client.hlen(self._key)
        yield from client.hscan_iter(self._key, count=SCAN_COUNT)
        if client.hlen(self._key) != self._members:
            raise InputError(f"{self.name} changed while it was read; stop its writers first")

    def _strings(self, client: redis.Redis) -> Iterator[tuple[bytes, Any]]:
        """MGET would fail across cluster slots, and read keys of other types as missing."""
        with suppress(redis.ResponseError):  # the user may lack INFO
            if client.info("cluster").get("cluster_enabled"):
                self.warnings.append("only this cluster node was read; import from every primary")
        keys = client.scan_iter(self._key, count=SCAN_COUNT)
        while batch := [*islice(keys, SCAN_COUNT)]:
            pipeline = client.pipeline(transaction=False)
            for key in batch:
                pipeline.get(key)
            pairs = zip(batch, pipeline.execute(raise_on_error=False), strict=True)
            yield from (pair for pair in pairs if pair[1] is not None)  # None: expired since SCAN
