"""Environments, hosts and responses that a client must handle. Each case fails by an assertion."""

import asyncio
import gzip
import os
import re
import signal
import socket
import zlib
from base64 import b64encode
from collections.abc import Callable
from functools import partial
from typing import NamedTuple

from tests.compatibility.clients.servers import response, server
from tests.integration.fixtures.certificates import certificates

PYTHON, BLOCKING, TYPESCRIPT = "python", "blocking", "typescript"
BOTH_PYTHONS = PYTHON, BLOCKING
PLAYED = ["ok", "ok", "ok"]


class Case(NamedTuple):
    """One row of the table.

    check: takes a `Subject`.
    languages: those in which the case can be written. Python's `Client` counts as one of its own.
    lacking: the languages in which no release has ever handled it.
    """

    check: Callable
    languages: tuple = (*BOTH_PYTHONS, TYPESCRIPT)
    lacking: tuple = ()


# Responses


async def accepts(encode, client):
    async with server(encode) as eu, server() as us:
        assert await client.run("play", eu.url, us.url) == PLAYED
    assert (len(eu.requests), us.requests) == (len(PLAYED), []), "no call needed a retry"


def with_headers(*headers):
    return partial(accepts, lambda body: response(body, *headers))


def chunked(body):
    chunks = b"".join(b"%x\r\n%s\r\n" % (len(part), part) for part in (body[:9], body[9:], b""))
    return b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n" + chunks


def until_close(body):
    return b"HTTP/1.0 200 OK\r\n\r\n" + body


def after_early_hints(body):
    return b"HTTP/1.1 103 Early Hints\r\nLink: </a>\r\n\r\n" + response(body)


def compressed(name, compress):
    return partial(accepts, lambda body: response(compress(body), f"Content-Encoding: {name}"))


async def returns_cookies(client):
    cookie = "AWSALB=k9/x+Yz=="
    async with server(lambda body: response(body, f"Set-Cookie: {cookie}; Path=/")) as eu:
        assert await client.run("play", eu.url) == PLAYED
    assert [each.headers.get("cookie") for each in eu.requests] == [None, cookie, cookie]


async def keeps_cookies_from_other_hosts(client):
    def first_only(body):
        return response(body, "Set-Cookie: id=1; Path=/", status="502 Bad Gateway")

    async with server(first_only) as eu, server() as us:
        assert await client.run("play", eu.url.replace("127.0.0.1", "localhost"), us.url) == PLAYED
    assert eu.requests
    assert not any("cookie" in each.headers for each in us.requests)


async def follows_no_redirect(client):
    async with server() as other, server() as us:
        redirect = response(b"", f"Location: {other.url}/v1/entries", status="307 Moved")
        async with server(lambda _body: redirect) as eu:
            assert await client.run("play", eu.url, us.url) == PLAYED
    assert not any("authorization" in each.headers for each in other.requests)


async def reconnects(client, *, has_tls):
    issued = certificates(client.folder)
    tls = issued.valid if has_tls else None
    likes = asyncio.Barrier(4)  # each needs a connection of its own

    async def close_when_idle(stdin):
        while len(eu.requests) < likes.parties:  # noqa: ASYNC110
            await asyncio.sleep(0.01)
        await asyncio.sleep(0.3)
        eu.close_connections()
        stdin.write(b"\n")

    async with server(tls=tls) as eu, server(tls=tls) as us:
        eu.prepare = lambda request: likes.wait() if "clip" in request.members else asyncio.sleep(0)
        outcomes = await client.run(
            "blocked", eu.url, us.url, beside=close_when_idle, ca_file=issued.ca_file
        )
    assert outcomes == ["ok", "ok"]
    assert us.requests == []


async def accepts_a_trickle(client):
    async with server() as eu:
        eu.pause_s = 0.002
        assert await client.run("play", eu.url) == PLAYED
    assert len(eu.requests) == len(PLAYED)


async def ends_an_endless_trickle(trickle_from, client, *, has_tls=False):
    """The response would take an hour, so only the call's deadline can end the program."""
    issued, padding = certificates(client.folder), b" " * 360_000
    tls = issued.valid if has_tls else None
    async with server(lambda body: response(body + padding), tls) as eu:
        eu.pause_s, eu.trickle_from = 0.01, trickle_from
        outcomes = await client.run("once", eu.url, timeout_s=0.5, ca_file=issued.ca_file)
    assert outcomes == ["Unreachable"]


