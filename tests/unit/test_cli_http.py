"""What commands send, and what they report when a server misbehaves."""

import socket
import ssl
import threading
from contextlib import contextmanager, suppress

import pytest

from cluster.commands.common.api import Api, segment
from cluster.commands.common.terminal import CommandError

DOUBT = "may have been applied"


def response(body, status="200 OK", length=None, header="X: y"):
    head = f"HTTP/1.1 {status}\r\nContent-Length: {length or len(body)}\r\n{header}\r\n\r\n"
    return head.encode() + body


@contextmanager
def server(*parts, hangs=False):
    """Serve one connection, and yield the address and a list that receives the request."""
    requests, finished = [], threading.Event()

    def serve():
        with listener.accept()[0] as connection:
            requests.append(connection.recv(65536))
            for part in parts:
                connection.sendall(part)
            if not hangs:
                with suppress(OSError):  # a client that rejects the response resets the connection
                    connection.shutdown(socket.SHUT_WR)
            finished.wait()

    with socket.create_server(("127.0.0.1", 0)) as listener:
        thread = threading.Thread(target=serve, daemon=True)
        thread.start()
        try:
            yield f"127.0.0.1:{listener.getsockname()[1]}", requests
        finally:
            finished.set()
    thread.join()


def api_at(url, silence_s=30.0):
    return Api(url, None, False, silence_s)


@pytest.mark.parametrize("name", [".", "..", "a/b?c#d", "100%", "é"])
def test_a_name_stays_one_segment_below_the_path_of_a_proxy(name):
    with server(response(b"{}")) as (address, requests):
        assert api_at(f"http://{address}/ring/").get(f"/v1/{segment(name)}/x", a="b c") == {}
    assert requests[0].startswith(f"GET /ring/v1/{segment(name)}/x?a=b+c HTTP/1.1".encode())


@pytest.mark.parametrize(("scheme", "port"), [("http", 80), ("https", 443)])
def test_an_ipv6_address_needs_no_port(monkeypatch, scheme, port):
    def unresolved(host, port, *_):
        raise socket.gaierror(socket.EAI_NONAME, f"{host} port {port}")

    monkeypatch.setattr(socket, "getaddrinfo", unresolved)
    with pytest.raises(CommandError, match=f": ::1 port {port}$"):
        api_at(f"{scheme}://[::1]/eu/").get("/v1/boards")


@pytest.mark.parametrize("url", [" http://{}", "HTTP://{}/?a=b", "http://{}/#/boards"])
def test_a_pasted_url_reaches_the_agent(url):
    with server(response(b"{}")) as (address, requests):
        api_at(url.format(address)).get("/v1/boards")
    assert requests[0].startswith(b"GET /v1/boards HTTP/1.1")


@pytest.mark.parametrize(
    "sent",
    [b"", b"not HTTP\r\n", response(b"{", length=9), response(b"<html>", "502 Bad Gateway")],
)
@pytest.mark.parametrize("method", ["GET", "POST"])
def test_a_broken_response_leaves_a_change_in_doubt(sent, method):
    with server(sent) as (address, _), pytest.raises(CommandError) as caught:
        api_at(f"http://{address}").send(method, "/v1/boards")
    assert caught.value.message.startswith("unexpected response")
    assert (DOUBT in caught.value.message) == (method == "POST")


def test_silence_leaves_a_change_in_doubt():
    with server(hangs=True) as (address, _), pytest.raises(CommandError, match=DOUBT):
        api_at(f"http://{address}", silence_s=0.05).send("POST", "/v1/boards")


def test_a_failed_handshake_leaves_no_doubt():
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
    with server(response(b"{}")) as (address, _), pytest.raises(CommandError) as caught:
        Api(f"https://{address}", None, False, tls=context).send("POST", "/v1/boards")
    assert caught.value.message.endswith(f"{address}: the other side does not use TLS")


def test_a_redirect_is_reported_and_not_followed():
    moved = response(b"", "307 Temporary Redirect", header="Location: /elsewhere")
    with server(moved) as (address, _), pytest.raises(CommandError, match="to /elsewhere"):
        api_at(f"http://{address}").get("/v1/boards")


@pytest.mark.parametrize(
    "sent",
    [
        response(b"abc", length=9),
        b"HTTP/1.1 200 OK\r\nTransfer-Encoding: chunked\r\n\r\n3\r\nabc\r\n",
    ],
)
def test_a_truncated_download_is_an_error(sent):
    with server(sent) as (address, _), pytest.raises(CommandError, match="unexpected response"):
        api_at(f"http://{address}").download("/v1/export", {}, {}, len)


def test_an_error_of_the_output_file_is_not_blamed_on_the_agent():
    def disk_full(_data):
        raise OSError("disk full")

    with server(response(b"abc")) as (address, _), pytest.raises(OSError, match="disk full"):
        api_at(f"http://{address}").download("/v1/export", {}, {}, disk_full)


def test_an_event_is_passed_on_while_its_stream_is_open():
    def stop(name, data):
        raise LookupError(name, data)

    parts = b"HTTP/1.1 200 OK\r\n\r\nevent: top\nda", b'ta: {"a": 1}\n\n'
    with server(*parts, hangs=True) as (address, _), pytest.raises(LookupError) as caught:
        api_at(f"http://{address}").listen("/v1/live", {}, stop)
    assert caught.value.args == ("top", {"a": 1})
