"""Backups in S3 or a compatible store, configured by the AWS_* environment variables."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import timedelta
from functools import cache
from io import BytesIO
from math import ceil
from typing import IO, TYPE_CHECKING

import obstore.store
from obstore.exceptions import BaseError

from agent.backups.object_store import BLOCK_BYTES, Stored
from agent.config import check_url
from agent.errors import ConfigError

if TYPE_CHECKING:  # these exist only as stubs
    from obstore import GetOptions
    from obstore.store import ClientConfig, S3Config

PART_BYTES, PARTS_AT_ONCE, PARTS_MAX = 8 * 2**20, 2, 10_000
RETRY = timedelta(seconds=30)
BACKOFF_MAX = timedelta(seconds=5)
STALL = timedelta(minutes=2)
TRANSFER = timedelta(days=1)  # the library's default would limit a whole download to 30 s
UPLOAD_BYTES_PER_S_MIN = 8 * 2**10
_CREDENTIAL = re.compile(r"AWS_\w*(KEY|KEY_ID|TOKEN)")
_ENDPOINT = re.compile(r"AWS_(\w+_)?ENDPOINT(_URL(_S3|_STS)?)?")
_REGION = re.compile(r"AWS_(DEFAULT_)?REGION")
_REJECTION = re.compile(r"status code: (400|501)\b")
_ERROR_CODE = re.compile(r"<Code>(\w+)</Code>")
_OMITTED = re.compile(r"(?<=://)[^/\s]*@|\?\S*| in [\d.]+\w*s\b.*?(?= - )")  # user, query, timing


class S3Store:
    """An `ObjectStore`. Failed requests are retried for `RETRY`."""

    def __init__(self, url: str) -> None:
        _check_environment()
        self._url = url
        self._part_checksums = ["CRC64NVME", "SHA256"]  # R2 needs the first; older stores lack it
        self._uploader = cache(self._new_uploader)
        with _errors():
            self._client = self._new_client({"timeout": TRANSFER, "read_timeout": STALL})

    def folders(self, prefix: str) -> list[str]:
        """The sorted names of the folders directly in a folder."""
        with _errors():
            paths = self._client.list_with_delimiter(prefix or None)["common_prefixes"]
        return sorted(path.rpartition("/")[2] for path in paths)

    def objects(self, prefix: str) -> dict[str, Stored]:
        """The objects in and below a folder."""
        with _errors():
            return {
                each["path"]: Stored(each["size"], int(each["last_modified"].timestamp() * 1_000))
                for page in self._client.list(prefix or None)
                for each in page
            }

    def read(self, key: str) -> Iterator[bytes]:
        """Resume a broken download while it progresses. The library does so only within `RETRY`."""
        offset = 0
        with _errors():
            while True:
                options: GetOptions = {"range": {"offset": offset}} if offset else {}
                response, resumed_at = self._client.get(key, options=options), offset
                size_bytes = response.meta["size"]
                try:
                    for block in response.stream(BLOCK_BYTES):
                        offset += len(block)
                        yield bytes(block)
                except (BaseError, OSError):
                    if offset == resumed_at:
                        raise
                if offset in (size_bytes, resumed_at):
                    return

    def write(self, key: str, content: IO[bytes]) -> None:
        """Upload an object, in parts if it is large."""
        if content.seek(0, os.SEEK_END) > PART_BYTES:
            self._write_parts(key, content)
        else:
            self._put(key, content, "SHA256", in_parts=False)

    def check_large_writes(self, key: str) -> None:
        """Upload a small object as a part, and delete it."""
        self._write_parts(key, BytesIO(b"probe"))
        self.delete(key)

    def _write_parts(self, key: str, content: IO[bytes]) -> None:
        """Use the first checksum that the store accepts on parts, and prefer it from then on."""
        rejections = []
        for checksum in self._part_checksums:
            try:
                self._put(key, content, checksum, in_parts=True)
            except OSError as error:
                if not _REJECTION.search(str(error)):
                    raise
                rejections.append(str(error))
            else:
                self._part_checksums = [*dict.fromkeys((checksum, *self._part_checksums))]
                return
        raise OSError("; ".join(dict.fromkeys(rejections)))

    def _put(self, key: str, content: IO[bytes], checksum: str, *, in_parts: bool) -> None:
        size_bytes = content.seek(0, os.SEEK_END)
        content.seek(0)
        part_bytes = max(PART_BYTES, ceil(size_bytes / PARTS_MAX))
        in_flight_blocks = ceil(min(size_bytes, PARTS_AT_ONCE * part_bytes) / BLOCK_BYTES)
        with _errors():
            self._uploader(in_flight_blocks, checksum).put(
                key,
                content,
                use_multipart=in_parts,
                chunk_size=part_bytes,
                max_concurrency=PARTS_AT_ONCE,
            )

    def delete(self, key: str) -> None:
        """Delete an object if it exists."""
        with _errors(), suppress(FileNotFoundError):
            self._client.delete(key)

    def _new_uploader(self, in_flight_blocks: int, checksum: str) -> obstore.store.S3Store:
        """The library's read timeout ignores an upload's progress, so allow time for its size."""
        sending = timedelta(seconds=in_flight_blocks * BLOCK_BYTES / UPLOAD_BYTES_PER_S_MIN)
        return self._new_client({"timeout": STALL + sending}, checksum)

    def _new_client(self, timeouts: ClientConfig, checksum: str = "") -> obstore.store.S3Store:
        config: S3Config = {"disable_bulk_delete": True}  # some stores lack it
        calculation = os.environ.get("AWS_REQUEST_CHECKSUM_CALCULATION", "")
        if checksum and calculation.lower() != "when_required":
            config["checksum_algorithm"] = checksum  # Object Lock requires one
        return obstore.store.S3Store.from_url(
            self._url,
            config=config,
            client_options={"allow_http": True, **timeouts},  # if AWS_ENDPOINT_URL says so
            retry_config={
                "max_retries": 1_000,
                "retry_timeout": RETRY,
                "backoff": {"max_backoff": BACKOFF_MAX},
            },
        )


def _check_environment() -> None:
    """The library panics on a value that cannot be part of a URL or a header."""
    for name, value in os.environ.items():
        if _ENDPOINT.fullmatch(name) and not _is_url(value):
            raise OSError(f"{name} must be an http:// or https:// URL")
        if _REGION.fullmatch(name) and not re.fullmatch(r"[\w.-]*", value, re.ASCII):
            raise OSError(f"{name} may contain only A-Z a-z 0-9 . _ -")
        if _CREDENTIAL.fullmatch(name) and not value.isprintable():
            raise OSError(f"{name} contains a line break or another unprintable character")


def _is_url(text: str) -> bool:
    try:
        check_url("", text, wildcard=True)
    except ConfigError:
        return False
    return re.fullmatch(r"[\w.~:/@%\[\]!$&'()*+,;=-]+", text, re.ASCII) is not None


@contextmanager
def _errors() -> Iterator[None]:
    try:
        yield
    except (BaseError, OSError, ValueError) as error:
        # The library has no type for a denied listing.
        kind = PermissionError if "403 Forbidden" in str(error) else OSError
        raise kind(_reason(error)) from None


def _reason(error: Exception) -> str:
    """An error without the body of the response, in which S3 repeats the request's credentials."""
    reason = _OMITTED.sub("", re.split(r"[<\n]", str(error))[0]).rstrip(": ")
    if code := _ERROR_CODE.search(str(error)):
        reason += f" ({code[1]})"
    for name, value in os.environ.items():
        if value and _CREDENTIAL.fullmatch(name):
            reason = reason.replace(value, f"${name}")
    return reason
