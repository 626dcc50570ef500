"""Returns the cookies by which a load balancer keeps a client on one agent."""

from __future__ import annotations

from collections.abc import Iterable
from email.message import Message
from http.cookiejar import CookieJar
from types import SimpleNamespace
from typing import Any
from urllib.request import Request


class Cookies:
    """Adapts the standard library's jar, which expects the objects of urllib."""

    def __init__(self) -> None:
        self._jar = CookieJar()
        self.is_used = False

    def store(self, url: str, set_cookie_headers: Iterable[str]) -> None:
        """Remember the cookies of a response."""
        headers = Message()
        for value in set_cookie_headers:
            headers["Set-Cookie"] = value
        response: Any = SimpleNamespace(info=lambda: headers)
        self._jar.extract_cookies(response, Request(url))  # noqa: S310 -- never opened
        self.is_used = True

    def headers_for(self, url: str) -> dict[str, str]:
        """A request's Cookie header, if it has one."""
        request = Request(url)  # noqa: S310 -- never opened
        self._jar.add_cookie_header(request)
        return dict(request.header_items())
