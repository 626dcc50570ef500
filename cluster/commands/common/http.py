"""The HTTP requests of all commands, and the retries of long transfers."""

from __future__ import annotations

import ssl
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager
from typing import Any
from urllib.parse import urlsplit

import urllib3
from urllib3 import exceptions

from cluster.commands.common.terminal import CommandError

DELAYS_S = (0.1, 0.2, 0.5, 1.0, 2.0, 4.0, 8.0, 15.0)
TRANSIENT_CODES = ("busy", "not_counted", "rebuilding", "rank_store_down", "too_stale")
# OpenSSL's reasons for an untrusted certificate, and for a server without TLS.
HANDSHAKE_FAILURES = ("CERTIFICATE_VERIFY_FAILED", "WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")


class HttpError(Exception):
    """A request has no complete response. Unless a subclass says otherwise, it may have arrived."""


class UrlError(HttpError):
    """The URL is invalid."""


class ConnectError(HttpError):
    """No connection was established, so nothing was sent."""


class TlsError(HttpError):
    """TLS could not be established, so nothing was sent."""


class SilenceError(HttpError):
    """The server accepted the connection, but then sent nothing for too long."""


@contextmanager
def exchange(
    method: str,
    url: str,
    path: str,
    body: bytes | None,
    headers: Mapping[str, str],
    *,
    silence_s: float,
    tls: ssl.SSLContext | None = None,
    source_address: str = "",
) -> Iterator[urllib3.BaseHTTPResponse]:
    """Send one request on a connection of its own, and yield the response with its body unread.

    Redirects are not followed, because credentials are meant for one address.

    Args:
        path: is appended to that of `url`. It may have a query, and its segments "." and ".." are
            sent as they are, because they are valid member names.

    Raises:
        HttpError: also while the caller reads the body.
    """
    source = (source_address, 0) if source_address else None
    pools = urllib3.PoolManager(timeout=silence_s, ssl_context=tls, source_address=source)
    with _http_errors(url, silence_s):
        try:
            address = urlsplit(url)
            pool = pools.connection_from_host(address.hostname, address.port, address.scheme)
        except ValueError:
            raise exceptions.LocationValueError(url) from None
        with (
            pool,
            pool.urlopen(
                method,
                address.path.rstrip("/") + path or "/",
                body,
                {"Connection": "close", **headers},
                retries=False,
                redirect=False,
                preload_content=False,
                decode_content=False,
            ) as response,
        ):
            yield response


@contextmanager
def _http_errors(url: str, silence_s: float) -> Iterator[None]:
    """Replace the errors of urllib3, whose messages name its own objects."""
    try:
        yield
    except exceptions.LocationValueError:
        raise UrlError(f"{url!r} is not an http:// or https:// URL") from None
    except exceptions.ConnectTimeoutError as error:  # includes a refusal and an unknown host
        raise ConnectError(getattr(error.__cause__, "strerror", None) or "timed out") from None
    except exceptions.ReadTimeoutError:
        raise SilenceError(f"no response within {silence_s:g} s") from None
    except exceptions.SSLError as error:
        from agent.tls import describe

        cause = error.args[0]
        is_handshake = getattr(cause, "reason", None) in HANDSHAKE_FAILURES
        raise (TlsError if is_handshake else HttpError)(describe(cause)) from None
    except exceptions.HTTPError as error:
        raise HttpError(str(error.args[-1])) from None


def with_retries(request: Callable[[], dict[str, Any]]) -> dict[str, Any]:
    """Repeat an idempotent request while the agent is unreachable or temporarily unavailable."""
    for delay_s in DELAYS_S:
        try:
            return request()
        except CommandError as error:
            if error.document.get("code") not in (None, *TRANSIENT_CODES):
                raise
        time.sleep(delay_s)
    return request()
