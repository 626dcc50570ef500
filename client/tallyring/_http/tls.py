"""Loads certificate authorities, and explains TLS failures."""

from __future__ import annotations

import os
import platform
import ssl
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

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


class Trust:
    """Chooses the context of each new connection, from the client's `tls` or `ca_file`.

    Args:
        is_needed: a region has TLS, so the default context is loaded now instead of during a call.
    """

    def __init__(
        self,
        tls: ssl.SSLContext | None,
        ca_file: str | os.PathLike[str] | None,
        *,
        is_needed: bool,
    ) -> None:
        self._ca_path: Path | None = None
        self._context: ssl.SSLContext | None = None
        self._proxy_contexts: dict[ssl.SSLContext, ssl.SSLContext] = {}  # by the regions' context
        if ca_file is not None:
            if tls is not None:
                raise ValueError("ca_file: cannot be combined with tls")
            self._ca_path = Path(ca_file).expanduser().absolute()
            try:
                self._context = _context_of(self._ca_path.read_bytes())
            except ssl.SSLError as error:
                raise ValueError(f"ca_file: {ca_file} contains no valid PEM certificate") from error
            except OSError as error:
                raise ValueError(f"ca_file: cannot read {ca_file}: {error.strerror}") from error
        elif not tls or tls is True:  # type: ignore[comparison-overlap]  # False still verifies
            self._context = default_context() if is_needed else None
        elif hasattr(tls, "wrap_bio"):  # `isinstance` fails after gevent's patch
            self._context = tls
        else:
            raise TypeError("tls: expected an ssl.SSLContext; pass a file's path as ca_file")

    def context(self) -> ssl.SSLContext:
        """For a region. It trusts the current content of `ca_file`."""
        if self._ca_path is not None:
            with suppress(OSError):  # an unusable file, such as a half-written one, changes nothing
                # OpenSSL cannot remove a certificate from a context, so a change needs a new one.
                self._context = _context_of(self._ca_path.read_bytes())
        self._context = self._context or default_context()
        return self._context

    def proxy_context(self) -> ssl.SSLContext:
        """For a proxy, whose certificate is publicly trusted or from the regions' authority."""
        of_regions = self.context()
        context = self._proxy_contexts.get(of_regions)
        if context is None:
            context = default_context()
            with suppress(NotImplementedError):  # truststore cannot list the system's authorities
                for authority in of_regions.get_ca_certs(binary_form=True):
                    context.load_verify_locations(cadata=authority)
            self._proxy_contexts = {of_regions: context}
        return context


@lru_cache(maxsize=8)
def _context_of(content: bytes) -> ssl.SSLContext:
    # PEM is ASCII, so dropping other bytes removes a BOM and decodes UTF-16.
    pem = content.decode("ascii", "ignore").replace("\0", "")
    # Empty `cadata` would select the system's CAs.
    context = ssl.create_default_context(cadata=pem + "\n")
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate needs no root
    return context


def handshake_error(url: str, error: BaseException) -> Unreachable | None:
    """Explain the error of a failed TLS handshake."""
    if isinstance(error, ssl.SSLCertVerificationError):
        cause = _CAUSES.get(error.verify_code, "was rejected")
        text = f"the TLS certificate of {url} {cause} ({error.verify_message})"
        return BadCertificate(text, definite=True)
    if isinstance(error, ssl.SSLError) and getattr(error, "reason", "") in _PLAINTEXT_REASONS:
        return Unreachable(f"{url} does not serve TLS; check its port", definite=True)
    return None
