"""Lua scripts, and conditional changes, which are built from steps.

Redis checks `maxmemory` only until a script's first write, so the order of steps would decide what
a full Redis accepts. Instead, each change begins with a write that has no effect. If the change
adds data, that is a SET, which a full Redis rejects. Otherwise it is an UNLINK, which it accepts.
"""

from __future__ import annotations

import hashlib
import re
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from itertools import chain
from operator import attrgetter
from pathlib import Path
from typing import Any, TypeAlias

import msgpack
import msgspec
from redis.exceptions import NoScriptError

from agent.ranks.client import RankClient
from agent.ranks.family_index import is_family_key
from agent.ranks.group_index import UPDATES_MAX, IndexUpdate, index_keys, removals_in
from agent.ranks.keys import DETAILS_SUFFIX, META_SUFFIX, Guard

Argument: TypeAlias = str | bytes | int
Key: TypeAlias = str | bytes
ScriptCall: TypeAlias = tuple[Sequence[Argument], Sequence[Argument]]  # keys and arguments

# ElastiCache Serverless allows a command 3,999 arguments. These leave room for the fixed ones.
STEP_ARGUMENTS_MAX = KEYS_MAX = 3_900
# Redis' msgpack for Lua knows strings, and no binary type.
pack: Callable[[Sequence[object]], bytes] = msgpack.Packer(use_bin_type=False).pack
# Small steps of one call; Redis runs about a million per second.
STEPS_MAX = 1_000
_COMMANDS_WITHOUT_DATA = {"UNLINK", "DROP", "ZREM", "PREM", "HDEL", "RENAME", "PEXPIRE", "PERSIST"}
# The part that all keys of a window have in common.
_WINDOW = re.compile(rb"lb:[^:]*:[^:]*:.*?(?=@|:(new|meta|groups|members|details)\b|$)")


class Script:
    """A Lua script of this package. It is sent by its digest, and in full if Redis lacks it."""

    def __init__(self, *file_names: str) -> None:
        self.text = "".join((Path(__file__).parent / name).read_text() for name in file_names)
        self.digest = hashlib.sha1(self.text.encode(), usedforsecurity=False).hexdigest()

    async def call(
        self, client: RankClient, keys: Sequence[Argument], arguments: Sequence[Argument]
    ) -> Any:
        """Run the script; after a RedisError it is unknown whether it ran."""
        try:
            return await client.command("EVALSHA", self.digest, len(keys), *keys, *arguments)
        except NoScriptError:
            return await client.command("EVAL", self.text, len(keys), *keys, *arguments)

    async def call_many(self, client: RankClient, calls: Sequence[ScriptCall]) -> list[Any]:
        """Run a read-only script several times in one pipeline."""
        tails = [(len(keys), *keys, *arguments) for keys, arguments in calls]
        try:
            return await client.pipeline([("EVALSHA", self.digest, *tail) for tail in tails])
        except NoScriptError:
            return await client.pipeline([("EVAL", self.text, *tail) for tail in tails])


APPLY = Script("group_index.lua", "family_index.lua", "apply.lua")
HOLDING = Script("holding.lua")
RANKS = Script(
    "steps.lua",
    "lookups.lua",
    "group_ranks.lua",
    "family_index.lua",
    "family_ranks.lua",
    "ranks.lua",
)


class _Step(msgspec.Struct):
    """A step of apply.lua.

    adds: whether it needs free memory.
    """

    command: str
    keys: Sequence[Key]
    arguments: Sequence[Any]
    adds: bool


_adds = attrgetter("adds")


