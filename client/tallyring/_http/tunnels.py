"""Asks a proxy for a connection to a region, with HTTP's CONNECT or with SOCKS5."""

from __future__ import annotations

from ipaddress import ip_address

from tallyring._host.timer import Timer
from tallyring._http.endpoints import Endpoint
from tallyring._http.messages import ResponseReader, encode_request
from tallyring._http.sockets import Stream

# RFC 1928, and RFC 1929 for the login.
VERSION, LOGIN_VERSION, CONNECT = 5, 1, 1
NO_LOGIN, PASSWORD = 0, 2
IPV4, HOST_NAME, IPV6 = 1, 3, 4


async def open_http_tunnel(proxy: Stream, endpoint: Endpoint, timer: Timer) -> None:
    """Raises ConnectionError if the proxy refuses."""
    address = f"{endpoint.bracketed_host}:{endpoint.server.port}"
    headers = {"Host": address, **endpoint.tunnel_headers}
    await proxy.write(encode_request("CONNECT", address, headers, b""), timer)
    response = ResponseReader()
    while not response.status:
        response.feed(await proxy.read(timer))
        timer.check()
    if not 200 <= response.status < 300:
        raise ConnectionError(f"the proxy refused the tunnel with status {response.status}")


async def open_socks_tunnel(proxy: Stream, endpoint: Endpoint, timer: Timer) -> None:
    """The proxy resolves the region's name. Raises ConnectionError if it refuses."""
    assert endpoint.proxy is not None
    user, password = endpoint.proxy.user or "", endpoint.proxy.password or ""
    unread = bytearray()

    async def read(count: int) -> bytes:
        while len(unread) < count:
            if not (received := await proxy.read(timer)):
                raise ConnectionError("the SOCKS proxy closed the connection")
            unread.extend(received)
        taken = bytes(unread[:count])
        del unread[:count]
        return taken

    methods = bytes([PASSWORD, NO_LOGIN] if user else [NO_LOGIN])
    await proxy.write(bytes([VERSION]) + _with_length(methods), timer)
    version, method = await read(2)
    if version != VERSION or method not in methods:
        raise ConnectionError("the proxy does not speak SOCKS5, or it requires a login")
    if method == PASSWORD:
        login = _with_length(user.encode()) + _with_length(password.encode())
        await proxy.write(bytes([LOGIN_VERSION]) + login, timer)
        _, status = await read(2)
        if status:
            raise ConnectionError("the SOCKS proxy rejected the login")
    await proxy.write(bytes([VERSION, CONNECT, 0]) + _socks_address(endpoint), timer)
    _, status, _, kind = await read(4)
    if status:
        raise ConnectionError(f"the SOCKS proxy refused the connection with code {status}")
    host_bytes = {IPV4: 4, IPV6: 16}.get(kind) or (await read(1))[0]
    await read(host_bytes + 2)  # the address and port from which it has connected


def _socks_address(endpoint: Endpoint) -> bytes:
    host, port = endpoint.server.raw_host or "", (endpoint.server.port or 0).to_bytes(2)
    try:
        address = ip_address(host)
    except ValueError:
        return bytes([HOST_NAME]) + _with_length(host.encode()) + port
    return bytes([IPV4 if address.version == 4 else IPV6]) + address.packed + port


def _with_length(field: bytes) -> bytes:
    if len(field) > 255:
        raise ValueError("SOCKS limits a host name, user or password to 255 bytes")
    return bytes([len(field)]) + field
