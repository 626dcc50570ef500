"""Loads certificate authorities, and explains TLS failures."""

from __future__ import annotations

import os
import platform
import ssl
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path
from typing import Any

from tallyring.errors import BadCertificate, Unreachable

# By OpenSSL's X509_V_ERR code.
_CAUSES = {
    9: "is not valid yet; check the clocks",
    10: "has expired; renew it",
    **dict.fromkeys((2, 7, 18, 19, 20, 21), "is from an unknown CA; pass the ring's CA as ca_file"),
    **dict.fromkeys((62, 64), "has the wrong name; use a host that it lists, or reissue it"),
}
_BUNDLES = (
    "/etc/ssl/certs/ca-certificates.crt",
    "/etc/pki/tls/certs/ca-bundle.crt",
    "/etc/ssl/ca-bundle.pem",
    "/etc/ssl/cert.pem",
)
_PLAINTEXT_REASONS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")

Choose = Callable[[str | None], ssl.SSLContext]  # by the server's host name


def default_context() -> ssl.SSLContext:
    """Trust SSL_CERT_FILE or SSL_CERT_DIR if one is set, and otherwise the operating system."""
    if file := os.environ.get("SSL_CERT_FILE"):
        return ssl.create_default_context(cafile=file)
    if folder := os.environ.get("SSL_CERT_DIR"):
        return ssl.create_default_context(capath=folder)
    if platform.system() in ("Darwin", "Windows"):
        import truststore  # noqa: PLC0415 -- installed only there

        system: ssl.SSLContext = truststore.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        return system
    context, paths = ssl.create_default_context(), ssl.get_default_verify_paths()
    # A Python that was built on another distribution looks in the wrong place.
    bundle = next(filter(os.path.isfile, (paths.openssl_cafile, *_BUNDLES)), None)
    if bundle not in (None, paths.openssl_cafile):
        context.load_verify_locations(bundle)
    return context


def trusting(ca_file: str | os.PathLike[str]) -> ssl.SSLContext:
    """Create a context that trusts only the certificates in a PEM file, and follows its changes."""
    path = Path(ca_file).expanduser().absolute()
    try:
        current = _context_of(path.read_bytes())
    except ssl.SSLError as error:
        raise ValueError(f"ca_file: {ca_file} contains no valid PEM certificate") from error
    except OSError as error:
        raise ValueError(f"ca_file: cannot read {ca_file}: {error.strerror}") from error

    def reloaded(_host: str | None) -> ssl.SSLContext:
        """OpenSSL cannot remove a certificate from a context, so a change needs a new one."""
        nonlocal current
        with suppress(OSError):  # an unusable file, such as a half-written one, changes nothing
            current = _context_of(path.read_bytes())
        return current

    return _delegating_to(reloaded)


def recognizable(context: ssl.SSLContext) -> ssl.SSLContext:
    """Wrap a context so that aiohttp uses it, whatever replaces `ssl.SSLContext` later.

    aiohttp verifies nothing if its context is not an instance of `ssl.SSLContext`. gevent and
    truststore replace that class, after which no older context is one.
    """
    return _delegating_to(lambda _host: context)


def behind_proxy(context: ssl.SSLContext | None, proxy_host: str) -> ssl.SSLContext:
    """Use `context` for the regions. Their proxy may also have a publicly trusted certificate."""
    for_proxy = default_context()
    if context is None:
        return for_proxy
    with suppress(NotImplementedError):  # truststore cannot list the system's authorities
        for authority in context.get_ca_certs(binary_form=True):
            for_proxy.load_verify_locations(cadata=authority)
    return _delegating_to(lambda host: for_proxy if host == proxy_host else context)


def _delegating_to(choose: Choose) -> ssl.SSLContext:
    context = _DelegatingContext(ssl.PROTOCOL_TLS_CLIENT)
    context.choose = choose
    return context


class _DelegatingContext(ssl.SSLContext):
    """Leaves each handshake to the context that `choose` returns. It trusts nothing itself."""

    choose: Choose

    @property  # type: ignore[misc]
    def __class__(self) -> type[ssl.SSLContext]:  # type: ignore[override]
        """`isinstance` also accepts this class, which is looked up at every check."""
        return ssl.SSLContext

    def wrap_bio(self, *args: Any, **kwargs: Any) -> ssl.SSLObject:
        """Start a connection."""
        return self.choose(kwargs.get("server_hostname")).wrap_bio(*args, **kwargs)

    def get_ca_certs(self, binary_form: bool = False) -> Any:
        """The authorities that it trusts now."""
        return self.choose(None).get_ca_certs(binary_form)


@lru_cache(maxsize=8)
def _context_of(content: bytes) -> ssl.SSLContext:
    # PEM is ASCII, so dropping other bytes removes a BOM and decodes UTF-16.
    pem = content.decode("ascii", "ignore").replace("\0", "")
    # Empty `cadata` would select the system's CAs.
    context = ssl.create_default_context(cadata=pem + "\n")
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate needs no root
    return context


def handshake_error(url: str, error: BaseException | None) -> Unreachable | None:
    """Explain a request error that a failed TLS handshake caused."""
    while error is not None:
        if isinstance(error, ssl.SSLCertVerificationError):
            cause = _CAUSES.get(error.verify_code, "was rejected")
            text = f"the TLS certificate of {url} {cause} ({error.verify_message})"
            return BadCertificate(text, definite=True)
        if isinstance(error, ssl.SSLError) and getattr(error, "reason", "") in _PLAINTEXT_REASONS:
            return Unreachable(f"{url} does not serve TLS; check its port", definite=True)
        error = error.__cause__ or error.__context__
    return None
