"""Typed calls to the region's other shards. One request carries all calls that wait together."""

from __future__ import annotations

import asyncio
import errno
from collections.abc import Awaitable, Callable, Iterator, Sequence
from contextlib import AbstractAsyncContextManager, suppress
from typing import TYPE_CHECKING, Any, Generic, TypeVar

import aiohttp
import msgspec
from yarl import URL

from agent.config import ApiSection, Config, TlsSection
from agent.errors import (
    EntryError,
    Indefinite,
    Malformed,
    NotFound,
    NotReplicated,
    Refused,
    TallyringError,
    TooLarge,
    Unavailable,
    words_of,
)
from agent.gossip.client import why_unreachable
from agent.gossip.ring_secret import shard_token
from agent.ranks.coalesce import Coalescer
from agent.region.shard_wire import PATH, SHARD, TIMEOUT_S
from agent.region.silent_shards import SilentShards
from agent.shards import NO_SHARD, name_of_shard, shard_of, url_of
from agent.tls import TLS_REQUIRED, tls_of

if TYPE_CHECKING:
    from typing_extensions import TypeForm

WAITED_S = 5.0  # a call that is queued for longer is rejected without being sent
CALLS_MAX = 32  # per request
# The size limit of a request with several calls. A larger call, such as a client's whole batch, is
# sent alone.
CALLS_BYTES_MAX = 512 * 2**10
UNAUTHORIZED, UNAVAILABLE = 401, 503
CONNECTIONS_MAX = 8_192  # each long poll holds one

# The error types that callers distinguish, by status.
_REFUSED = {404: NotFound, 503: Unavailable}
_INDEFINITE = {504: NotReplicated}

Request = TypeVar("Request")
Answer = TypeVar("Answer")


class Failure(msgspec.Struct, array_like=True):
    """A serialized error, returned to the calling process."""

    definite: bool
    status: int
    title: str
    code: str
    text: str
    field: str
    hint: str
    errors: tuple[EntryError, ...]
    retry_after_s: int | None
    total: int | None

    @classmethod
    def of(cls, error: Refused | Indefinite) -> Failure:
        """Serialize an error."""
        return cls(
            error.definite,
            error.status,
            error.title,
            error.code,
            error.text if isinstance(error, Refused) else error.detail,
            getattr(error, "field", ""),
            error.hint,
            getattr(error, "errors", ()),
            getattr(error, "retry_after_s", None),
            getattr(error, "total", None),
        )

    def error(self) -> TallyringError:
        """Reconstruct the error."""
        error: Any
        if self.definite:
            kind = _REFUSED.get(self.status, Refused)
            error = kind(self.code, self.text, field=self.field, hint=self.hint)
            error.errors, error.retry_after_s = self.errors, self.retry_after_s
            error.total = self.total
        else:
            error = _INDEFINITE.get(self.status, Indefinite)(self.text, hint=self.hint)
            error.code, error.errors = self.code, self.errors
        error.status, error.title = self.status, self.title
        return error  # type: ignore[no-any-return]


CALLS: dict[str, ShardCall[Any, Any]] = {}
"""All kinds of calls, by name."""

Answered = tuple[bool, msgspec.Raw]
"""Whether a call succeeded, and its result or `Failure`."""

_results = msgspec.msgpack.Decoder(list[Answered])
_failure = msgspec.msgpack.Decoder(Failure)
_encode = msgspec.msgpack.Encoder().encode


def _pack(value: object) -> bytes:
    """Encode a request or result. Integers beyond 64 bits need JSON, inside a msgpack extension."""
    try:
        return _encode(value)
    except OverflowError:
        return _encode(msgspec.msgpack.Ext(0, msgspec.json.encode(value)))


def _unpack(decoder: msgspec.msgpack.Decoder[Any], packed: msgspec.Raw) -> Any:
    try:
        return decoder.decode(packed)
    except msgspec.ValidationError:
        extension = msgspec.msgpack.decode(packed)
        if not isinstance(extension, msgspec.msgpack.Ext):
            raise
        return msgspec.json.decode(extension.data, type=decoder.type)


