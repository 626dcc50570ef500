"""Waits until this machine's running shards have the other regions' writes, before a backup."""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor

import msgspec
from yarl import URL

from agent.config import Config
from agent.errors import ConfigError
from agent.gossip.ring_secret import read_secrets, shard_token
from agent.region.shard_wire import LAG, PATH, SHARD, TIMEOUT_S
from agent.store.backup_format import AsOf
from cluster.commands.common.http import HttpError, exchange


def wait_for_shards(configs: Sequence[Config], now_ms: int) -> list[AsOf | None]:
    """What each shard has of the writes up to `now_ms`. None for one that is stopped."""
    with ThreadPoolExecutor(len(configs)) as threads:
        return [*threads.map(lambda config: _as_of(config, now_ms), configs)]


def _as_of(config: Config, now_ms: int) -> AsOf | None:
    """An agent accepts shard calls from its own machine without TLS."""
    try:
        secret = read_secrets(config.ring.secret_file)[0]
        token = shard_token(secret, config.agent.region, config.ring.name)
        host, port = config.listen
        url = str(URL.build(scheme="http", host=host, port=port))
        body, headers = msgspec.msgpack.encode([None]), {"Authorization": f"{SHARD} {token}"}
        with exchange("POST", url, PATH + LAG, body, headers, silence_s=TIMEOUT_S) as response:
            results = response.read()
        ((_, lags_ms),) = msgspec.msgpack.decode(results, type=list[tuple[bool, AsOf]])
    except (ConfigError, OSError, HttpError, ValueError):
        return None
    return {region: None if ms is None else now_ms - ms for region, ms in lags_ms.items()}
