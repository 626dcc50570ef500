"""The HTTP client that commands use to call an agent, with its command-line options.

A command prints a table, or with `--json` the agent's own answer.
"""

from __future__ import annotations

import json
import re
import ssl
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import quote, urlencode

import click
from urllib3 import BaseHTTPResponse

from cluster.commands.common import http
from cluster.commands.common.http import with_retries
from cluster.commands.common.terminal import (
    CommandError,
    Table,
    file_errors,
    json_option,
    say,
    show_table,
)

DEFAULT_URL = "http://127.0.0.1:7401"
READ_BYTES = 2**16
RANGE_WAIT_S, RANGE_RETRY_S = 300.0, 0.5  # while the agent computes a range
IN_OTHER_WORDS = {  # what hints of the API say -> what an operator types; --json shows it as it was
    "PUT /v1/boards/{board}": "'tallyring board define'",
    "GET .../scores?generation=": "'tallyring board export' and --generation ",
    "POST /v1/boards/{board}/reset": "'tallyring board reset'",
    "POST .../reset": "'tallyring board reset'",
    "window=": "--window ",
    "force removes it": "--force removes it",
    "as_of in GET /v1/ring": "'tallyring ring status'",
    "GET /v1/ring": "'tallyring ring status'",
    "GET /v1/audit": "'tallyring audit'",
    "POST .../certify": "'tallyring certify'",
}
HANGS = (
    "the agent is unresponsive or overloaded; check its process and restart it if it does not"
    " recover"
)
Command = TypeVar("Command", bound=Callable[..., Any])
Result = TypeVar("Result")


class NoAgentError(CommandError):
    """Nothing takes connections at an agent's address."""


@dataclass(frozen=True, slots=True)
class Api:
    """An agent's HTTP API, at the address that the options name."""

    url: str
    token: str | None
    as_json: bool
    silence_s: float = 30.0  # after which an agent is given up
    tls: ssl.SSLContext | None = None

    def get(self, path: str, **query: Any) -> dict[str, Any]:
        """GET; see `send`."""
        return self.send("GET", path, None, query)

    def send(
        self,
        method: str,
        path: str,
        body: Any = None,
        query: dict[str, Any] | None = None,
        headers: dict[str, str] | None = None,
    ) -> dict[str, Any]:
        """Send one request and return its JSON answer; query values of None are left out.

        Raises:
            CommandError: the agent can't be reached, or answered with a problem document.
        """

        def attempt() -> dict[str, Any]:
            with self._request(method, path, body, query or {}, headers or {}) as response:
                return self._document(method, response)

        return _when_computed((query or {}).get("window"), attempt)

    def pages(self, path: str, cursor: str | None = None, **query: Any) -> Iterator[dict[str, Any]]:
        """Follow `next` to the end of a list, retrying temporary errors."""
        while True:
            page = with_retries(partial(self.get, path, **query, cursor=cursor))
            yield page
            if (cursor := page["next"]) is None:
                return

    def download(
        self,
        path: str,
        query: dict[str, Any],
        headers: dict[str, str],
        take: Callable[[bytes], object],
    ) -> None:
        """GET a large answer; `take` gets its bytes as they arrive.

        Raises:
            CommandError: as `send`, also where it ended early: some of it may have been taken.
        """
        with self._request("GET", path, None, query, headers) as response:
            while data := response.read1(READ_BYTES):
                take(data)

    def listen(
        self, path: str, query: dict[str, Any], take: Callable[[str, dict[str, Any]], None]
    ) -> None:
        """Follow server-sent events until the agent ends them.

        Args:
            take: is given each event's name and data.

        Raises:
            CommandError: as `send`, or nothing was heard for 30 s.
        """
        _when_computed(query.get("window"), partial(self._listen, path, query, take))

    def _listen(
        self, path: str, query: dict[str, Any], take: Callable[[str, dict[str, Any]], None]
    ) -> None:
        with self._request("GET", path, None, query, {}) as response:
            name, unfinished = b"", b""
            while data := response.read1(READ_BYTES):
                *lines, unfinished = (unfinished + data).split(b"\n")
                for line in lines:
                    field, _, value = line.partition(b": ")
                    if field == b"event":
                        name = value
                    elif field == b"data":
                        take(name.decode(), json.loads(value))

    @contextmanager
    def _request(
        self, method: str, path: str, body: Any, query: dict[str, Any], headers: dict[str, str]
    ) -> Iterator[BaseHTTPResponse]:
        """Send a request, and yield a successful response. Any failure is a CommandError."""
        params = urlencode({name: value for name, value in query.items() if value is not None})
        target = f"{path}?{params}" if params else path
        # An operator wants the present state, not a cached one.
        headers = {"Cache-Control": "no-cache", **headers}
        if self.token:
            headers["Authorization"] = f"Bearer {_clean_token(self.token)}"
        if body is not None:
            headers["Content-Type"] = "application/json"
            body = json.dumps(body).encode()
        try:
            with http.exchange(
                method, self.url, target, body, headers, silence_s=self.silence_s, tls=self.tls
            ) as response:
                if response.status >= 400:
                    raise _problem(response.status, self._document(method, response))
                if response.status >= 300:
                    raise CommandError(
                        f"{self.url} redirects to {response.headers.get('Location')}",
                        "pass the new address with --url",
                    )
                yield response
        except http.HttpError as error:
            raise self._failure(method, error) from None

    def _document(self, method: str, response: BaseHTTPResponse) -> dict[str, Any]:
        with suppress(ValueError):
            if isinstance(document := json.loads(response.read()), dict):
                return document
        raise CommandError(
            f"unexpected response from {self.url}{_doubt(method)}: HTTP {response.status} without"
            " a JSON object",
            "check that it is a Tallyring agent",
        )

    def _failure(self, method: str, error: http.HttpError) -> CommandError:
        match error:
            case http.UrlError():
                return CommandError(
                    f"--url: {self.url!r} is not an http:// or https:// URL",
                    f"for example {DEFAULT_URL}",
                )
            case http.ConnectError():
                return NoAgentError(
                    f"cannot connect to {self.url}: {error}",
                    "start an agent with 'tallyring agent --config FILE', or set --url or"
                    " TALLYRING_URL",
                )
            case http.TlsError():
                return CommandError(
                    f"cannot connect to {self.url}: {error}",
                    "check --url and the agent's certificate; pass a private CA with --ca-file",
                )
            case http.SilenceError():
                return CommandError(
                    f"{self.url} did not respond within {self.silence_s:.0f} s{_doubt(method)}",
                    HANGS,
                )
        return CommandError(f"unexpected response from {self.url}{_doubt(method)}: {error}")

    def show(self, answer: dict[str, Any], table: Callable[[], Table | str]) -> None:
        """Print an answer: as JSON with `--json`, else as a table or a line."""
        if self.as_json:
            click.echo(json.dumps(answer, ensure_ascii=False))
            return
        shown = table()
        if isinstance(shown, str):
            say(shown)
        else:
            show_table(shown)


