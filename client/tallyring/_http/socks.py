"""Connections through a SOCKS5 proxy. Imported only if the environment names one."""

from __future__ import annotations

from typing import Any

import aiohttp
from aiohttp.connector import Connection
from aiohttp_socks import ProxyConnectionError, ProxyConnector, ProxyError, ProxyTimeoutError
from yarl import URL

from tallyring._http.connector import Connector

DEFAULT_PORT = 1080


class SocksConnector(Connector, ProxyConnector):
    """The proxy resolves host names, with `socks5://` as well as `socks5h://`."""

    def __init__(self, proxy: URL, **options: Any) -> None:
        super().__init__(
            host=proxy.host or "",
            port=proxy.port or DEFAULT_PORT,
            username=proxy.user,
            password=proxy.password,
            rdns=True,
            **options,
        )

    async def connect(self, *args: Any, **kwargs: Any) -> Connection:
        """Raises aiohttp's errors, as a direct connection does."""
        try:
            return await super().connect(*args, **kwargs)
        except (ProxyError, ProxyConnectionError, ProxyTimeoutError, EOFError, OSError) as error:
            raise aiohttp.ClientConnectionError(f"through the SOCKS proxy: {error}") from error
