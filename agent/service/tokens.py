"""Tokens, and the access that an action requires of them.

The tokens file (docs/operations/security.md) is reloaded once per second. An empty file revokes all
tokens. If it is unreadable or invalid, the previous tokens stay valid and an alarm is raised.

A reader's copy of the file can be outdated, so it forwards the token's hash with each write, and
the shard checks it again. The name would not be enough, because a rotated token keeps its name.
"""

from __future__ import annotations

import hashlib
import hmac
import re
import time
from collections.abc import Callable, Iterable
from dataclasses import dataclass
from fnmatch import fnmatchcase
from functools import lru_cache
from pathlib import Path
from typing import Annotated, Literal

import msgspec
import structlog

from agent.boards.definition import COUNTERS
from agent.errors import ConfigError, Forbidden, Unauthorized
from agent.host.text_files import TextFileError, parse_toml, read_text
from agent.pairs import is_family

Scope = Literal["read", "submit", "write", "admin"]
Boards = Literal["all", "counters", "any"]
CHECK_AGAIN_S = 1.0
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

    def private(self, text: str) -> str:
        """A reason, a moderator's name or an idempotency key; empty without the `admin` scope."""
        return text if "admin" in self.scopes else ""

    @property
    def prefix(self) -> str:
        """What the names of all of its boards start with."""
        return re.split(r"[*?[]", self.boards)[0]

    def allows(self, board: str) -> bool:
        """Whether the token may be used on a board; for a family, on every possible board."""
        if self.boards == "*":
            return True
        if is_family(board):
            return self.boards.endswith("*") and fnmatchcase(board[:-1], self.boards)
        return fnmatchcase(board, self.boards)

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


@lru_cache(1)
def _digest(tokens: tuple[Token, ...]) -> str:
    rows = sorted((each.sha256, each.name, sorted(each.scopes), each.boards) for each in tokens)
    return hashlib.sha256(msgspec.json.encode(rows)).hexdigest()


@dataclass(frozen=True, slots=True)
class Access:
    """What a token must allow.

    boards: applies if the request has no `board`. "all" rejects tokens that are restricted to some
        boards, and "counters" requires that board. "any" accepts every token: the action then
        checks each board that it uses, or reveals nothing about boards.
    """

    scope: Scope
    boards: Boards = "all"

    def check(self, token: Token, board: str | None) -> None:
        """Raise Forbidden unless the token has the scope and may use the request's boards."""
        if not token.has_scope(self.scope):
            scopes = ", ".join(map(repr, sorted(token.scopes))) or "none"
            raise Forbidden(
                f"token {token.name!r} lacks scope {self.scope!r} (it has {scopes})",
                hint=f"use a token whose `scopes` in the tokens file include {self.scope!r}",
            )
        if token.boards == "*":
            return
        if board is not None:
            token.check_board(board)
        elif self.boards == "counters":
            token.check_board(COUNTERS)
        elif self.boards == "all":
            token.check_all_boards()


class TokenStore:
    """The tokens of the configured file. Raises ConfigError if the file is unusable at startup."""

    def __init__(
        self, path: Path | None, monotonic_s: Callable[[], float] = time.monotonic
    ) -> None:
        self.is_configured = path is not None
        self._path = path
        self._monotonic_s = monotonic_s
        self._tokens = () if path is None else read_tokens(path)
        self._digest = "" if path is None else _digest(self._tokens)
        self._error = ""
        self._checked_s = monotonic_s()

    def find(self, secret: str) -> Token | None:
        """Return the token with this secret, in a time that does not depend on which one it is."""
        return self._with_hash(hashlib.sha256(secret.encode(errors="surrogateescape")).hexdigest())

    def _with_hash(self, sha256: str) -> Token | None:
        match = None
        for token in self.tokens():
            if hmac.compare_digest(token.sha256, sha256):
                match = token
        return match

    def check_submit(self, sha256: str, boards: Iterable[str]) -> None:
        """Raise Unauthorized or Forbidden unless the token with this hash may submit entries."""
        token = self._with_hash(sha256) if self.is_configured else LOOPBACK
        if token is None:
            raise Unauthorized("invalid or revoked token", hint="use a token that the agents have")
        Access("submit", "any").check(token, None)
        for board in boards:
            token.check_board(board)

    def digest(self) -> str:
        """Return a hash of the valid tokens, whatever their order; "" without a tokens file."""
        self.tokens()
        return self._digest

    def check_in_force(self, token: Token) -> None:
        """Refuse (Unauthorized) a token that was changed or withdrawn."""
        if self._path is not None and token not in self.tokens():
            raise Unauthorized(
                f"token {token.name!r} was changed or revoked",
                hint="reconnect with a valid token",
            )

    def tokens(self) -> tuple[Token, ...]:
        """Return the valid tokens, reloading the file at most once per second."""
        path, now_s = self._path, self._monotonic_s()
        if path is None or now_s - self._checked_s < CHECK_AGAIN_S:
            return self._tokens
        self._checked_s = now_s
        try:
            self._tokens, self._error = read_tokens(path), ""
            self._digest = _digest(self._tokens)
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
