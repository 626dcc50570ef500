"""How to reach a region: its normalized URL, its credentials and the environment's proxy."""

from __future__ import annotations

from base64 import b64encode
from collections.abc import Mapping
from typing import NamedTuple
from urllib.request import getproxies

from yarl import URL

SOCKS_SCHEMES = ("socks5", "socks5h")


class Endpoint(NamedTuple):
    """`url` is encoded, and has no credentials or final slash. At most one proxy is set."""

    url: str
    headers: Mapping[str, str]
    proxy: URL | None = None
    socks_proxy: URL | None = None


def endpoint_of(region_url: str, token: str | None) -> Endpoint:
    """Raises ValueError for an invalid URL. Credentials in the URL take the token's place."""
    url = URL(region_url)
    headers = {"Authorization": f"Bearer {token}"} if token else {}
    if url.user or url.password:
        credentials = f"{url.user or ''}:{url.password or ''}".encode()
        headers["Authorization"] = f"Basic {b64encode(credentials).decode()}"
    base_url, proxy = str(url.with_user(None)).rstrip("/"), _proxy_of(url)
    if proxy is not None and proxy.scheme in SOCKS_SCHEMES:
        return Endpoint(base_url, headers, socks_proxy=proxy)
    return Endpoint(base_url, headers, proxy)


def _proxy_of(url: URL) -> URL | None:
    """aiohttp's `trust_env` would do this on a thread for every request, and read `.netrc` too."""
    proxies = getproxies()
    address = proxies.get(url.scheme) or proxies.get("all")
    exceptions = [rule.strip() for rule in proxies.get("no", "").split(",")]
    if not address or any(_excludes(rule, url) for rule in exceptions):
        return None
    proxy = URL(address if "://" in address else f"http://{address}")
    if proxy.scheme not in ("http", "https", *SOCKS_SCHEMES):
        raise ValueError(f"a {proxy.scheme} proxy is not supported; add {url.host} to NO_PROXY")
    return proxy


def _excludes(rule: str, url: URL) -> bool:
    """Whether an item of NO_PROXY matches. With a leading dot, a domain matches only subdomains."""
    if rule in ("*", url.host):
        return True
    scheme, _, address = rule.rpartition("://")
    try:
        pattern = URL(f"//{address.partition('/')[0].removeprefix('*')}")
        port = pattern.explicit_port
    except ValueError:
        return False
    if not pattern.raw_host or scheme not in ("", "all", url.scheme):
        return False
    domain = pattern.raw_host if pattern.raw_host.startswith(".") else f".{pattern.raw_host}"
    host = url.raw_host or ""
    return port in (None, url.port) and (host == pattern.raw_host or host.endswith(domain))
