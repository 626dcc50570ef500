"""Explains why an empty agent cannot join: its seeds have another shard count.

Shard 0 exists at every count, so it always receives that rejection. It keeps the explanation in a
file, where the machine's other shards and `tallyring ring init` find it.
"""

from __future__ import annotations

import re
from contextlib import suppress
from pathlib import Path
from typing import TYPE_CHECKING

from agent.config import Config
from agent.shards import shard_in

if TYPE_CHECKING:  # imports the store, which the command does not need
    from agent.gossip.peers import Peers

FILE = "other-shard-count"
_REJECTION = re.compile(r"ring\.shards is (\d+) here")  # see `ExchangeServer._admit`


def note_other_count(peers: Peers) -> None:
    """In shard 0, raise or clear the alarm, and update the file."""
    if peers.state.shard:
        return
    alarm, file = _alarm(peers), _file(peers.config)
    with suppress(OSError):
        if not alarm:
            peers.alarms.pop("shard_count", None)
            file.unlink(missing_ok=True)
        elif alarm != peers.alarms.get("shard_count"):
            peers.alarms["shard_count"] = alarm
            file.write_text(alarm)


def other_count(config: Config) -> str:
    """The alarm of this machine's shard 0; empty without one."""
    with suppress(OSError):
        return _file(config).read_text()
    return ""


def _alarm(peers: Peers) -> str:
    for link in () if peers.joined.is_set() or peers.others() else peers.links.values():
        if link.failures_in_a_row and (match := _REJECTION.search(link.last_error)):
            return (
                f"{peers.config.name} is empty and cannot join a ring with another shard count:"
                f" {link.url} has {match[1]}, and this agent has {peers.config.ring.shards}; set"
                f" ring.shards = {match[1]} and restart this agent"
            )
    return ""


def _file(config: Config) -> Path:
    """The same path for the configurations of a machine and of its shards."""
    folder = config.agent.data_dir
    return (folder if shard_in(config.ring.name) is None else folder.parent) / FILE
