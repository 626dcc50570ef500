"""Identity of an agent, and what its file records of the last process."""

from __future__ import annotations

import secrets
from dataclasses import dataclass

from agent.config import Config
from agent.crdt import incarnation
from agent.replica.membership import Retirement


@dataclass(frozen=True, slots=True)
class Identity:
    """The identity of a new file. An existing file keeps its own `inc` and `log`.

    ring, agent, region: as configured; an existing file must agree.
    inc: a new incarnation.
    log: a fresh random id (63 bits) of the local change log.
    """

    ring: str
    agent: str
    region: str
    inc: int
    log: int


@dataclass(frozen=True, slots=True)
class LastProcess:
    """The last process that wrote to a file, as the file records it.

    boot: the number of that process; 0 for a new file.
    nonce: its random number.
    clean: whether it shut down cleanly, with every operation completed and stored.
    retired_because: why `inc` must not be resumed, if that is already known.
    seq: the last commit of `inc`.
    lsn: the last change in `log`.
    """

    inc: int
    log: int
    boot: int
    nonce: int
    clean: bool
    retired_because: Retirement | None
    seq: int
    lsn: int


def identity_of(config: Config, now_ms: int, above: int = 0) -> Identity:
    """A new identity for an agent, with an incarnation greater than `above`."""
    inc, log = new_identity(now_ms, above)
    return Identity(config.ring.name, config.name, config.agent.region, inc, log)


def new_identity(now_ms: int, newest_inc: int) -> tuple[int, int]:
    """Make (a new incarnation, a new log id); the incarnation is greater than `newest_inc`."""
    inc = incarnation.new_incarnation(now_ms, secrets.randbits(incarnation.RANDOM_BITS), newest_inc)
    return inc, random_id()


def random_id() -> int:
    """A random id of a log or a process."""
    return secrets.randbits(62) + 1
