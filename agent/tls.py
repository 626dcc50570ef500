"""TLS contexts built from the `[tls]` files, and readable descriptions of TLS errors."""

from __future__ import annotations

import re
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from functools import cache
from pathlib import Path
from typing import Generic, NoReturn, TypeVar

from cryptography import x509
from cryptography.hazmat.primitives.serialization import Encoding
from cryptography.x509.oid import ExtendedKeyUsageOID

from agent.config import TlsSection
from agent.errors import ConfigError, words_of
from agent.host.text_files import TextFileError, read_limited, read_text

T = TypeVar("T")

RELOAD_S = 1.0
EXPIRY_WARNING_S = 30 * 86_400
RENEWAL_HINTS = {
    "cert_file": "renew it with your CA or 'tallyring tls init NAME --dir DIR --renew', replace the"
    " files and reload any proxy; check the other agents and readers too",
    "ca_file": "add a new CA to the CA file of every agent, reader and client, then issue new"
    " certificates; see docs/operations/security.md#tls",
}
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
    any_name: ssl.SSLContext
    server: ssl.SSLContext | None
    expiry_s: dict[str, float]


class Reloading(Generic[T]):
    """A value that is loaded again when its files change. Unusable files leave the previous one.

    Args:
        events: the log events for a reload and for unusable files.

    Attributes:
        error: why the current files are unusable, otherwise "".
    """

    def __init__(self, paths: list[Path], load: Callable[[], T], events: tuple[str, str]) -> None:
        self._paths, self._load, (self._reloaded, self._unusable) = paths, load, events
        self._versions = self._read()
        self._value = load()
        self._checked_s = time.monotonic()
        self.error = ""

    def _read(self) -> list[object] | None:
        try:
            return [
                {file: file.stat().st_ctime_ns for file in path.iterdir() if file.exists()}
                if path.is_dir()
                else read_limited(path)
                for path in self._paths
            ]
        except (OSError, TextFileError):
            return None  # loading reports the reason

    def current(self) -> T:
        """The value, from files that were checked at most RELOAD_S ago."""
        if time.monotonic() - self._checked_s < RELOAD_S:
            return self._value
        self._checked_s = time.monotonic()
        versions = self._read()
        if versions != self._versions or self.error:
            import structlog  # noqa: PLC0415 -- slow to import, and commands never reload

            log = structlog.get_logger("tallyring.tls")
            self._versions = versions
            try:
                self._value, self.error = self._load(), ""
                log.info(self._reloaded)
            except (ConfigError, OSError, TextFileError) as error:
                cause = describe(error) if isinstance(error, OSError) else str(error)
                if cause != self.error:
                    log.warning(self._unusable, error=cause)
                self.error = cause
        return self._value


class Tls:
    """The current contexts of the `[tls]` files."""

    def __init__(self, settings: TlsSection) -> None:
        self.allows_plaintext = settings.allow_plaintext
        paths = [*filter(None, (settings.cert_file, settings.key_file, settings.ca_file))]
        events = "tls_reloaded", "tls_files_unusable"
        self._files = Reloading(paths, lambda: _load(settings) if paths else None, events)

    def client(self, *, any_name: bool = False) -> ssl.SSLContext | None:
        """The context for calls to other agents, or None to use the system's defaults.

        Args:
            any_name: check only a certificate's issuer and validity, for an agent on this machine.
        """
        contexts = self._files.current()
        if contexts is None:
            return None
        return contexts.any_name if any_name else contexts.client

    def server(self) -> ssl.SSLContext | None:
        """The context for incoming connections, or None if this agent has no certificate."""
        contexts = self._files.current()
        return contexts.server if contexts else None

    def expiry_s(self) -> dict[str, float]:
        """When the certificates in use expire, by setting name."""
        contexts = self._files.current()
        return contexts.expiry_s if contexts else {}

    def warnings(self, agent: str) -> Iterator[tuple[str, str]]:
        """Yield a message and a suggested fix for each certificate that expires soon."""
        for name, expiry_s in self.expiry_s().items():
            if 0 <= expiry_s - time.time() <= EXPIRY_WARNING_S:
                date = time.strftime("%Y-%m-%d %H:%M UTC", time.gmtime(expiry_s))
                message = f"the certificate in tls.{name} of {agent} expires on {date}"
                yield message, RENEWAL_HINTS[name]

    def problem(self) -> str:
        """The alarm text for expired or unusable files, otherwise ""."""
        problems = [
            f"the certificate in tls.{name} has expired; replace it"
            for name, expiry_s in self.expiry_s().items()
            if expiry_s < time.time()
        ]
        if error := self._files.error:
            problems.append(
                f"{error}. Correct or replace the TLS files; until then the previous ones stay in"
                " use"
            )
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
    any_name, chain = client, []
    if settings.cert_file and settings.key_file:
        chain = read_certificates(settings.cert_file, "tls.cert_file")
        _check_purposes(chain, settings)
        expiry_s["cert_file"] = min(each.not_valid_after_utc for each in chain).timestamp()
        server, any_name = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER), client_context(authorities)
        any_name.check_hostname = False
        with _key_errors(settings):
            read_limited(settings.key_file)  # OpenSSL has no limit
            for context in (server, client, any_name):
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
    return Contexts(client, any_name, server, expiry_s)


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
    except TextFileError as error:
        raise ConfigError("tls.key_file", str(error)) from None
    except OSError as error:
        raise ConfigError("tls.key_file", f"cannot read {key}: {error.strerror}") from None
