"""Complete responses are framed as HTTP requires."""

import asyncio
from contextlib import asynccontextmanager
from email.utils import parsedate_to_datetime

import pytest
from aiohttp import web

from agent.api.http.connections import BoundedServer
from agent.api.http.response import Response


@asynccontextmanager
async def connected(respond):
    async def handle(request):
        return respond(request.path)

    runner = web.ServerRunner(BoundedServer(handle, lambda _request, _response: None))
    await runner.setup()
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    reader, writer = await asyncio.open_connection(*runner.addresses[0])
    try:
        yield reader, writer
    finally:
        writer.close()
        await runner.cleanup()


async def read_head(reader):
    status, *lines = (await reader.readuntil(b"\r\n\r\n")).decode().strip().split("\r\n")
    return status, dict(line.split(": ", 1) for line in lines)


async def test_pipelined_responses_with_and_without_a_body_stay_aligned():
    def respond(path):
        return Response(b"hello", "text/plain", int(path[1:]), {"ETag": '"1"'})

    requests = [("HEAD", 200), ("GET", 304), ("GET", 204), ("GET", 404)]
    async with connected(respond) as (reader, writer):
        for method, status in requests:
            writer.write(f"{method} /{status} HTTP/1.1\r\nHost: localhost\r\n\r\n".encode())
        heads = [await read_head(reader) for _ in requests]
        assert await reader.readexactly(5) == b"hello"
    assert [(status, headers.get("Content-Length")) for status, headers in heads] == [
        ("HTTP/1.1 200 OK", "5"),
        ("HTTP/1.1 304 Not Modified", None),
        ("HTTP/1.1 204 No Content", None),
        ("HTTP/1.1 404 Not Found", "5"),
    ]
    headers = heads[0][1]
    assert (headers["Content-Type"], headers["ETag"]) == ("text/plain", '"1"')
    assert parsedate_to_datetime(headers["Date"]).tzname() == "UTC"


@pytest.mark.parametrize(
    ("version", "sent", "path", "expected", "stays_open"),
    [
        ("1.1", "", "/", None, True),
        ("1.1", "Connection: close\r\n", "/", "close", False),
        ("1.1", "", "/close", "close", False),
        ("1.0", "", "/", None, False),
        ("1.0", "Connection: keep-alive\r\n", "/", "keep-alive", True),
    ],
)
async def test_connection_header_matches_the_connection(version, sent, path, expected, stays_open):
    def respond(path):
        response = Response(b"hello")
        if path == "/close":
            response.force_close()
        return response

    request = f"GET {path} HTTP/{version}\r\nHost: localhost\r\n{sent}\r\n".encode()
    async with connected(respond) as (reader, writer):
        writer.write(request)
        status, headers = await read_head(reader)
        assert (status, headers.get("Connection")) == (f"HTTP/{version} 200 OK", expected)
        assert await reader.readexactly(5) == b"hello"
        if stays_open:
            writer.write(request)
            assert (await read_head(reader))[0] == status
        else:
            assert await reader.read() == b""


async def test_a_header_with_a_line_break_is_never_sent():
    response = Response(headers={"ETag": "1\r\nSet-Cookie: a=b"})
    async with connected(lambda _: response) as (reader, writer):
        writer.write(b"GET / HTTP/1.1\r\nHost: localhost\r\n\r\n")
        assert await reader.read() == b""
