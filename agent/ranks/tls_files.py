"""The TLS context for Redis, reloaded when the files that `redis.url` names change."""

from __future__ import annotations

import ssl
from collections.abc import Mapping
from pathlib import Path
from typing import Any

from redis.asyncio.connection import SSLConnection

from agent.host.text_files import read_limited
from agent.tls import Reloading

_FILE_OPTIONS = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")


class RedisTls:
    """Builds contexts from redis-py's `ssl_*` options."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        self._options = {"ssl_password": "", **options}  # without one, OpenSSL would prompt
        self._paths = [Path(options[name]) for name in _FILE_OPTIONS if name in options]
        self._files: Reloading[ssl.SSLContext] | None = None

    def context(self) -> ssl.SSLContext:
        """The context for a new connection. Unusable files leave the previous one in use.

        Raises:
            OSError, ValueError: the files or options have never been usable.
        """
        if self._files is None:
            events = "redis_tls_reloaded", "redis_tls_files_unusable"
            self._files = Reloading(self._paths, self._load, events)
        return self._files.current()

    def _load(self) -> ssl.SSLContext:
        for path in filter(Path.is_file, self._paths):
            read_limited(path)  # OpenSSL has no limit
        return SSLConnection(**self._options).ssl_context.get()