def is_range(window: str | None) -> bool:
    """Whether a window is a range, such as `day:2026-12-01..2026-12-15`."""
    return re.match(r"(hour|day|week|month|year):.*\.\.", window or "") is not None


def _when_computed(window: str | None, request: Callable[[], Result]) -> Result:
    """Send a request, and repeat it while the agent computes the range that it reads."""
    deadline = time.monotonic() + RANGE_WAIT_S
    while is_range(window) and time.monotonic() < deadline:
        try:
            return request()
        except CommandError as error:
            if error.document.get("code") != "rebuilding":
                raise
        time.sleep(RANGE_RETRY_S)
    return request()


def _doubt(method: str) -> str:
    return "" if method == "GET" else " (the request may have been applied)"


def _clean_token(token: str) -> str:
    """Strip the BOM and line ending that `$(cat FILE)` leaves. Errors never show the token."""
    token = token.removeprefix("\ufeff").strip()
    if not (token.isascii() and token.isprintable()):
        raise CommandError("--token: must be a single line of ASCII without control characters")
    return token


def _problem(status: int, answer: dict[str, Any]) -> CommandError:
    """Turn a problem document into a CommandError."""
    code, detail = answer.get("code", ""), answer.get("detail", "")
    message = f"{detail} ({code}, {status})" if code else f"the agent returned HTTP {status}"
    if answer.get("definite") is False:
        message += "; the request may have been applied"
    hint = str(answer.get("hint") or "")
    if code == "unknown_route":
        hint = "check --url; if the agent is older than this command, upgrade the agent"
    for of_api, of_command in IN_OTHER_WORDS.items():
        hint = hint.replace(of_api, of_command)
    return CommandError(message, hint, answer)


token_option = click.option(
    "--token",
    envvar="TALLYRING_TOKEN",
    show_envvar=True,
    help="API token, if the agent requires one.",
)


def _load_ca(
    _context: click.Context, _option: click.Parameter, path: Path | None
) -> ssl.SSLContext | None:
    if path is None:
        return None
    from agent.tls import client_context, read_certificates

    with file_errors():
        return client_context(read_certificates(path, "--ca-file"))


ca_file_option = click.option(
    "--ca-file",
    "tls",
    type=click.Path(path_type=Path, dir_okay=False),
    callback=_load_ca,
    envvar="TALLYRING_CA_FILE",
    show_envvar=True,
    help="PEM file of the CAs to trust instead of the system's.",
)


def api_options(command: Command) -> Command:
    """Add the options --url, --token, --ca-file and --json; the command gets an `Api` as `api`."""

    def wrapped(
        url: str, token: str | None, tls: ssl.SSLContext | None, as_json: bool, **arguments: Any
    ) -> Any:
        return command(api=Api(url, token, as_json, tls=tls), **arguments)

    wrapped.__doc__ = command.__doc__
    wrapped.__name__ = command.__name__
    wrapped.__click_params__ = list(getattr(command, "__click_params__", []))  # type: ignore[attr-defined]
    url_option = click.option(
        "--url",
        envvar="TALLYRING_URL",
        show_envvar=True,
        default=DEFAULT_URL,
        show_default=True,
        help="Agent URL.",
    )
    decorated: Any = url_option(token_option(ca_file_option(json_option(wrapped))))
    return decorated  # type: ignore[no-any-return]  # the command, with options


def segment(name: str) -> str:
    """Encode a name as one segment of a path."""
    return quote(name, safe="")
