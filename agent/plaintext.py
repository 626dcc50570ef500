"""Plain HTTP stays on loopback, unless `tls.allow_plaintext` is set.

An agent cannot tell a private network from a public one, so it treats all other addresses alike.
Redis is exempt: its traffic stays in the region, and the bundled servers have no certificate.
"""

from __future__ import annotations

from ipaddress import ip_address
from urllib.parse import urlsplit

from agent.config import Config, parse_listen
from agent.errors import ConfigError

_ALTERNATIVE = "on a private or encrypted network, you can set tls.allow_plaintext instead"


def is_loopback(host: str) -> bool:
    """Whether a host is `localhost` or a loopback address. Other names are not resolved."""
    try:
        address = ip_address(host)
    except ValueError:
        return host.lower() == "localhost"
    mapped = getattr(address, "ipv4_mapped", None)
    return bool((mapped or address).is_loopback)


def is_exposed(url: str) -> bool:
    """Whether a URL has plain HTTP beyond loopback. Raises ValueError if it is invalid."""
    parts = urlsplit(url)
    return parts.scheme == "http" and not is_loopback(parts.hostname or "")


def check_encryption(config: Config) -> None:
    """Raise ConfigError for an address of the agent that needs TLS."""
    check_listener(config, "agent.listen", config.agent.listen)
    if config.agent.readers:
        check_listener(config, "agent.readers_listen", config.readers_listen)
    for field_name, url in config.agent_urls:
        if is_exposed(url) and not config.tls.allow_plaintext:
            raise ConfigError(
                field_name,
                f"{url} is beyond loopback, so scores would travel unencrypted",
                hint=f"use an https:// URL; {_ALTERNATIVE}",
            )


def check_listener(config: Config, field_name: str, listen: str) -> None:
    """Raise ConfigError if a process that listens on this HOST:PORT needs a certificate."""
    host, _ = parse_listen(field_name, listen)
    if not (is_loopback(host) or config.tls.cert_file or config.tls.allow_plaintext):
        raise ConfigError(
            field_name,
            f"{listen} is beyond loopback, so scores and tokens would travel unencrypted",
            hint="create a certificate with 'tallyring tls init', and set tls.cert_file and"
            f" tls.key_file; {_ALTERNATIVE}",
        )