class Shards:
    """The shards of this region.

    own: the shard of this process; NO_SHARD in a reader. count: the number of shards.
    silent: the addresses that calls skip; the caller runs `silent.run()`.
    machines: the URLs of the machines at which shards are called.
    own_host: an address of this machine, at which a certificate may have any name.

    Args:
        config: of this process; None for the only shard.
        secrets: the ring's.
        local: the shards that this machine runs; by default only this one.
    """

    def __init__(
        self,
        config: Config | None = None,
        secrets: Callable[[], Sequence[bytes]] = tuple,
        local: Sequence[int] = (),
        *,
        is_reader: bool = False,
    ) -> None:
        self.own, self.count = 0, 1
        self.machines: Sequence[str] = ()
        self.own_host: str | None = None
        self._reached: dict[int, str] = {}
        self._listening: dict[str, str] = {}
        if config is not None:
            self.own, self.count = NO_SHARD if is_reader else config.served[0], config.ring.shards
            self.machines, self._advertised = config.ring.machines, config.advertise
            self._region, self._ring = config.agent.region, config.ring.name
            if is_reader:
                self.machines = self.machines or (config.advertise,)
            else:
                self._listening = {
                    self._local_url(shard): url_of(
                        f"http://{config.agent.listen}", shard - self.own
                    )
                    for shard in range(self.count)
                }
        self.read_s = (config.api if config else ApiSection()).shard_read_s
        self.local = local or [self.own]
        self._tls = tls_of(config.tls if config else TlsSection())
        self._secrets = secrets
        self._session: aiohttp.ClientSession | None = None
        self.silent = SilentShards(self._responds)
        self._calls: Coalescer[tuple[int, str], tuple[bytes, float], Answered]
        self._calls = Coalescer(self._send_calls, CALLS_MAX)

    @property
    def others(self) -> list[int]:
        """All shards but that of this process."""
        return [shard for shard in range(self.count) if shard != self.own]

    def parse_local(self, text: str) -> int:
        """Parse the number of a shard that this machine runs, or raise Malformed."""
        numbers = [str(shard) for shard in self.local]
        if text not in numbers:
            raise Malformed(f"shard: this machine runs {', '.join(numbers)}, not {text[:20]!r}")
        return int(text)

    def of(self, member: str) -> int:
        """The shard of a member."""
        return shard_of(member.encode(errors="replace"), self.count)

    @property
    def urls(self) -> list[str]:
        """Each shard's last working URL, or else its local one; empty without shards."""
        if self.count == 1:
            return []
        return [self._reached.get(shard) or self._local_url(shard) for shard in range(self.count)]

    def _local_url(self, shard: int) -> str:
        """The URL that a shard has if this machine runs it."""
        return url_of(self._advertised, shard - self.own)

    def candidates(self, shard: int, *, local: bool = False) -> list[str]:
        """The URLs at which a shard may respond, in the order in which to try them."""
        # This machine comes first, as the shard may be back; a closed port fails at once.
        urls = [] if self.own == NO_SHARD else [self._local_url(shard)]
        if shard != self.own and not local:
            others = (url_of(machine, shard) for machine in self.machines)
            urls += sorted(others, key=lambda url: url != self._reached.get(shard))
        return [url for url in dict.fromkeys(urls) if url not in self.silent]

    def reached(self, shard: int, url: str) -> None:
        """Prefer the URL at which a shard has responded."""
        self._reached[shard] = url

    def unreachable(self, url: str, error: Exception) -> None:
        """Note a failure to connect."""
        if not _is_refused(error):
            self.silent.suspect(url)

    async def close(self) -> None:
        """Close all connections."""
        if self._session is not None:
            await self._session.close()

    async def ask(
        self,
        shard: int,
        name: str,
        request: bytes,
        *,
        waits: bool = False,
        local: bool = False,
        url: str = "",
    ) -> msgspec.Raw:
        """Call another shard, and return its encoded result.

        Args:
            waits: the call may block on an event, so it must not be batched with others.
            local: never use another machine's copy of the shard.
            url: use only the copy at this address.

        Raises:
            Refused, Indefinite: the shard's error, or it is unreachable.
        """
        call = request, asyncio.get_running_loop().time()
        if local or url:
            urls = [url] if url else self.candidates(shard, local=True)
            (answered,) = await self._send_batch(shard, name, (request,), urls)
        elif waits or self._reached.get(shard) in self.silent:  # do not queue behind a hung call
            (answered,) = await self._send_calls((shard, name), (call,))
        else:
            answered = await self._calls.ask((shard, name), call)
        return _result(answered)

    async def ask_any_copy(
        self, shard: int, name: str, request: bytes, *, waits: bool
    ) -> msgspec.Raw:
        """As `ask`, but try the other machines if one is unavailable, such as while it leaves."""
        try:
            return await self.ask(shard, name, request, waits=waits)
        except Unavailable:
            urls = self.candidates(shard)
            for url in reversed(urls) if len(urls) > 1 else ():
                with suppress(Unavailable):
                    return _result(*await self._send_batch(shard, name, (request,), (url,)))
            raise

    async def probe(self, shard: int, name: str, machine: str) -> None:
        """Send an empty batch of calls; raises Unavailable unless a machine runs that shard."""
        try:
            await self._send_batch(shard, name, (), (url_of(machine, shard),))
        except (Indefinite, msgspec.DecodeError) as error:
            raise Unavailable("busy", f"shard {shard} is not at {machine}: {error}") from None

    async def _send_calls(
        self, subject: tuple[int, str], calls: Sequence[tuple[bytes, float]]
    ) -> Sequence[Answered]:
        """Send a batch of calls, in as many requests as their size needs.

        Calls that waited too long for earlier requests are rejected, because the shard is hung.

        Args:
            calls: each with the time at which it was made, the oldest first.
        """
        results, queued_s = list[Answered](), calls[0][1]
        for batch in _batches([request for request, _ in calls]):
            try:
                if asyncio.get_running_loop().time() - queued_s > WAITED_S:
                    message = f"shard {subject[0]} is not responding"
                    raise Unavailable("busy", message, hint="retry in a few seconds")
                results += await self._send_batch(*subject, batch, self.candidates(subject[0]))
            except (Refused, Indefinite) as error:  # the calls before it may have succeeded
                failure = msgspec.Raw(_encode(Failure.of(error)))
                results += [(False, failure)] * len(batch)
        return results

    async def _send_batch(
        self, shard: int, name: str, requests: Sequence[bytes], urls: Sequence[str]
    ) -> list[Answered]:
        body = _encode([msgspec.Raw(request) for request in requests])
        status, results = await self._post(shard, PATH + name, body, urls)
        if status == 404:
            raise version_mismatch(shard)
        message = f"shard {shard} returned HTTP status {status}"
        if status == 500:  # one of the calls failed; others may have been counted
            raise Indefinite(message)
        if status != 200:
            raise Unavailable("busy", message)
        return _results.decode(results)

    async def _post(
        self, shard: int, path: str, body: bytes, urls: Sequence[str]
    ) -> tuple[int, bytes]:
        """Send a request to a shard, at the first URL that serves it; returns status and body.

        Raises:
            Unavailable: it is unreachable or not ready, so nothing was done.
            Indefinite: it did not respond.
        """
        timeout = aiohttp.ClientTimeout(TIMEOUT_S, connect=self.read_s)
        ring = name_of_shard(self._ring, shard, self.count)
        token = shard_token(self._secrets()[0], self._region, ring)
        headers = {"Authorization": f"{SHARD} {token}"}
        problem = "is unreachable"
        for url in urls:
            try:
                async with self.request(
                    "POST", url, path, data=body, headers=headers, timeout=timeout
                ) as response:
                    if response.status == UNAUTHORIZED:
                        continue  # it is another shard, or of another region
                    if response.status == UNAVAILABLE:
                        problem = "is starting, joining the ring or overloaded"
                        continue
                    if TLS_REQUIRED in response.headers:
                        problem += f": {url} requires TLS; use https:// in ring.machines"
                        continue
                    self.reached(shard, url)
                    return response.status, await response.read()
            except aiohttp.ClientSSLError as error:
                problem += f": {url}: {why_unreachable(error, url)}"
            except (aiohttp.ClientConnectorError, aiohttp.ConnectionTimeoutError) as error:
                self.unreachable(url, error)
            except (aiohttp.ClientError, OSError, TimeoutError) as error:
                self.silent.suspect(url)
                raise Indefinite(f"shard {shard} did not respond: {words_of(error)}") from None
            except asyncio.CancelledError:  # usually by the timeout of a read
                self.silent.suspect(url)
                raise
        raise Unavailable(
            "busy",
            f"shard {shard} of this region {problem}",
            hint="retry shortly; GET /v1/ring lists the address of each shard",
        )

    async def _responds(self, url: str) -> bool:
        """Whether a request to a shard's address would end promptly, even if it fails."""
        try:
            async with self.request(
                "GET", url, "/healthz", timeout=aiohttp.ClientTimeout(self.read_s)
            ):
                return True
        except (aiohttp.ClientSSLError, aiohttp.ServerDisconnectedError):
            return True
        except (aiohttp.ClientError, OSError, TimeoutError) as error:
            return _is_refused(error)

    def request(
        self, method: str, url: str, path: str, **options: Any
    ) -> AbstractAsyncContextManager[aiohttp.ClientResponse]:
        """Send a request to a shard's URL. This machine's shards are called where they listen."""
        if self._session is None:
            self._session = aiohttp.ClientSession(
                connector=aiohttp.TCPConnector(limit=CONNECTIONS_MAX),
                cookie_jar=aiohttp.DummyCookieJar(),
                auto_decompress=False,
            )
        target = URL(self._listening.get(url, url) + path, encoded=True)
        return self._session.request(
            method,
            target,
            allow_redirects=False,
            ssl=self._tls.client(any_name=target.host == self.own_host) or True,
            **options,
        )


