"""How to reach a region: its normalized URL, its credentials and the environment's proxy.

Credentials travel only in headers, so that an error which quotes a URL cannot reveal them.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from types import MappingProxyType
from typing import NamedTuple
from urllib.request import getproxies

from yarl import URL

SOCKS_SCHEMES = ("socks5", "socks5h")
SOCKS_PORT = 1080
COMMON_HEADERS = {"User-Agent": "tallyring-client", "Accept-Encoding": "gzip"}


class Endpoint(NamedTuple):
    """`url` is encoded, and has no credentials or final slash.

    server: its scheme, host and port.
    prefix: precedes each request's path. A proxy without a tunnel needs the whole URL there.
    headers: for every request.
    proxy: has credentials only if it speaks SOCKS.
    tunnel_headers: for an HTTP proxy's CONNECT request.
    """

    url: str
    server: URL
    prefix: str
    headers: Mapping[str, str]
    proxy: URL | None = None
    tunnel_headers: Mapping[str, str] = MappingProxyType({})

    @property
    def bracketed_host(self) -> str:
        """The server's host, as it is written before a port."""
        host = self.server.raw_host or ""
        return f"[{host}]" if ":" in host else host

    def __repr__(self) -> str:
        return f"Endpoint({self.url!r})"  # error trackers print the variables of a traceback


def endpoint_of(region_url: str, token: str | None) -> Endpoint:
    """Raises ValueError for an invalid URL. Credentials in the URL take the token's place."""
    url = _parsed(region_url)
    server, proxy = url.origin(), _proxy_of(url)
    base_url, path = str(url.with_user(None)).rstrip("/"), url.raw_path.rstrip("/")
    headers = {"Host": str(server).partition("://")[2], **COMMON_HEADERS}
    if token:
        headers["Authorization"] = f"Bearer {token}"
    headers |= _login("Authorization", url)
    if proxy is None:
        return Endpoint(base_url, server, path, headers)
    if proxy.scheme in SOCKS_SCHEMES:
        return Endpoint(base_url, server, path, headers, proxy.with_port(proxy.port or SOCKS_PORT))
    login = _login("Proxy-Authorization", proxy)
    if url.scheme == "https":
        return Endpoint(base_url, server, path, headers, proxy.origin(), login)
    return Endpoint(base_url, server, base_url, headers | login, proxy.origin())


def without_credentials(url: str) -> str:
    """A URL as errors show it. It may be invalid, as with an unescaped slash in its password."""
    return re.sub(r"^(\w+://)?.*@", r"\1", url, flags=re.DOTALL)


def server_name(url: URL) -> str:
    """The name that a TLS handshake with this server gives."""
    return (url.raw_host or "").rstrip(".")


def _parsed(text: str) -> URL:
    try:
        url = URL(text)
        _ = url.port  # older releases of yarl check it only now
    except ValueError:  # its message may quote the password
        hint = "check its port, and percent-encode any password"
        raise ValueError(f"{without_credentials(text)} is not a valid URL; {hint}") from None
    return url


def _login(header: str, url: URL) -> dict[str, str]:
    if not (url.user or url.password):
        return {}
    credentials = f"{url.user or ''}:{url.password or ''}".encode()
    return {header: f"Basic {b64encode(credentials).decode()}"}


def _proxy_of(url: URL) -> URL | None:
    proxies = getproxies()
    address = proxies.get(url.scheme) or proxies.get("all")
    exceptions = [rule.strip() for rule in proxies.get("no", "").split(",")]
    if not address or any(_excludes(rule, url) for rule in exceptions):
        return None
    proxy = _parsed(address if "://" in address else f"http://{address}")
    if proxy.scheme not in ("http", "https", *SOCKS_SCHEMES):
        raise ValueError(f"a {proxy.scheme} proxy is not supported; add {url.host} to NO_PROXY")
    return proxy


def _excludes(rule: str, url: URL) -> bool:
    """Whether an item of NO_PROXY matches. With a leading dot, a domain matches only subdomains."""
    scheme, _, address = rule.rpartition("://")
    if scheme not in ("", "all", url.scheme):
        return False
    if address in ("*", url.host) or _is_in_network(url.host or "", address):
        return True
    try:
        pattern = URL(f"//{address.partition('/')[0].removeprefix('*')}")
        port = pattern.explicit_port
    except ValueError:
        return False
    if not pattern.raw_host:
        return False
    domain = pattern.raw_host if pattern.raw_host.startswith(".") else f".{pattern.raw_host}"
    host = url.raw_host or ""
    return port in (None, url.port) and (host == pattern.raw_host or host.endswith(domain))


def _is_in_network(host: str, network: str) -> bool:
    """Host names are not resolved, so they are in no network."""
    try:
        return ip_address(host) in ip_network(re.sub(r"[][]", "", network), strict=False)
    except ValueError:
        return False