async def rejects_a_truncated_response(client):
    def truncated(body):
        return response(body + b" ", "Connection: close")[:-1]

    async with server(truncated) as eu:
        assert await client.run("once", eu.url) == ["Unreachable"]


async def ignores_a_second_response(client):
    async with server(lambda body: response(body) + response(b"{}", status="400 Bad")) as eu:
        assert await client.run("play", eu.url) == PLAYED


async def reads_a_rejection_during_an_upload(client):
    async def reject(reader, writer):
        await reader.readuntil(b"\r\n\r\n")
        writer.write(response(b"", "Connection: close", status="413 Too Large"))
        await asyncio.sleep(0.2)
        writer.close()

    async with await asyncio.start_server(reject, "127.0.0.1", 0) as gateway:
        url = f"http://127.0.0.1:{gateway.sockets[0].getsockname()[1]}"
        assert await client.run("large_write", url) == ["TooLarge"]


async def passes_a_stuck_name_and_a_dead_address(client):
    """A listener whose backlog is full drops further connections without a response."""
    dead = socket.create_server(("127.0.0.1", 0), backlog=0)
    with dead, socket.create_connection(dead.getsockname()):
        async with server() as us:
            urls = "http://stuck.test:1", f"http://two.test:{us.port}"
            outcomes = await client.run("resolved", *urls, dead_port=dead.getsockname()[1])
    assert outcomes == PLAYED


# Proxies


async def uses_a_proxy(client):
    async with server() as eu, server() as proxy:
        variables = {"HTTP_PROXY": proxy.url.replace("//", "//ann:p%40ss@")}
        assert await client.run("play", eu.url, variables=variables) == PLAYED
    logins = [each.headers.get("proxy-authorization") for each in proxy.requests]
    assert logins == ["Basic " + b64encode(b"ann:p@ss").decode()] * len(PLAYED)


async def uses_a_tunnel(client, *, proxy_has_tls):
    ring, office = certificates(client.folder), certificates(client.folder, "office")
    async with (
        server(tls=ring.valid) as eu,
        server(tls=office.valid if proxy_has_tls else None) as proxy,
    ):
        proxy.tunnel_to = eu.port
        address = proxy.url.replace("127.0.0.1", "ann:p%40ss@localhost")
        variables = {"HTTPS_PROXY": address, "SSL_CERT_FILE": office.ca_file}
        assert await client.run("once", eu.url, variables=variables, ca_file=ring.ca_file) == ["ok"]
    (connect,) = proxy.requests
    assert connect.headers["proxy-authorization"] == "Basic " + b64encode(b"ann:p@ss").decode()
    assert "authorization" not in connect.headers
    assert "proxy-authorization" not in eu.requests[0].headers


async def bypasses_the_proxy(no_proxy, host, client):
    async with server() as eu, server() as proxy:
        variables = {"HTTP_PROXY": proxy.url, "NO_PROXY": no_proxy}
        await client.run("once", f"http://{host}:{eu.port}", variables=variables)
    assert proxy.requests == []
    assert len(eu.requests) == (host != "[::1]")  # the region listens only on IPv4


# Credentials


def assert_no_credentials(client):
    assert client.log
    for secret in ("hunter2", b64encode(b"ann:hunter2").decode(), "secret-token"):
        assert secret not in client.log


async def hides_the_proxys_password(proxy_url, client):
    async with server() as proxy:
        variables = {"HTTPS_PROXY": proxy_url.format(port=proxy.port)}
        assert await client.run("once", "https://127.0.0.1:1", variables=variables) != ["ok"]
    assert_no_credentials(client)


async def hides_the_regions_password(client):
    async with server(lambda _body: b"HTTP/1.0 nonsense\r\n\r\n") as eu:
        assert await client.run("once", eu.url.replace("//", "//ann:hunter2@")) != ["ok"]
    assert_no_credentials(client)


async def hides_the_token(client):
    async with server(lambda _body: b"HTTP/1.0 nonsense\r\n\r\n") as eu:
        assert await client.run("once", eu.url) != ["ok"]
    assert_no_credentials(client)


async def hides_what_a_gateway_quotes(client):
    """The last password ends at the limit of the quoted text, which would cut off its `@`."""
    quoted = b"Authorization: Bearer secret-token".ljust(181) + b"https://ann:hunter2@a.test"
    location = "Location: https://ann:hunter2@a.test/"
    for reply in (response(quoted, status="403 No"), response(b"", location, status="302 Found")):
        async with server(lambda _body, reply=reply: reply) as eu:
            assert await client.run("once", eu.url) != ["ok"]
        assert_no_credentials(client)