def _result(answered: Answered) -> msgspec.Raw:
    succeeded, answer = answered
    if not succeeded:
        raise _failure.decode(answer).error()
    return answer


def _is_refused(error: BaseException) -> bool:
    """Whether a running machine has rejected the connection, which costs no wait."""
    return isinstance(error, OSError) and error.errno == errno.ECONNREFUSED


def version_mismatch(shard: int | None = None) -> Unavailable:
    """The error for a call between shards of incompatible versions. Nothing was done."""
    name = "another shard" if shard is None else f"shard {shard}"
    return Unavailable(
        "busy",
        f"{name} of this region runs an incompatible version of Tallyring",
        hint="upgrade all machines of the region, then retry",
    )


def _batches(requests: Sequence[bytes]) -> Iterator[list[bytes]]:
    """Split requests into batches of up to CALLS_BYTES_MAX."""
    batch, size = list[bytes](), 0
    for request in requests:
        if batch and size + len(request) > CALLS_BYTES_MAX:
            yield batch
            batch, size = [], 0
        batch.append(request)
        size += len(request)
    yield batch


class ShardCall(Generic[Request, Answer]):
    """A call that each shard serves from its own data. An instance decorates its handler.

    Args:
        request, answer: their types.
        writes: whether it changes data, so that a lost response makes the outcome indefinite.
        is_read: whether it times out after `api.shard_read_s`, so that older ranks can be served.
    """

    def __init__(
        self,
        name: str,
        request: TypeForm[Request],
        answer: TypeForm[Answer],
        *,
        writes: bool = False,
        is_read: bool = False,
    ) -> None:
        self.name = name
        self._writes = writes
        self._is_read = is_read
        self._requests = msgspec.msgpack.Decoder(request)
        self._results = msgspec.msgpack.Decoder(answer)
        self._handler: Callable[[Any, Request], Awaitable[Answer]]
        CALLS[name] = self

    def __call__(
        self, function: Callable[[Any, Request], Awaitable[Answer]]
    ) -> Callable[[Any, Request], Awaitable[Answer]]:
        """Register the handler, which takes the agent's services and the request."""
        self._handler = function
        return function

    async def ask(
        self,
        shards: Shards,
        shard: int,
        request: Request,
        *,
        waits: bool = False,
        local: bool = False,
        url: str = "",
        is_shared: bool = False,
    ) -> Answer:
        """Call another shard, like `Shards.ask`. A read raises only Refused.

        Args:
            is_shared: it carries several callers' work, so it is rejected above CALLS_BYTES_MAX.
        """
        try:
            packed = _pack(request)
        except UnicodeEncodeError:
            raise Malformed("the request contains text that is not valid UTF-8") from None
        if is_shared and len(packed) > CALLS_BYTES_MAX:
            raise TooLarge(f"{len(packed)} bytes exceed the limit of {CALLS_BYTES_MAX} per call")
        try:
            async with asyncio.timeout(shards.read_s if self._is_read else None):
                if self._writes and shards.own == NO_SHARD:  # a reader belongs to no machine
                    answer = await shards.ask_any_copy(shard, self.name, packed, waits=waits)
                else:
                    answer = await shards.ask(
                        shard, self.name, packed, waits=waits, local=local, url=url
                    )
        except (Indefinite, TimeoutError) as error:
            if self._writes:
                raise
            message = f"shard {shard} did not respond: {words_of(error)}"
            raise Unavailable("busy", message, hint="retry shortly") from None
        return _unpack(self._results, answer)  # type: ignore[no-any-return]

    async def run_in(self, services: Any, shard: int, request: Request) -> Answer:
        """Call a shard on any machine of the region, which may be the current process."""
        if shard == services.shards.own:
            return await self._handler(services, request)
        return await self.ask(services.shards, shard, request)

    async def ask_local(self, services: Any, shard: int, request: Request) -> Answer:
        """Call a shard's process on this machine, which may be the current process."""
        if shard == services.shards.own:
            return await self._handler(services, request)
        return await self.ask(services.shards, shard, request, local=True)

    async def ask_others(self, shards: Shards, request: Request) -> list[Answer]:
        """Call all other shards; returns their results in order, or raises the first error."""
        return await asyncio.gather(*(self.ask(shards, shard, request) for shard in shards.others))

    async def answer(self, services: Any, request: msgspec.Raw) -> tuple[bool, object]:
        """Serve a call from another shard."""
        try:
            decoded = _unpack(self._requests, request)
        except msgspec.ValidationError:
            return False, Failure.of(version_mismatch(services.shards.own))
        try:
            result = await self._handler(services, decoded)
            return True, msgspec.Raw(_pack(result))
        except (Refused, Indefinite) as error:
            return False, Failure.of(error)
