"""The console: serves its page and its files from agent/console, compressed and with ETags."""

from __future__ import annotations

import gzip
import hashlib
from functools import cache
from importlib.resources import files
from typing import NamedTuple

from agent.api.call import Call
from agent.api.http.bodies import not_modified
from agent.api.http.response import Response
from agent.errors import NotFound

MEDIA = {
    ".css": "text/css",
    ".html": "text/html",
    ".js": "text/javascript",
    ".svg": "image/svg+xml",
}
PAGE = "index.html"
# Allow only same-origin scripts, styles and requests. Pico.css has its icons in data URLs.
POLICY = (
    "default-src 'none'; script-src 'self'; style-src 'self'; connect-src 'self';"
    " img-src 'self' data:; base-uri 'none'; form-action 'none'; frame-ancestors 'none'"
)


class _File(NamedTuple):
    media: str
    packed: bytes
    tag: str


@cache
def _files() -> dict[str, _File]:
    """The console's files by name, read at the first request: about 100 KB, compressed."""
    found = {}
    for path in files("agent").joinpath("console").iterdir():
        media = MEDIA.get("." + path.name.rpartition(".")[2])
        if media is not None:
            content = path.read_bytes()
            tag = f'"{hashlib.sha256(content).hexdigest()[:16]}"'
            found[path.name] = _File(media, gzip.compress(content, mtime=0), tag)
    return found


async def show_console(call: Call) -> Response:
    """Get the web console."""
    return _answer(call, PAGE)


async def show_console_file(call: Call) -> Response:
    """Get a static asset of the web console."""
    return _answer(call, call.parts["file"])


def _answer(call: Call, name: str) -> Response:
    file = _files().get(name)
    if file is None:
        raise NotFound("unknown_route", f"file: unknown console asset {name[:80]!r}")
    headers = {
        "Cache-Control": "private, no-cache",  # revalidated, so that an upgrade shows at once
        "Content-Security-Policy": POLICY,
        "ETag": file.tag,
        "Referrer-Policy": "no-referrer",
        "Vary": "Accept-Encoding",
    }
    request = call.request
    if not_modified(request, file.tag):
        return Response(status=304, headers=headers)
    body = file.packed
    if "gzip" in request.headers.get("Accept-Encoding", ""):
        headers["Content-Encoding"] = "gzip"
    else:
        body = gzip.decompress(body)
    return Response(body, f"{file.media}; charset=utf-8", headers=headers)
