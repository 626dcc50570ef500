"""TLS for Redis: a context that is reloaded when its files change, and the names to verify."""

from __future__ import annotations

import ssl
from collections.abc import Awaitable, Callable, Mapping, Sequence
from pathlib import Path
from typing import Any

from redis.asyncio.connection import SSLConnection

from agent.host.text_files import read_limited
from agent.tls import Reloading

_FILE_OPTIONS = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")
_NAME_MISMATCHES = (62, 64)  # OpenSSL's codes for a host name and an IP address


class RedisTls:
    """Builds contexts from redis-py's `ssl_*` options."""

    def __init__(self, options: Mapping[str, Any], cluster_hosts: Sequence[str] = ()) -> None:
        self._cluster_hosts = cluster_hosts
        self._verified_names: dict[tuple[str, int], str] = {}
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

    async def verified(
        self, connect: Callable[..., Awaitable[object]], address: tuple[str, int]
    ) -> None:
        """Call `connect` with each `server_hostname` that the certificate at an address may have.

        A cluster may announce IP addresses, but certify only its configured host, as on Azure.
        """
        likely = self._verified_names.get(address, address[0])
        names = [*dict.fromkeys((likely, address[0], *self._cluster_hosts))]
        for name in names:
            try:
                await connect(server_hostname=name)
            except ssl.SSLCertVerificationError as error:
                if error.verify_code not in _NAME_MISMATCHES or name == names[-1]:
                    raise
            else:
                self._verified_names[address] = name
                return

    def _load(self) -> ssl.SSLContext:
        for path in filter(Path.is_file, self._paths):
            read_limited(path)  # OpenSSL has no limit
        return SSLConnection(**self._options).ssl_context.get()
