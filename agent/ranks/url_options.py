"""Validates `redis.url` at startup. Errors never quote values, which may be part of a password.

Options that tune redis-py's own client are valid, although connections do not use them.
"""

from __future__ import annotations

from collections.abc import Callable
from contextlib import suppress
from math import inf
from typing import Any

from redis.asyncio.connection import SSLConnection, parse_url
from redis.exceptions import RedisError

from agent.errors import ConfigError
from agent.ranks.primary import Servers

_ESCAPES = "in a password, write / as %2F, # as %23, ? as %3F, @ as %40, [ as %5B and ] as %5D"
_TLS = "to use TLS, start the URL with rediss:// and omit ssl=true"
_TEXT_AND_FLAGS = (
    *("username", "password", "host", "path", "client_name", "lib_name", "lib_version"),
    *("socket_keepalive", "retry_on_timeout", "encoding_errors"),
)
_POSITIVE = (
    *("timeout", "socket_timeout", "socket_connect_timeout", "socket_read_size"),
    "max_connections",
)
_RULES: dict[str, tuple[str, Callable[[Any], bool]]] = {
    **dict.fromkeys(_POSITIVE, ("a positive number", lambda value: 0 < value < inf)),
    **dict.fromkeys(("db", "health_check_interval"), ("0 or more", lambda value: value >= 0)),
    "port": ("1 to 65535", lambda value: str(value).isdecimal() and 0 < int(value) < 2**16),
    "protocol": ("2 or 3", lambda value: value in (2, 3)),
    "encoding": ("utf-8", lambda value: value.lower() in ("utf-8", "utf8", "utf_8")),
    "legacy_responses": ("true", bool),
}


def check_url(url: str) -> None:
    """Raise ConfigError unless connections can be made from a URL. The server is not contacted."""
    try:
        servers = Servers.of(url)
    except ValueError as error:
        raise ConfigError("redis.url", str(error)) from None
    try:
        options: dict[str, Any] = dict(parse_url(servers.url))
        for host, _ in (*servers.addresses, (options.get("host", ""), 0)):
            host.encode("idna")
    except ValueError as error:
        if str(error).startswith("Invalid value for"):  # names only a known option
            raise ConfigError("redis.url", str(error)) from None
        raise ConfigError("redis.url", "has an invalid host or port", hint=_ESCAPES) from None
    if isinstance(options.get("connection_class"), type):
        del options["connection_class"]
    for name, value in options.items():
        if name in (("host", "port") if url.startswith("unix:") else ("path",)):
            raise ConfigError("redis.url", f"option {name!r} does not apply to its scheme")
        if name in _RULES:
            expected, is_valid = _RULES[name]
            if not is_valid(value):
                raise ConfigError("redis.url", f"{name} must be {expected}")
        elif name.startswith("ssl_") and servers.url.startswith("rediss:"):
            _check_tls_option(name, value, options)
        elif "@" in f"{name}{value}" and name not in _TEXT_AND_FLAGS:
            raise ConfigError("redis.url", "has an unsupported option", hint=_ESCAPES)
        elif name not in _TEXT_AND_FLAGS:
            hint = _TLS if name.startswith(("ssl", "tls")) else "remove it"
            raise ConfigError("redis.url", f"option {name!r} is not supported", hint=hint)


def _check_tls_option(name: str, value: Any, options: dict[str, Any]) -> None:
    if name == "ssl_keyfile" and "ssl_certfile" not in options:
        raise ConfigError("redis.url", "ssl_keyfile requires ssl_certfile")
    if name in ("ssl_keyfile", "ssl_certfile"):
        return
    try:
        with suppress(OSError):  # a missing file is an outage of Redis, and must not stop writes
            SSLConnection(**{name: value}).ssl_context.get()
    except (RedisError, TypeError, ValueError, OverflowError):
        raise ConfigError("redis.url", f"TLS option {name!r} is unknown or invalid") from None
