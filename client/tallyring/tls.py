"""Loads a private certificate authority, and explains TLS failures."""

from __future__ import annotations

import os
import ssl
from pathlib import Path

from tallyring.errors import BadCertificate, Unreachable

# By OpenSSL's X509_V_ERR code.
_CAUSES = {
    9: "is not valid yet; check the clocks",
    10: "has expired; renew it",
    **dict.fromkeys((2, 7, 18, 19, 20, 21), "is from an unknown CA; pass the ring's CA as ca_file"),
    **dict.fromkeys((62, 64), "has the wrong name; use a host that it lists, or reissue it"),
}
_PLAINTEXT_REASONS = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")


def trusting(ca_file: str | os.PathLike[str]) -> ssl.SSLContext:
    """Create a context that trusts only the certificates in a PEM file."""
    try:
        # PEM is ASCII, so dropping other bytes removes a BOM and decodes UTF-16.
        pem = Path(ca_file).expanduser().read_bytes().decode("ascii", "ignore").replace("\0", "")
        # Empty `cadata` would select the system's CAs.
        context = ssl.create_default_context(cadata=pem + "\n")
    except ssl.SSLError as error:
        raise ValueError(f"ca_file: {ca_file} contains no valid PEM certificate") from error
    except OSError as error:
        raise ValueError(f"ca_file: cannot read {ca_file}: {error.strerror}") from error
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
