"""How to reach a region: its normalized URL, its credentials and the environment's proxy.

Credentials travel only in headers. aiohttp repeats the URLs that it is given in its errors.
"""

from __future__ import annotations

import re
from base64 import b64encode
from collections.abc import Mapping
from ipaddress import ip_address, ip_network
from typing import NamedTuple
from urllib.request import getproxies

from yarl import URL

SOCKS_SCHEMES = ("socks5", "socks5h")


class Endpoint(NamedTuple):
    """`url` is encoded, and has no credentials or final slash.

    proxy: an HTTP proxy, without its credentials.
    tunnel_headers: for that proxy's CONNECT request.
    connector_proxy: a proxy that needs a connector of its own. It speaks SOCKS, or it has a
        certificate that the region's context is not meant to verify.
    """

    url: str
    headers: Mapping[str, str]
    proxy: URL | None = None
    tunnel_headers: Mapping[str, str] | None = None
    connector_proxy: URL | None = None

    def __repr__(self) -> str:
        return f"Endpoint({self.url!r})"  # error trackers print the variables of a traceback


def endpoint_of(region_url: str, token: str | None) -> Endpoint:
    """Raises ValueError for an invalid URL. Credentials in the URL take the token's place."""
    url = _parsed(region_url)
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    headers |= _login("Authorization", url)
    base_url, proxy = str(url.with_user(None)).rstrip("/"), _proxy_of(url)
    if proxy is None or proxy.scheme in SOCKS_SCHEMES:
        return Endpoint(base_url, headers, connector_proxy=proxy)
    login, proxy = _login("Proxy-Authorization", proxy), proxy.with_user(None)
    # A handshake names only its host, so on the region's own host the region's context applies.
    has_own_tls = proxy.scheme == "https" and server_name(proxy) != server_name(url)
    connector_proxy = proxy if has_own_tls else None
    if url.scheme == "https":
        return Endpoint(base_url, headers, proxy, login, connector_proxy)
    return Endpoint(base_url, headers | login, proxy, None, connector_proxy)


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
    """aiohttp's `trust_env` would do this on a thread for every request, and read `.netrc` too."""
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
