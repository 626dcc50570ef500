"""Servers that write HTTP themselves, so that a case decides every byte of a response."""

import asyncio
import json
from contextlib import asynccontextmanager, closing, suppress
from typing import NamedTuple

from tests.integration.fixtures.scripted_region import RANK


class Request(NamedTuple):
    method: str
    target: str
    headers: dict
    body: bytes

    @property
    def members(self):
        document = json.loads(self.body or "{}")
        return [entry.get("member") for entry in document.get("entries", [document])]


def response(body, *headers, status="200 OK"):
    lines = [f"HTTP/1.1 {status}", "Content-Type: application/json", *headers]
    return "\r\n".join([*lines, f"Content-Length: {len(body)}", "", ""]).encode("latin-1") + body


def document_for(request):
    if request.method == "GET" or request.target.endswith("among"):
        return RANK | {"total": 1, "value": 1}
    return {"position": "1.1", "entries": [{"member": member} for member in request.members]}


class Server:
    """A region, a gateway or a proxy.

    encode: turns a JSON body into the response's bytes.
    prepare: awaited with each request before the response.
    pause_s: if set, responses are sent one byte at a time, from `trickle_from` on.
    tunnel_to: the port to which CONNECT leads. Without one, CONNECT is refused.
    """

    def __init__(self, encode):
        self.encode, self.prepare, self.tunnel_to = encode, None, None
        self.pause_s, self.trickle_from = 0, 0
        self.requests, self.writers = [], set()
        self.url = self.port = None

    def close_connections(self):
        for writer in self.writers:
            writer.close()

    async def serve(self, reader, writer):
        self.writers.add(writer)
        with closing(writer), suppress(OSError, asyncio.IncompleteReadError):
            while True:
                request = await read_request(reader)
                self.requests.append(request)
                if request.method == "CONNECT":
                    await self._tunnel(reader, writer)
                    return
                if self.prepare:
                    await self.prepare(request)
                encoded = self._response_to(request)
                await self._write(writer, encoded)
                if encoded.startswith(b"HTTP/1.0") or b"Connection: close" in encoded:
                    return

    async def _write(self, writer, encoded):
        at_once = self.trickle_from if self.pause_s else len(encoded)
        writer.write(encoded[:at_once])
        for byte in encoded[at_once:]:
            await asyncio.sleep(self.pause_s)
            writer.write(bytes([byte]))
            await writer.drain()

    def _response_to(self, request):
        if "unranked" in request.target:
            problem = {"code": "not_ranked", "definite": True}
            return response(json.dumps(problem).encode(), status="404 Not Found")
        return self.encode(json.dumps(document_for(request)).encode())

    async def _tunnel(self, reader, writer):
        if self.tunnel_to is None:
            writer.write(response(b"", status="403 Forbidden"))
            return
        from_region, to_region = await asyncio.open_connection("127.0.0.1", self.tunnel_to)
        writer.write(b"HTTP/1.1 200 OK\r\n\r\n")
        await asyncio.gather(pipe(reader, to_region), pipe(from_region, writer))


async def read_request(reader):
    first, *lines = (await reader.readuntil(b"\r\n\r\n")).decode("latin-1").split("\r\n")[:-2]
    headers = {name.lower(): value for name, _, value in (line.partition(": ") for line in lines)}
    method, target, _ = first.split()
    body = await reader.readexactly(int(headers.get("content-length", 0)))
    return Request(method, target, headers, body)


async def pipe(reader, writer):
    with closing(writer), suppress(OSError):
        while data := await reader.read(4096):
            writer.write(data)


@asynccontextmanager
async def server(encode=response, tls=None):
    own, handlers = Server(encode), []

    def accept(reader, writer):
        handlers.append(asyncio.create_task(own.serve(reader, writer)))

    async with await asyncio.start_server(accept, "127.0.0.1", 0, ssl=tls) as listener:
        own.port = listener.sockets[0].getsockname()[1]
        own.url = f"http{'s' * bool(tls)}://127.0.0.1:{own.port}"
        try:
            yield own
        finally:
            for writer in own.writers:
                writer.transport.abort()
            for handler in handlers:
                handler.cancel()
            await asyncio.gather(*handlers, return_exceptions=True)
