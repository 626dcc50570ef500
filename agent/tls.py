"""TLS contexts built from the `[tls]` files, and readable descriptions of TLS errors."""

from __future__ import annotations

import re
import ssl
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import NoReturn

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from agent.config import TlsSection
from agent.errors import ConfigError, words_of
from agent.text_files import TextFileError, read_text

RELOAD_S = 1.0
TLS_REQUIRED = "Tallyring-TLS-Required"  # header of the response that rejects a plaintext request
# By OpenSSL's X509_V_ERR_* code.
VERIFY_ERRORS = {
    9: "is not valid yet; check the clocks",
    10: "has expired",
    **dict.fromkeys((2, 7, 18, 19, 20, 21), "is signed by an unknown CA"),
    **dict.fromkeys((62, 64), "has the wrong name"),
}


@dataclass(frozen=True, slots=True)
class Contexts:
    """One version of the files. `expiry_s` has the Unix expiry time of each, by setting name."""

    client: ssl.SSLContext
    server: ssl.SSLContext | None
    expiry_s: dict[str, float]


class Tls:
    """Reloads the files when they change. Unusable files leave the previous contexts in use."""

    def __init__(self, settings: TlsSection) -> None:
        self._settings = settings
        self._contents = self._read()
        self._contexts = _load(settings) if any(self._paths) else None
        self._checked_s = time.monotonic()
        self._error = ""

    @property
    def _paths(self) -> tuple[Path | None, ...]:
        return self._settings.cert_file, self._settings.key_file, self._settings.ca_file

    def _read(self) -> list[bytes] | None:
        try:
            return [path.read_bytes() for path in self._paths if path]
        except OSError:
            return None  # `_load` reports the reason

    def _current(self) -> Contexts | None:
        if self._contexts is None or time.monotonic() - self._checked_s < RELOAD_S:
            return self._contexts
        self._checked_s = time.monotonic()
        contents = self._read()
        if contents != self._contents or self._error:
            import structlog  # noqa: PLC0415 -- slow to import, and commands never reload

            log = structlog.get_logger("tallyring.tls")
            self._contents = contents
            try:
                self._contexts, self._error = _load(self._settings), ""
                log.info("tls_reloaded")
            except ConfigError as error:
                if str(error) != self._error:
                    log.warning("tls_files_unusable", error=str(error))
                self._error = str(error)
        return self._contexts

    def client(self) -> ssl.SSLContext | None:
        """The context for calls to other agents, or None to use the system's defaults."""
        contexts = self._current()
        return contexts.client if contexts else None

    def server(self) -> ssl.SSLContext | None:
        """The context for incoming connections, or None if this agent has no certificate."""
        contexts = self._current()
        return contexts.server if contexts else None

    def expiry_s(self) -> dict[str, float]:
        """When the certificates in use expire, by setting name."""
        contexts = self._current()
        return contexts.expiry_s if contexts else {}

    def problem(self) -> str:
        """The alarm text for expired or unusable files, otherwise ""."""
        problems = [
            f"the certificate in tls.{name} has expired; replace it"
            for name, expiry_s in self.expiry_s().items()
            if expiry_s < time.time()
        ]
        if self._error:
            problems.append(f"{self._error}. Until this is fixed, the previous files stay in use")
        return ". ".join(problems)


@cache
def tls_of(settings: TlsSection) -> Tls:
    """The instance that all components of a process share. Raises ConfigError on first use."""
    return Tls(settings)


def read_certificates(path: Path, field: str) -> list[x509.Certificate]:
    """Read a PEM file with at least one certificate. A ConfigError names `field`."""
    try:
        return x509.load_pem_x509_certificates(read_text(path).encode())
    except TextFileError as error:
        raise ConfigError(field, str(error), hint="expected a PEM file") from None
    except (ValueError, x509.InvalidVersion):
        raise ConfigError(field, f"{path} does not contain valid PEM certificates") from None


def client_context(authorities: list[x509.Certificate]) -> ssl.SSLContext:
    """A context that trusts only these CAs, or the system's if there are none."""
    context = ssl.create_default_context(cadata=_der(authorities) or None)
    context.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN  # an intermediate needs no root
    return context


