"""Shards: which of them a member belongs to, and the configuration of each. Pure.

Of a region that outgrows one process each shard is a ring of its own for data: a process with its
own file, port and folder, which exchanges with the same shard in other regions. Shard K listens at
the port of shard 0 plus K, on whichever machine of the region it runs.
"""

from __future__ import annotations

from binascii import crc_hqx
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import lru_cache
from pathlib import Path
from urllib.parse import urlsplit

from agent.config import SHARDS, Config
from agent.pairs import member_of

NO_SHARD = -1  # in place of a shard's number: a reader has none, and some steps need none
OF_SHARD = "~"  # not in the name of a ring: what follows it says which shard, of how many
_SUFFIXES = {(str(shard), str(count)) for count in SHARDS for shard in range(count)}


@dataclass(frozen=True, slots=True)
class ShardId:
    """One of `count` shards. A ring without shards is shard 0 of 1."""

    shard: int
    count: int

    @classmethod
    def of(cls, ring: str) -> ShardId:
        """The shard whose ring has this name."""
        shard, _, count = ring.partition(OF_SHARD)[2].partition(".")
        return cls(int(shard), int(count)) if (shard, count) in _SUFFIXES else cls(0, 1)

    def relatives(self, count: int) -> range:
        """The shards at a count that have members of this one: its ancestor or descendants."""
        step = min(self.count, count)
        return range(self.shard % step, count, step)


def shard_of(member: bytes, shards: int) -> int:
    """The shard of a member or its pair: CRC16 (XMODEM) of the name, as in Redis Cluster."""
    return crc_hqx(member_of(member), 0) % shards


def config_of(config: Config, shard: int) -> Config:
    """The configuration of the process of one shard; of a ring without shards the same one."""
    agent, ring = config.agent, config.ring
    if ring.shards == 1:
        return config
    host, _, port = agent.listen.rpartition(":")
    return replace(
        config,
        agent=replace(
            agent,
            run=str(shard),
            listen=f"{host}:{int(port) + shard}",
            data_dir=folder_of(agent.data_dir, shard, ring.shards),
        ),
        ring=replace(
            ring,
            name=name_of_shard(ring.name, shard, ring.shards),
            advertise=url_of(config.advertise, shard),
            seeds=tuple(url_of(seed, shard) for seed in ring.seeds),
            machines=ring.machines or (config.advertise,),
        ),
    )


def folder_of(data_dir: Path, shard: int, shards: int) -> Path:
    """The folder of a shard's files."""
    return data_dir if shards == 1 else data_dir / f"shard-{shard}-of-{shards}"


@lru_cache(1_024)  # several times per call between shards
def url_of(machine: str, shard: int) -> str:
    """The URL of a shard on a machine, by that of shard 0."""
    parts = urlsplit(machine.rstrip("/"))
    port = (parts.port or {"http": 80, "https": 443}[parts.scheme]) + shard
    host = f"[{parts.hostname}]" if ":" in (parts.hostname or "") else parts.hostname
    return parts._replace(netloc=f"{host}:{port}").geturl()


def moved_url(url: str, ports: int) -> str:
    """As `url_of`, for a URL from a peer. An invalid one is kept, and fails when it is called."""
    with suppress(ValueError, KeyError):
        return url_of(url, ports) if ports else url
    return url


def files_of(config: Config, file: Path) -> list[tuple[Config, Path]]:
    """Each shard of this machine, and its own file: FILE.K where a ring has shards."""
    if config.ring.shards == 1:
        return [(config, file)]
    named = ((shard, file.with_name(f"{file.name}.{shard}")) for shard in config.served)
    return [(config_of(config, shard), own) for shard, own in named]


def name_of_shard(ring: str, shard: int, shards: int) -> str:
    """The name of a shard's ring, by that of the whole ring or of one of its shards."""
    return ring if shards == 1 else f"{ring_name(ring)}{OF_SHARD}{shard}.{shards}"


def ring_name(name: str) -> str:
    """The name of a ring, by that of one of its shards."""
    return name.partition(OF_SHARD)[0]


def shard_in(name: str) -> int | None:
    """The shard whose ring has this name; None for a ring without shards."""
    shard = name.partition(OF_SHARD)[2].partition(".")[0]
    return int(shard) if shard.isdecimal() else None