# Certificates


async def verifies(trust, program, client, **options):
    """Two impostors come first in the list of regions."""
    issued, variables = certificates(client.folder), {}
    if trust == "environment":
        variables = dict.fromkeys(("SSL_CERT_FILE", "NODE_EXTRA_CA_CERTS"), issued.ca_file)
    else:
        options[trust] = issued.ca_file
    async with (
        server(tls=issued.wrong_authority) as wrong_authority,
        server(tls=issued.wrong_name) as wrong_name,
        server(tls=issued.valid) as genuine,
    ):
        urls = wrong_authority.url, wrong_name.url, genuine.url
        outcomes = await client.run(program, *urls, variables=variables, **options)
    assert wrong_authority.requests == wrong_name.requests == []
    assert set(outcomes) == {"ok"}
    assert genuine.requests


def under(patch, when, trust):
    check = partial(verifies, trust, "patched", patch=patch, when=when)
    return Case(check, (BLOCKING,))


# Programs


async def counters_pass_held_ranks(client):
    """Ranks are held until the counter read arrives, or until just before their attempts end."""
    counter_arrived, timed_out = asyncio.Event(), []

    async def hold(request):
        if "counters" not in request.target:
            try:
                await asyncio.wait_for(counter_arrived.wait(), 4.5)
            except TimeoutError:
                timed_out.append(request)
        counter_arrived.set()

    async with server() as eu:
        eu.prepare = hold
        assert await client.run("held_ranks", eu.url) == ["ok"]
    assert timed_out == []


async def closes_after_unawaited_calls(client):
    async with server() as eu:
        eu.prepare = lambda _request: asyncio.sleep(1)  # so that most calls are queued at `close`
        assert await client.run("unawaited", eu.url) == ["ok"]
    assert len(eu.requests) == 100


async def sends_each_callers_token(client):
    async with server() as eu:
        assert await client.run("own_tokens", eu.url) == ["ok"]
    assert all(each.members == [each.headers["x-caller"]] for each in eu.requests)


async def survives_forks(client):
    async with server() as eu:
        assert await client.run("forked", eu.url) == ["ok"]
    assert len(eu.requests) == 2 + 4 * 30, "no call needed a retry"


async def signalled(program, expected, client, **options):
    """A request that names a process is held until that process has had a signal."""

    async def send_signal(request):
        if named := re.search(r"signal(\d+)", f"{request.target} {request.members}"):
            os.kill(int(named[1]), signal.SIGUSR1)
            await asyncio.sleep(0.05)

    async with server() as eu:
        eu.prepare = send_signal
        assert await client.run(program, eu.url, **options) == expected
    assert len(eu.requests) <= 2, "no call was retried"


async def stays_usable(client):
    async with server() as eu:
        assert await client.run("interrupted_anywhere", eu.url) == ["last", 1]


async def serves_greenlets(patch, client):
    """No response comes until several requests have arrived, so no wait may block the others."""
    count, has_several = 400, asyncio.Event()

    async def hold(_request):
        if len(eu.requests) >= 3:
            has_several.set()
        await has_several.wait()

    async with server() as eu:
        eu.prepare = hold
        url = eu.url.replace("127.0.0.1", "localhost")
        assert await client.run("greenlets", url, patch=patch, count=count) == ["ok"]
    written = [member for each in eu.requests if each.body for member in each.members]
    assert len(written) == 3 * count, "no call needed a retry"
    assert len(eu.writers) <= 256 + 2 * 16


async def pickles(client):
    async with server() as eu:
        assert await client.run("pickled", eu.url) == ["not_ranked"]


