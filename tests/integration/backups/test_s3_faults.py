"""The S3 client against a loopback server that is overloaded, slow or strict."""

import hashlib
import os
import threading
import time
from datetime import timedelta
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import pytest

from agent.backups import s3_store
from agent.backups.bucket import Bucket
from agent.backups.object_store import BLOCK_BYTES
from agent.errors import StoreError
from tests.integration.backups.test_backup_folder import machine  # noqa: F401
from tests.integration.fixtures.s3 import s3_environment

CONTENT = os.urandom(5 * BLOCK_BYTES)
INVALID = 400, b"<Error><Code>InvalidRequest</Code></Error>"
NOT_IMPLEMENTED = 501, b"<Error><Code>NotImplemented</Code></Error>"


class Handler(BaseHTTPRequestHandler):
    """Serves CONTENT in halves, requires checksums like Object Lock, and has no bulk delete."""

    def respond(self, status, body=b"", **headers):
        self.send_response(status)
        defaults = {"Content_Length": len(body), "ETag": '"1"'}
        for name, value in (defaults | headers).items():
            self.send_header(name.replace("_", "-"), value)
        self.send_header("Last-Modified", self.date_time_string(0))
        self.end_headers()
        self.wfile.write(body)

    def do_GET(self):
        if "list-type" in self.path:
            self.respond(200, b"<ListBucketResult></ListBucketResult>")
            return
        start = int(self.headers.get("Range", "bytes=0-")[6:].partition("-")[0])
        self.server.requests.append(start)
        size = len(CONTENT)
        sent = CONTENT[start : start + self.server.break_after_bytes]
        headers = {"Content_Range": f"bytes {start}-{size - 1}/{size}"} if start else {}
        self.respond(206 if start else 200, sent, Content_Length=size - start, **headers)

    def do_PUT(self):
        left = size = int(self.headers["Content-Length"])
        while left and (block := self.rfile.read(min(left, BLOCK_BYTES))):
            left -= len(block)
            time.sleep(self.server.block_s)
        self.server.requests.append(size)
        sent = {name: value for name, value in self.headers.items() if "-checksum-" in name}
        algorithm = next((name.rpartition("-")[2] for name in sent), None)
        is_part = "partNumber" in self.path
        if len(self.server.requests) <= self.server.rejections:
            self.respond(503, b"<Error><Code>SlowDown</Code></Error>")
        elif is_part and algorithm not in self.server.part_checksums:
            self.respond(*self.server.part_error)
        elif not is_part and (algorithm == "sha256") != self.server.requires_checksum:
            self.respond(*INVALID)
        else:
            self.server.signed_hashes.append(self.headers["x-amz-content-sha256"])
            self.respond(200, **sent)

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        if "?delete" in self.path:
            self.respond(501)
        else:
            self.respond(200, b'<Result><UploadId>1</UploadId><ETag>"1"</ETag></Result>')

    def do_DELETE(self):
        self.server.requests.append(self.path)
        self.respond(204)


@pytest.fixture
def server():
    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        server.requests, server.rejections, server.block_s = [], 0, 0
        server.requires_checksum, server.daemon_threads = True, False
        server.part_checksums, server.part_error = ["sha256", "crc64nvme"], INVALID
        server.signed_hashes, server.break_after_bytes = [], len(CONTENT)
        threading.Thread(target=server.serve_forever, args=(0.01,)).start()
        try:
            with s3_environment(f"http://127.0.0.1:{server.server_port}"):
                yield server
        finally:
            server.shutdown()


def test_an_upload_outlasts_many_rejections(server, monkeypatch):
    monkeypatch.setattr(s3_store, "BACKOFF_MAX", timedelta(milliseconds=101))
    server.rejections = 12
    Bucket("s3://bucket").write("key", b"x")
    assert server.requests == [1] * 13


def test_a_download_resumes_after_the_retry_period(server, monkeypatch):
    monkeypatch.setattr(s3_store, "RETRY", timedelta(0))
    server.break_after_bytes = 3 * BLOCK_BYTES
    assert b"".join(Bucket("s3://bucket").read("key")) == CONTENT
    assert len(server.requests) > 1
    assert server.requests == sorted({*server.requests})
    server.break_after_bytes = 0
    with pytest.raises(StoreError, match="cannot read key"):
        b"".join(Bucket("s3://bucket").read("key"))