def describe(error: BaseException) -> str:
    """Explain a failed connection, without OpenSSL's source locations."""
    if isinstance(error, ssl.SSLCertVerificationError):
        problem = VERIFY_ERRORS.get(error.verify_code, "is invalid")
        return f"TLS certificate {problem} ({error.verify_message.rstrip('.')})"
    if isinstance(error, ssl.SSLError):
        if getattr(error, "reason", "") in ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE"):
            return "the other side does not use TLS"
        return "TLS error: " + re.sub(r"^\[.*?\] | \(_ssl\.c:\d+\)", "", str(error))
    return words_of(error)


def _der(certificates: list[x509.Certificate]) -> bytes:
    return b"".join(each.public_bytes(Encoding.DER) for each in certificates)


def _load(settings: TlsSection) -> Contexts:
    authorities = read_certificates(settings.ca_file, "tls.ca_file") if settings.ca_file else []
    client, server, expiry_s = client_context(authorities), None, {}
    chain = []
    if settings.cert_file and settings.key_file:
        chain = read_certificates(settings.cert_file, "tls.cert_file")
        _check_purposes(chain, settings)
        expiry_s["cert_file"] = min(each.not_valid_after_utc for each in chain).timestamp()
        server = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        with _key_errors(settings):
            for context in (server, client):
                context.load_cert_chain(settings.cert_file, settings.key_file, _reject_password)
        if settings.mutual:
            # Optional in the handshake, because clients share the port with peers.
            server.verify_mode = ssl.CERT_OPTIONAL
            server.verify_flags |= ssl.VERIFY_X509_PARTIAL_CHAIN
            server.load_verify_locations(cadata=_der(authorities))
    if authorities:
        # A bundle may contain retired CAs; the issuer of this agent's certificate matters.
        issuers = [ca for ca in authorities if chain and ca.subject == chain[-1].issuer]
        expiry = max(ca.not_valid_after_utc for ca in issuers or authorities)
        expiry_s["ca_file"] = expiry.timestamp()
    return Contexts(client, server, expiry_s)


def _check_purposes(chain: list[x509.Certificate], settings: TlsSection) -> None:
    """Reject a chain that loads, but whose extended key usage would fail every handshake."""
    required = {"serverAuth": ExtendedKeyUsageOID.SERVER_AUTH}
    if settings.mutual:
        required["clientAuth"] = ExtendedKeyUsageOID.CLIENT_AUTH
    for certificate in chain:
        try:
            allowed = certificate.extensions.get_extension_for_class(x509.ExtendedKeyUsage).value
        except x509.ExtensionNotFound:
            continue  # valid for every purpose
        except (ValueError, x509.DuplicateExtension, x509.UnsupportedGeneralNameType):
            continue  # OpenSSL accepts some extensions that this parser does not
        if missing := [name for name, purpose in required.items() if purpose not in allowed]:
            raise ConfigError(
                "tls.cert_file",
                f"a certificate in {settings.cert_file} lacks the extended key usage"
                f" {' and '.join(missing)}",
                hint=f"request a certificate with {' and '.join(required)}",
            )


def _reject_password() -> NoReturn:
    raise ConfigError("tls.key_file", "the key is encrypted", hint="decrypt it with 'openssl pkey'")


@contextmanager
def _key_errors(settings: TlsSection) -> Iterator[None]:
    key, certificate = settings.key_file, settings.cert_file
    try:
        yield
    except ssl.SSLError as error:
        if error.reason in ("KEY_VALUES_MISMATCH", "NO_CERTIFICATE_ASSIGNED"):
            raise ConfigError("tls.key_file", f"{key} does not match {certificate}") from None
        raise ConfigError(
            "tls.key_file",
            f"cannot load {key} with {certificate}: {describe(error)}",
            hint="both must be PEM files saved as UTF-8",
        ) from None
    except OSError as error:
        raise ConfigError("tls.key_file", f"cannot read {key}: {error.strerror}") from None