CASES = {
    "9 kB header": Case(with_headers("X-Trace: " + "t" * 9_000)),
    "60 kB header": Case(with_headers("X-Trace: " + "t" * 60_000), lacking=(TYPESCRIPT,)),
    "200 headers": Case(with_headers(*(f"X-{number}: 1" for number in range(200)))),
    "repeated headers": Case(with_headers("Server: a", "Server: b", "Content-Type: text/json")),
    "header in Latin-1": Case(with_headers("X-Site: Zürich")),
    "no keep-alive": Case(with_headers("Connection: close")),
    "chunks": Case(partial(accepts, chunked)),
    "HTTP 1.0": Case(partial(accepts, until_close)),
    "early hints": Case(partial(accepts, after_early_hints)),
    "gzip": Case(compressed("gzip", gzip.compress)),
    "deflate": Case(compressed("deflate", zlib.compress)),
    "byte order mark": Case(partial(accepts, lambda body: response(b"\xef\xbb\xbf" + body))),
    "cookie": Case(returns_cookies, lacking=(TYPESCRIPT,)),
    "cookie of another host": Case(keeps_cookies_from_other_hosts),
    "redirect": Case(follows_no_redirect),
    "closed idle connection": Case(partial(reconnects, has_tls=False)),
    "closed idle TLS connection": Case(partial(reconnects, has_tls=True)),
    "trickle": Case(accepts_a_trickle, BOTH_PYTHONS),
    "endless headers": Case(partial(ends_an_endless_trickle, 0), BOTH_PYTHONS),
    "endless body": Case(partial(ends_an_endless_trickle, 100), BOTH_PYTHONS),
    "endless body in TLS": Case(partial(ends_an_endless_trickle, 100, has_tls=True), BOTH_PYTHONS),
    "truncated response": Case(rejects_a_truncated_response, BOTH_PYTHONS),
    "second response": Case(ignores_a_second_response, BOTH_PYTHONS),
    "rejection during an upload": Case(reads_a_rejection_during_an_upload, BOTH_PYTHONS),
    "stuck name, dead address": Case(passes_a_stuck_name_and_a_dead_address, BOTH_PYTHONS),
    "proxy": Case(uses_a_proxy, lacking=(TYPESCRIPT,)),
    "tunnel": Case(partial(uses_a_tunnel, proxy_has_tls=False), BOTH_PYTHONS),
    "tunnel in TLS": Case(partial(uses_a_tunnel, proxy_has_tls=True), BOTH_PYTHONS),
    "NO_PROXY with a name": Case(partial(bypasses_the_proxy, "a.test, localhost", "localhost")),
    "NO_PROXY with an IPv4 network": Case(partial(bypasses_the_proxy, "127.0.0.0/8", "127.0.0.1")),
    "NO_PROXY with an IPv6 network": Case(partial(bypasses_the_proxy, "::/64", "[::1]")),
    "refused tunnel": Case(
        partial(hides_the_proxys_password, "http://ann:hunter2@127.0.0.1:{port}")
    ),
    "unreachable proxy": Case(partial(hides_the_proxys_password, "http://ann:hunter2@127.0.0.1:1")),
    "invalid proxy": Case(partial(hides_the_proxys_password, "http://ann:hunter2/@127.0.0.1:1")),
    "password in a region's URL": Case(hides_the_regions_password),
    "invalid response": Case(hides_the_token),
    "quoted credentials": Case(hides_what_a_gateway_quotes),
    "authority from the environment": Case(partial(verifies, "environment", "play")),
    "authority from a file": Case(partial(verifies, "ca_file", "play")),
    "gevent, environment": under("gevent", "after", "environment"),
    "gevent, ca_file": under("gevent", "after", "ca_file"),
    "gevent, tls": under("gevent", "after", "tls"),
    "gevent before the client, ca_file": under("gevent", "before", "ca_file"),
    "eventlet, tls": under("eventlet", "after", "tls"),
    "eventlet before the client, ca_file": under("eventlet", "before", "ca_file"),
    "aiofastnet": Case(partial(verifies, "ca_file", "on_aiofastnet"), (PYTHON,)),
    "truststore, tls": under("truststore", "after", "tls"),
    "truststore after a call, ca_file": under("truststore", "after a call", "ca_file"),
    "slow ranks": Case(counters_pass_held_ranks),
    "close without await": Case(closes_after_unawaited_calls, (TYPESCRIPT,)),
    "token per caller": Case(sends_each_callers_token, (TYPESCRIPT,)),
    "forks": Case(survives_forks, (BLOCKING,)),
    "Ctrl-C": Case(partial(signalled, "interrupted", [True, "next"], error="Ctrl-C"), (BLOCKING,)),
    "timeout from a signal": Case(
        partial(signalled, "interrupted", [True, "next"], error="timeout"), (BLOCKING,)
    ),
    "call from a signal's handler": Case(partial(signalled, "reentered", [1, 1]), (BLOCKING,)),
    "Ctrl-C anywhere": Case(stays_usable, (BLOCKING,)),
    "greenlets of gevent": Case(partial(serves_greenlets, "gevent"), (BLOCKING,)),
    "greenlets of eventlet": Case(partial(serves_greenlets, "eventlet"), (BLOCKING,)),
    "process pool": Case(pickles, (PYTHON,)),
}