def test_a_slow_upload_continues_and_a_stalled_one_fails(server, monkeypatch):
    monkeypatch.setattr(s3_store, "STALL", timedelta(milliseconds=100))
    monkeypatch.setattr(s3_store, "RETRY", timedelta(0))
    server.block_s = 0.1
    Bucket("s3://bucket").write("key", CONTENT)
    assert server.requests == [len(CONTENT)]
    monkeypatch.setattr(s3_store, "UPLOAD_BYTES_PER_S_MIN", 2**40)
    with pytest.raises(StoreError, match="cannot write key"):
        Bucket("s3://bucket").write("key", CONTENT)


def test_parts_grow_with_the_object(server, monkeypatch):
    monkeypatch.setattr(s3_store, "PART_BYTES", BLOCK_BYTES)
    monkeypatch.setattr(s3_store, "PARTS_MAX", 3)
    Bucket("s3://bucket").write("key", CONTENT)
    assert (len(server.requests), sum(server.requests)) == (3, len(CONTENT))


@pytest.mark.parametrize(
    ("checksum", "error"),
    [("crc64nvme", NOT_IMPLEMENTED), ("sha256", INVALID), ("sha256", NOT_IMPLEMENTED)],
    ids=["R2", "older", "older-501"],
)
def test_parts_have_a_checksum_that_the_store_accepts(server, monkeypatch, checksum, error):
    monkeypatch.setattr(s3_store, "RETRY", timedelta(0))
    server.part_checksums, server.part_error = [checksum], error
    bucket, parts = Bucket("s3://bucket"), [os.urandom(s3_store.PART_BYTES), b"rest"]
    bucket.write("key", b"".join(parts))
    assert {*server.signed_hashes} == {hashlib.sha256(part).hexdigest() for part in parts}
    server.requests.clear()
    bucket.write("key", b"".join(parts))
    assert len(server.requests) == len(parts)


def test_a_small_backup_is_stored_and_reports_that_parts_fail(server, machine):  # noqa: F811
    machine.store, server.part_checksums = "s3://bucket", []
    with pytest.raises(StoreError, match=r"over 8 MiB would fail.*InvalidRequest"):
        machine.back_up()
    assert len(server.signed_hashes) == 3  # the list, the database and the manifest
    server.part_checksums = ["sha256"]
    machine.back_up()
    assert server.requests[-1].startswith("/bucket/ring/eu/probe")  # deleted


def test_objects_are_deleted_singly(server):
    Bucket("s3://bucket").delete(["a", "b"])
    assert server.requests == ["/bucket/a", "/bucket/b"]


def test_checksums_can_be_disabled_for_a_store_that_rejects_them(server, monkeypatch):
    server.requires_checksum = False
    with pytest.raises(StoreError, match="InvalidRequest"):
        Bucket("s3://bucket").write("key", b"x")
    monkeypatch.setenv("AWS_REQUEST_CHECKSUM_CALCULATION", "when_required")
    Bucket("s3://bucket").write("key", b"x")


@pytest.mark.parametrize(
    ("variable", "value"),
    [
        ("AWS_ENDPOINT_URL", "127.0.0.1:1"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:1\n"),
        ("AWS_ENDPOINT_URL", "http://127.0.0.1:99999"),
        ("AWS_ENDPOINT_URL_S3", '"http://127.0.0.1:1"'),
        ("AWS_ACCESS_KEY_ID", "dummy-id\n"),
        ("AWS_SECRET_ACCESS_KEY", "dummy-secret\r"),
        ("AWS_SESSION_TOKEN", "dummy-token\n"),
        ("AWS_REGION", "eu-west-1\n"),
    ],
)
def test_an_invalid_variable_is_named_without_its_value(server, variable, value):
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(variable, value)
        with pytest.raises(StoreError, match=f"{variable} ") as raised:
            Bucket("s3://bucket").delete(["key"])
    assert value.strip() not in str(raised.value)
    assert server.requests == []