class Change:
    """The steps of one conditional change, in order.

    A full Redis rejects the whole change if any step adds data. Metadata is exempt: it has a small
    size per window, and removals could not be recorded without it.
    """

    def __init__(self) -> None:
        self._steps: list[_Step] = []
        self._keys: list[Key] = []
        self._sets: set[str] = set()  # whose members or meta change

    def __bool__(self) -> bool:
        return bool(self._steps)

    def _append(self, step: _Step) -> None:
        self._steps.append(step)
        self._keys += step.keys

    def _step(self, command: str, keys: Sequence[Key], *arguments: Argument) -> None:
        self._append(_Step(command, keys, arguments, command not in _COMMANDS_WITHOUT_DATA))

    def copy(self) -> Change:
        """A change with the same steps, which can be extended independently."""
        copy = Change()
        copy._extend(self)
        return copy

    def _extend(self, other: Change) -> None:
        self._steps += other._steps
        self._keys += other._keys
        self._sets |= other._sets

    def split(self) -> list[Change]:
        """Changes that each fit in one command; usually just this one.

        The steps for one window stay together and in order, so it still changes atomically.
        """
        if self._key_count() <= KEYS_MAX:
            return [self]
        by_window = defaultdict[bytes, Change](Change)
        for step in self._steps:
            by_window[_window_in(step.keys[-1])]._append(step)
        for name in self._sets:
            by_window[_window_in(name)]._sets.add(name)
        parts, room = list[Change](), 0
        for change in by_window.values():
            count = change._key_count()
            if count > room:
                parts.append(Change())
                room = KEYS_MAX
            parts[-1]._extend(change)
            room -= count
        return parts

    def _key_count(self) -> int:
        return len({*self._keys}) + 2 * len(self._sets)

    def without_additions(self) -> Change:
        """The part of this change that a full Redis accepts."""
        rest = Change()
        rest._sets |= self._sets
        for step in self._steps:
            if not step.adds:
                rest._append(step)
            elif step.command == "GROUPS":
                rest.index(str(step.keys[0]), [*map(removals_in, step.arguments)])
        return rest

    @property
    def full(self) -> bool:
        """Whether the change has so many steps that it should be written now."""
        return len(self._keys) >= STEPS_MAX

    def add(self, key: str, scores_and_members: Sequence[bytes]) -> None:
        """Set scores; scores and members alternate."""
        self._sets.add(key)
        self._in_parts("PADD" if is_family_key(key) else "ZADD", key, scores_and_members)

    def _in_parts(self, command: str, key: str, arguments: Sequence[object]) -> None:
        adds = command not in _COMMANDS_WITHOUT_DATA
        for start in range(0, len(arguments), STEP_ARGUMENTS_MAX):
            part = arguments[start : start + STEP_ARGUMENTS_MAX]
            self._append(_Step(command, (key,), part, adds))

    def index(self, key: str, updates: Sequence[IndexUpdate]) -> None:
        """Update distinct members in the group index of a sorted set."""
        for start in range(0, len(updates), UPDATES_MAX):
            part = updates[start : start + UPDATES_MAX]
            adds = any(update != removals_in(update) for update in part)
            self._append(_Step("GROUPS", (key, *index_keys(key)), part, adds))

    def details(self, key: str, values: Mapping[bytes, bytes | None]) -> None:
        """Set members' fields in the details of a sorted set; None deletes one."""
        deleted: list[bytes] = []
        stored: list[bytes] = []
        for member, value in values.items():
            if value is None:
                deleted.append(member)
            else:
                stored += member, value
        if deleted:
            self._in_parts("HDEL", key + DETAILS_SUFFIX, deleted)
        self.set_details(key, stored)

    def set_details(self, key: str, members_and_values: Sequence[object]) -> None:
        """Set fields in the details of a sorted set; members and values alternate."""
        self._in_parts("HSET", key + DETAILS_SUFFIX, members_and_values)

    def unlink_set(self, key: str) -> None:
        """Delete a sorted set with its group index and details."""
        for each in (key, *index_keys(key), key + DETAILS_SUFFIX):
            self.unlink(each)

    def put(self, key: bytes, value: bytes) -> None:
        """Set a string."""
        self._step("SET", (key,), value)

    def put_metadata(self, key: bytes, value: bytes) -> None:
        """Set a string of metadata, such as a window index."""
        self._append(_Step("SET", (key,), (value,), adds=False))

    def fields(self, key: str, fields: Mapping[str, str]) -> None:
        """Set fields of metadata in a hash, such as a meta or the watermark; others are kept."""
        if key.endswith(META_SUFFIX):
            self._sets.add(key.removesuffix(META_SUFFIX))
        self._append(_Step("HSET", (key,), [*chain.from_iterable(fields.items())], adds=False))

    def set_fields(self, key: str, fields: Mapping[bytes, bytes]) -> None:
        """Set fields of data in a hash."""
        self._in_parts("HSET", key, [*chain.from_iterable(fields.items())])

    def delete_fields(self, key: str, fields: Sequence[bytes]) -> None:
        """Delete fields of a hash."""
        self._in_parts("HDEL", key, fields)

    def unlink(self, key: Key) -> None:
        """Delete a key; its memory is freed in the background."""
        self._step("UNLINK", (key,))

    def remove(self, key: str, member: bytes) -> None:
        """Remove a member from a sorted set; Redis deletes an empty set."""
        self._sets.add(key)
        self._step("PREM" if is_family_key(key) else "ZREM", (key,), member)

    def expire(self, key: str, ttl_ms: int) -> None:
        """Set the time to live of a key, if it exists."""
        self._step("PEXPIRE", (key,), str(ttl_ms))  # a Lua number may get an exponent

    def persist(self, key: str) -> None:
        """Remove the expiry of a key."""
        self._step("PERSIST", (key,))

    def move(self, source: str, target: str) -> None:
        """Rename a key, if it exists, to one that does not exist."""
        self._step("RENAME", (source, target))

    def drop_unless_in(self, board: str, member: bytes, key: bytes) -> None:
        """Delete a key unless the member is in the sorted set."""
        self._step("DROP", (board, key), member)

    async def apply(self, client: RankClient, guards: Mapping[str, Guard]) -> bool:
        """Run all steps if every guard holds, and return whether they ran. Unknown on errors."""
        absent = (client.keys.absent,)
        if any(map(_adds, self._steps)):
            first = _Step("SET", absent, ("", "XX"), adds=True)
        else:
            first = _Step("UNLINK", absent, (), adds=False)
        sets = [key for name in self._sets for key in (name, name + META_SUFFIX)]
        keys = [*guards, *sets, *dict.fromkeys((*absent, *self._keys))]
        index_of = dict(zip(keys, range(1, len(keys) + 1), strict=True)).__getitem__
        steps = [
            (step.command, [*map(index_of, step.keys)], step.arguments)
            for step in (first, *self._steps)
        ]
        expected = chain.from_iterable(guards.values())
        done = await APPLY.call(client, keys, (len(guards), len(sets) // 2, *expected, pack(steps)))
        return bool(done == 1)


def _window_in(key: Key) -> bytes:
    """The same value for all keys of one window; any other key stands for itself."""
    name = key.encode() if isinstance(key, str) else key
    match = _WINDOW.match(name)
    return match[0] if match else name
