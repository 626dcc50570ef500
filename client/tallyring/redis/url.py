"""Parses an agent's `redis.url` into options that mean the same in every supported redis-py."""

from __future__ import annotations

import asyncio
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple
from urllib.parse import SplitResult, urlsplit

import redis
from redis.asyncio.connection import Connection, parse_url

_PORTS = {"sentinel": 26_379, "cluster": 6_379}
_TLS_FILES = ("ssl_ca_certs", "ssl_ca_path", "ssl_certfile", "ssl_keyfile")
# An agent accepts these, but the reader sets its own deadline, retries and response format.
_IGNORED = (
    *("timeout", "retry_on_timeout", "socket_read_size", "lib_name", "lib_version"),
    *("protocol", "legacy_responses", "encoding", "encoding_errors"),
)


class RedisUrl(NamedTuple):
    """The parts of a URL.

    kind: "sentinel" or "cluster", which have `addresses`; empty for a single server.
    options: arguments for redis-py's connections.
    """

    kind: str
    addresses: list[tuple[str, int]]
    service: str
    sentinel_login: dict[str, str | None]
    connections_max: int | None
    options: dict[str, Any]

    def __repr__(self) -> str:
        return f"RedisUrl({self.kind!r}, {self.addresses})"  # the other fields have passwords

    @classmethod
    def parse(cls, url: str) -> RedisUrl:
        """Raise ValueError unless the installed redis-py can connect with a URL."""
        if url == "embedded":
            raise ValueError(
                "url: for the embedded server, use redis://:PASSWORD@127.0.0.1:PORT with"
                " valkey.password and valkey.port from the agent's data directory"
            )
        prefix, _, rest = url.partition("://")
        scheme, _, kind = prefix.partition("+")
        rest, _, query = rest.partition("?")
        addresses, service = [], ""
        if kind:
            if kind not in _PORTS:
                raise ValueError("url: expected redis://, redis+sentinel:// or redis+cluster://")
            authority, _, database = rest.partition("/")
            credentials, _, hosts = authority.rpartition("@")
            listed = [host for host in hosts.split(",") if host] or [""]
            addresses = [_address(host, _PORTS[kind]) for host in listed]
            if kind == "sentinel":
                service, _, database = database.partition("/")
                if not service:
                    raise ValueError(
                        "url: needs the Sentinel service name as its path, for example /main"
                    )
            url = f"{scheme}://{credentials}@/{database}?{query}"
        if scheme != "unix":
            _split(url)
        options: dict[str, Any] = dict(parse_url(url))
        for name in (*_IGNORED, *(("host", "port") if kind else ())):
            options.pop(name, None)
        login = {name: options.pop(f"sentinel_{name}", None) for name in ("username", "password")}
        connections_max = options.pop("max_connections", None)
        if scheme == "rediss":
            _normalize_tls(options)
        _check(options, may_hold_password="@" in query)
        return cls(kind, addresses, service, login, connections_max, options)

    def tls_versions(self) -> list[tuple[int, int, int]]:
        """A value that changes when a TLS file of this URL is renewed."""
        paths = [Path(self.options[name]) for name in _TLS_FILES if name in self.options]
        try:
            stats = [path.stat() for path in paths]
        except OSError:
            return []
        return [(stat.st_ino, stat.st_size, stat.st_ctime_ns) for stat in stats]

    async def certified_names(self) -> dict[str, str]:
        """The hosts of a cluster with TLS, by their IP addresses.

        A cluster may announce IP addresses, but certify only its host name, as on Azure. redis-py
        verifies the name that it connects to, so a host is omitted if it could be another machine.
        """
        if self.kind != "cluster" or not self.options.get("ssl_check_hostname"):
            return {}
        names: dict[str, str] = {}
        for host, port in self.addresses:
            with suppress(OSError, UnicodeError):
                records = await asyncio.get_running_loop().getaddrinfo(host, port)
                families = {str(address[0]): family for family, *_, address in records}
                if len(families) == len({*families.values()}):  # one address per IP version
                    names |= {ip: host for ip in families if ip != host}
        return names


def _normalize_tls(options: dict[str, Any]) -> None:
    """Make redis-py 5 behave like the agent's version. By default it accepts any host name."""
    is_verified = options.get("ssl_cert_reqs") != "none"
    options["ssl_check_hostname"] = is_verified and options.get("ssl_check_hostname", True)
    if "ssl_certfile" in options:
        options.setdefault("ssl_keyfile", options["ssl_certfile"])
    if "ssl_min_version" in options:
        options["ssl_min_version"] = int(options["ssl_min_version"])


def _check(options: dict[str, Any], *, may_hold_password: bool) -> None:
    """Reject unknown options now; redis-py would raise TypeError at the first command."""
    arguments = dict(options)
    connection_class = arguments.pop("connection_class", Connection)
    for name, value in arguments.items():
        try:
            connection_class(**{name: value})
        except TypeError:
            option = "an option" if may_hold_password else f"the option {name!r}"
            raise ValueError(
                f"url: redis-py {redis.__version__} does not support {option}"
            ) from None


def _split(url: str) -> SplitResult:
    """The standard library's errors quote the host or the port, which may be part of a password."""
    try:
        parts = urlsplit(url)
        _ = parts.port
    except ValueError:
        raise ValueError("url: invalid host or port; percent-encode any password") from None
    return parts


def _address(text: str, default_port: int) -> tuple[str, int]:
    address = _split(f"//{text}")
    if not address.hostname:
        raise ValueError("url: a server address is empty")
    return address.hostname, address.port or default_port
