"""Reads the ring's secrets from their file, and reloads them when it changes.

Each line is a secret. The first one signs messages, and all are accepted.

This allows rotation without downtime: add the new secret as a second line on every agent, then move
it to the first line, then remove the old one.
"""

from __future__ import annotations

import codecs
import hashlib
import hmac
import time
from collections.abc import Callable
from contextlib import suppress
from functools import lru_cache
from pathlib import Path

from agent.errors import ConfigError
from agent.host.text_files import TextFileError, decode_text, read_limited

RECHECK_S = 1.0  # minimum interval between checks of the secret file
SECRET_BYTES_MIN = 16
SECRETS_MAX = 4  # in the file


def name_of_secret(secret: bytes) -> str:
    """A short name of a secret, which does not reveal it."""
    return hashlib.blake2b(secret, digest_size=4, person=b"tallyring secret").hexdigest()


@lru_cache(256)  # both ends need it for every call between shards
def shard_token(secret: bytes, region: str, ring: str) -> str:
    """The token that authenticates requests to a shard from the region's other shards.

    Args:
        ring: the name of the target shard's ring.
    """
    audience = f"tallyring shards\0{region}\0{ring}".encode()
    return hmac.new(secret, audience, hashlib.sha256).hexdigest()


def secret_lines(content: bytes) -> list[bytes]:
    """The stripped lines of a secret file: UTF-8 if it is text, and otherwise its raw bytes.

    Keys are derived from these bytes, so the result for a given file must never change.
    """
    with suppress(TextFileError):
        content = decode_text(content, "the secret").encode()
    return [line.removeprefix(codecs.BOM_UTF8).strip() for line in content.splitlines()]


def read_secrets(path: Path) -> tuple[bytes, ...]:
    """Read the ring's secrets; empty lines and those that begin with `# ` are skipped.

    Raises:
        ConfigError: unreadable, too large or UTF-32, no secret or too many, one shorter than 16
            bytes, or a line that could be either a comment or a secret.
    """
    try:
        content = read_limited(path)
    except TextFileError as error:
        raise ConfigError("ring.secret_file", str(error)) from None
    except OSError as error:
        raise ConfigError(
            "ring.secret_file",
            f"cannot read {path}: {error.strerror}",
            hint="create it with 'umask 077; openssl rand -hex 32 > ring.secret' and copy it to"
            " every agent",
        ) from error
    if content.startswith((codecs.BOM_UTF32_LE, codecs.BOM_UTF32_BE)):
        # 0.10.0 decoded such a file, so its raw bytes would be another key.
        raise ConfigError(
            "ring.secret_file", f"{path} is UTF-32 text", hint="save the same secret as UTF-8"
        )
    stripped = secret_lines(content)
    lines = {
        number: line
        for number, line in enumerate(stripped, 1)
        if line not in (b"", b"#") and not line.startswith(b"# ")
    }
    for number, line in lines.items():
        if len(lines) > 1 and _resembles_comment(line):
            raise ConfigError(
                "ring.secret_file",
                f"line {number} of {path} could be either a comment or a secret",
                hint="start comments with '# '; earlier versions used this line as a secret, so"
                " rotate it first in a running ring (docs/operations/upgrade.md)",
            )
    secrets = tuple(dict.fromkeys(lines.values()))
    if not 0 < len(secrets) <= SECRETS_MAX:
        raise ConfigError(
            "ring.secret_file",
            f"{path} contains {len(secrets)} secrets; expected 1 to {SECRETS_MAX}, one per line",
        )
    shortest = min(len(secret) for secret in secrets)
    if shortest < SECRET_BYTES_MIN:
        raise ConfigError(
            "ring.secret_file",
            f"{path} contains a secret of {shortest} bytes; the minimum is {SECRET_BYTES_MIN}",
        )
    return secrets


def _resembles_comment(line: bytes) -> bool:
    """Whether a line is `#` followed by several words, or a separator such as `#-----`."""
    return line.startswith(b"#") and (len(line.split()) > 1 or not line.strip(b"#-=*"))


class Secrets:
    """The secrets in a file. While it is unreadable or invalid, the previous ones stay in use.

    loaded_ms: when this process last read them, in ms since 1970.

    Raises:
        ConfigError: the file is unreadable or invalid at startup.
    """

    def __init__(self, path: Path, monotonic_s: Callable[[], float]) -> None:
        self._path = path
        self._monotonic_s = monotonic_s
        self._secrets = read_secrets(path)
        self.loaded_ms = time.time_ns() // 10**6
        self._mtime_ns = path.stat().st_mtime_ns
        self._checked_s = monotonic_s()

    def current(self) -> tuple[bytes, ...]:
        """The current secrets; the first one signs."""
        now_s = self._monotonic_s()
        if now_s - self._checked_s < RECHECK_S:
            return self._secrets
        self._checked_s = now_s
        from structlog import get_logger  # noqa: PLC0415 -- commands read secrets, and log nothing

        logger = get_logger()
        try:
            mtime_ns = self._path.stat().st_mtime_ns
            if mtime_ns != self._mtime_ns:
                self._secrets = read_secrets(self._path)
                self.loaded_ms = time.time_ns() // 10**6
                self._mtime_ns = mtime_ns
                logger.info("secrets_reloaded", secrets=len(self._secrets))
        except (OSError, ConfigError) as error:
            logger.warning("secrets_not_reloaded", error=str(error))
        return self._secrets
