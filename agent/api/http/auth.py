"""Authorisation of public routes: by token, or for loopback addresses only.

The tokens file (docs/operations/security.md) is reloaded once per second. An empty file revokes all
tokens. If it is unreadable or invalid, the previous tokens stay valid and an alarm is raised.
"""

from __future__ import annotations

import hashlib
import hmac
import ipaddress
import time
from collections.abc import Callable, Iterable
from fnmatch import fnmatchcase
from functools import lru_cache
from pathlib import Path
from typing import Annotated, Literal
from urllib.parse import urlsplit

import msgspec
import structlog
from aiohttp import web

from agent.errors import ConfigError, Forbidden, Unauthorized
from agent.gossip.ring_secret import shard_token
from agent.region.shard_client import SHARD, version_mismatch
from agent.text_files import TextFileError, parse_toml, read_text

Scope = Literal["read", "submit", "write", "admin"]
CHECK_AGAIN_S = 1.0
_BEARER = "bearer "
_log = structlog.get_logger(__name__)


class Token(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    """A token: what its owner may do, on which boards. Only its SHA-256 is kept."""

    name: str
    sha256: Annotated[str, msgspec.Meta(pattern="^[0-9a-f]{64}$")]
    scopes: frozenset[Scope]
    boards: str = "*"

    def has_scope(self, scope: Scope) -> bool:
        """Whether the token grants a scope. `write` includes `submit`."""
        return scope in self.scopes or (scope == "submit" and "write" in self.scopes)

    def allows(self, board: str) -> bool:
        """Whether the token may be used on a board."""
        return self.boards == "*" or fnmatchcase(board, self.boards)

    def check_board(self, board: str) -> None:
        """Refuse (Forbidden) a board that the token is not for."""
        if not self.allows(board):
            raise Forbidden(
                f"token {self.name!r} is restricted to boards {self.boards!r} and cannot access"
                f" {board[:80]!r}",
                hint="use a token whose `boards` pattern in the tokens file matches this board",
            )

    def check_all_boards(self) -> None:
        """Refuse (Forbidden) a token for some boards where all are concerned."""
        if self.boards != "*":
            raise Forbidden(
                f"token {self.name!r} is restricted to boards {self.boards!r}, but this request"
                " requires access to all boards",
                hint="use a token without a `boards` restriction in the tokens file",
            )


class _TokensFile(msgspec.Struct, frozen=True, forbid_unknown_fields=True):
    token: tuple[Token, ...] = ()


ALL_SCOPES: frozenset[Scope] = frozenset({"read", "write", "admin"})
NO_TOKEN = "0" * 64
LOOPBACK = Token("loopback", NO_TOKEN, ALL_SCOPES)
"""What a caller from this machine may do where no tokens are configured: everything."""


def read_tokens(path: Path) -> tuple[Token, ...]:
    """Read the tokens of a file; ConfigError if it can't be used."""
    try:
        return _parse_tokens(read_text(path), str(path))
    except TextFileError as error:
        raise ConfigError("auth.tokens_file", str(error)) from error
    except msgspec.ValidationError as error:
        raise ConfigError("auth.tokens_file", f"{path} is invalid: {error}") from error


@lru_cache(1)  # the file is read every second and rarely changes
def _parse_tokens(text: str, source: str) -> tuple[Token, ...]:
    return msgspec.convert(parse_toml(text, source), _TokensFile).token


class Auth:
    """Decides which callers a route accepts; ConfigError if the tokens file can't be used.

    Args:
        secrets: the ring's: by them the region's other shards are known.
        region, ring: of this process.
    """

    def __init__(
        self,
        tokens_file: Path | None,
        secrets: Callable[[], Iterable[bytes]] = tuple,
        monotonic_s: Callable[[], float] = time.monotonic,
        *,
        region: str = "",
        ring: str = "",
    ) -> None:
        self._path = tokens_file
        self._region, self._ring = region, ring
        self._secrets = secrets
        self._monotonic_s = monotonic_s
        self._tokens = () if tokens_file is None else read_tokens(tokens_file)
        self._error = ""
        self._checked_s = monotonic_s()

    def caller(self, request: web.BaseRequest, scope: Scope) -> Token:
        """The caller's token, if it is known and has the scope.

        Raises:
            Unauthorized: no token, or none that is known.
            Forbidden: not from this machine, by a foreign page, or without the scope.
        """
        headers = request.headers
        if headers.get("Authorization", "").startswith(f"{SHARD} "):
            raise version_mismatch()  # only older shards forward requests to public routes
        if self._path is None:
            host, origin = headers.get("Host", ""), headers.get("Origin")
            refusal = _refusal(request.remote or "", host, origin)
            if refusal is not None:
                raise Forbidden(refusal, hint="configure auth.tokens_file and send a token")
            return LOOPBACK
        token = self._token(headers.get("Authorization", ""))
        if not token.has_scope(scope):
            raise Forbidden(
                f"token {token.name!r} lacks scope {scope!r} (it has {sorted(token.scopes)})",
                hint=f"use a token whose `scopes` in the tokens file include {scope!r}",
            )
        return token

    def check_shard(self, request: web.BaseRequest) -> None:
        """Refuse (Unauthorized) what no other shard of this region has sent to this one."""
        scheme, _, token = request.headers.get("Authorization", "").partition(" ")
        if (
            scheme != SHARD
            or not token.isascii()
            or not any(
                hmac.compare_digest(shard_token(secret, self._region, self._ring), token)
                for secret in self._secrets()
            )
        ):
            raise Unauthorized("missing or invalid credentials for a request between shards")

    def by_url(self, request: web.BaseRequest, query: str) -> bool:
        """Whether a request has a token in its URL, and none in the header."""
        return (
            self._path is not None and "token=" in query and "Authorization" not in request.headers
        )

    def check_in_force(self, token: Token) -> None:
        """Refuse (Unauthorized) a token that was changed or withdrawn."""
        if self._path is not None and token not in self.tokens():
            raise Unauthorized(
                f"token {token.name!r} was changed or revoked",
                hint="reconnect with a valid token",
            )

    def _token(self, header: str) -> Token:
        hint = "send 'Authorization: Bearer TOKEN'; in the CLI, use --token or TALLYRING_TOKEN"
        if header[: len(_BEARER)].lower() != _BEARER:
            raise Unauthorized("a bearer token is required", hint=hint)
        text = header[len(_BEARER) :].strip()
        digest = hashlib.sha256(text.encode(errors="surrogateescape")).hexdigest()
        known = None
        for token in self.tokens():
            # Every token is compared, each in constant time: timing tells nothing.
            if hmac.compare_digest(token.sha256, digest):
                known = token
        if known is None:
            raise Unauthorized("invalid or revoked token", hint=hint)
        return known

    def tokens(self) -> tuple[Token, ...]:
        """Return the valid tokens, reloading the file at most once per second."""
        path, now_s = self._path, self._monotonic_s()
        if path is None or now_s - self._checked_s < CHECK_AGAIN_S:
            return self._tokens
        self._checked_s = now_s
        try:
            self._tokens, self._error = read_tokens(path), ""
        except ConfigError as error:
            if str(error) != self._error:
                _log.error("tokens_file_unusable", path=str(path), error=str(error))
            self._error = str(error)
        return self._tokens

    def file_problem(self) -> str:
        """Return the alarm text while the tokens file cannot be loaded, otherwise ""."""
        self.tokens()
        return self._error and (
            f"{self._error}. Fix the file; until then the previous tokens stay valid"
        )


@lru_cache(1024)
def _refusal(remote: str, host: str, origin: str | None) -> str | None:
    """Why a caller without a token is refused; None if it may call."""
    if not _is_loopback(remote):
        return "only loopback clients are allowed when auth.tokens_file is not set"
    if not _is_address(host):
        # A name that a foreign page made point to this machine (DNS rebinding).
        return f"Host: {host[:80]!r} is not localhost or an IP address"
    if origin is not None and origin not in (f"http://{host}", f"https://{host}"):
        return f"Origin: cross-origin requests from {origin[:80]!r} are not allowed"
    return None


def _is_loopback(host: str) -> bool:
    try:
        address = ipaddress.ip_address(host)
    except ValueError:
        return False
    mapped = getattr(address, "ipv4_mapped", None)
    return bool((mapped or address).is_loopback)


def _is_address(host: str) -> bool:
    try:
        name = urlsplit(f"//{host}").hostname or ""
        if name != "localhost":
            ipaddress.ip_address(name)
    except ValueError:
        return False
    return True
