"""The TLS context for Redis, reloaded when the files that `redis.url` names change."""

from __future__ import annotations

import ssl
import time
from collections.abc import Mapping
from pathlib import Path
from typing import Any

import structlog
from redis.asyncio.connection import SSLConnection

from agent.tls import RELOAD_S, describe

_FILE_OPTIONS = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")

logger = structlog.get_logger()


class RedisTls:
    """Builds contexts from redis-py's `ssl_*` options."""

    def __init__(self, options: Mapping[str, Any]) -> None:
        self._options = {"ssl_password": "", **options}  # without one, OpenSSL would prompt
        self._paths = [Path(options[name]) for name in _FILE_OPTIONS if name in options]
        self._context: ssl.SSLContext | None = None
        self._loaded: list[tuple[int, int, int]] = []
        self._checked_s = 0.0
        self._error = ""

    def context(self) -> ssl.SSLContext:
        """The context for a new connection. Unusable files leave the previous one in use.

        Raises:
            OSError, ValueError: the files or options have never been usable.
        """
        if self._context is not None and time.monotonic() - self._checked_s < RELOAD_S:
            return self._context
        self._checked_s = time.monotonic()
        try:
            versions = self._versions()
            if self._context is None or versions != self._loaded:
                context = SSLConnection(**self._options).ssl_context.get()
                if self._context is not None:
                    logger.info("redis_tls_reloaded")
                self._context, self._loaded = context, versions
            self._error = ""
        except OSError as error:
            if self._context is None:
                raise
            if describe(error) != self._error:
                self._error = describe(error)
                logger.warning("redis_tls_files_unusable", error=self._error)
        return self._context

    def _versions(self) -> list[tuple[int, int, int]]:
        files = [
            file
            for path in self._paths
            for file in (sorted(filter(Path.exists, path.iterdir())) if path.is_dir() else [path])
        ]
        return [(stat.st_ino, stat.st_size, stat.st_ctime_ns) for stat in map(Path.stat, files)]
