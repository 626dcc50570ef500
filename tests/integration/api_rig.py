"""An agent's HTTP API in this process, with a real SQLite file, Valkey and socket.

It has the production wiring, but calls no peers. Every answer that passes through `Api.call` is
checked against the OpenAPI document that the agent itself gives out.
"""

from __future__ import annotations

import io
import json
import os
import re
import time
from collections.abc import AsyncIterator, Iterable
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl

import aiohttp
import msgspec
from aiohttp import web
from redis.asyncio import Redis
from yarl import URL

from agent.api.frontend import Frontend
from agent.api.http.openapi import encoded
from agent.api.routes import ROUTES
from agent.api.server import AgentServer
from agent.assembly import Assembly, Resources, assemble
from agent.config import Config, parse
from agent.crdt.cell import Row
from agent.gossip.peer_connection import PeerConnection
from agent.gossip.ring_secret import Secrets
from agent.ranks.embedded import EmbeddedValkey
from agent.ranks.rank_store import RankStore
from agent.region.region import window_of
from agent.replica.exchange import Chunk
from agent.replica.operation import Merged
from agent.replica.received import Merge
from agent.replica.ring_changes import CaughtUp
from agent.ring_clock import RingClock
from agent.service.services import Services
from agent.store.commit_queue import CommitQueue
from agent.store.committer import Committer
from agent.store.identity import Identity, new_identity
from agent.store.manual_clock import ManualClock
from agent.store.readers import Readers
from agent.store.sqlite import SqliteStore
from tests.integration.json_schema import faults
from tests.integration.loops import running_loops

CALL_PEERS = ("gossip", "cell_scrubber", "auditor")  # never run: tests invent peers and their URLs
DOCUMENT: dict[str, Any] = msgspec.json.decode(encoded(ROUTES))
_PATHS = [
    (re.compile(re.sub(r"\{\w+\}", "[^/]+", path)), operations)
    for path, operations in DOCUMENT["paths"].items()
]


@dataclass(frozen=True)
class Answer:
    """What came back: status, headers, and the decoded body."""

    status: int
    headers: dict[str, str]
    body: Any

    @property
    def code(self) -> str:
        """The code of a problem."""
        assert self.headers["Content-Type"] == "application/problem+json", self
        return str(self.body["code"])


@dataclass
class Api:
    """A running agent and a client of it."""

    url: str
    session: aiohttp.ClientSession
    queue: CommitQueue
    readers: Readers
    redis: Redis
    services: Services
    frontend: Frontend
    clock: ManualClock | None
    links: dict[str, PeerConnection] = field(default_factory=dict)

    async def call(
        self,
        method: str,
        path: str,
        body: Any = None,
        *,
        raw: bytes | None = None,
        headers: dict[str, str] | None = None,
    ) -> Answer:
        """Send a request; `body` goes as JSON, `raw` as it is."""
        sent = dict(headers or {})
        data: bytes | io.BytesIO | None = raw if raw is None else io.BytesIO(raw)
        if body is not None:
            data = io.BytesIO(json.dumps(body).encode())
        if data is not None:
            sent.setdefault("Content-Type", "application/json")
        # The path is sent as it is written.
        url = URL(self.url + path, encoded=True)
        async with self.session.request(method, url, data=data, headers=sent) as response:
            content = await response.read()
            found = response.headers.get("Content-Type", "").split(";")[0]
            decoded: Any = content
            if found.endswith("json"):
                decoded = json.loads(content) if content else None
            elif found == "application/msgpack":
                decoded = msgspec.msgpack.decode(content)
            answer = Answer(response.status, dict(response.headers), decoded)
        if decoded is not None and answer.status != 304:
            check_documented(method, path, answer)
        return answer

    async def get(self, path: str) -> Answer:
        """A read."""
        return await self.call("GET", path)

    async def post(self, path: str, body: Any, **headers: str) -> Answer:
        """A write."""
        return await self.call("POST", path, body, headers=headers)

    async def define(self, board: str, **definition: Any) -> Answer:
        """Define a board, successfully."""
        answer = await self.call("PUT", f"/v1/boards/{board}", definition)
        assert answer.status == 200, answer
        return answer


def check_documented(method: str, path: str, answer: Answer) -> None:
    """Check an answer against the OpenAPI document."""
    bare = path.partition("?")[0]
    operations = next((o for p, o in _PATHS if p.fullmatch(bare)), None)
    operation = (operations or {}).get(method.lower())
    if operation is None:
        schema = {"$ref": "#/components/schemas/Problem"}
    else:
        content = operation["responses"][str(answer.status)]["content"]
        media = answer.headers["Content-Type"].split(";")[0]
        schema = content[media].get("schema", {})
        code = isinstance(answer.body, dict) and answer.body.get("code")
        if code and media == "application/problem+json":
            described = operation["responses"][str(answer.status)]["description"]
            assert code in described, f"{code} is not documented for {method} {bare}"
    found = faults(schema, answer.body, DOCUMENT)
    assert not found, f"{method} {path}: {found} in {answer.body}"


def config_of(
    folder: Path, origins: tuple[str, ...] = (), late_ms_max: int | None = None, **auth: str
) -> Config:
    """The configuration of a test's agent; `origins` are those of web pages that may call."""
    secret = folder / "ring.secret"
    secret.write_text("an integration test's secret")
    environment = {k: v for k, v in os.environ.items() if k.startswith("TALLYRING_API_")}
    if late_ms_max is not None:
        environment["TALLYRING_API_LATE_MS_MAX"] = str(late_ms_max)
    return parse(
        {
            "agent": {"region": "eu", "name": "eu-1", "data_dir": str(folder)},
            "ring": {"name": "test", "secret_file": str(secret), "advertise": "http://127.0.0.1:1"},
            "keeping": {"interval_s": 0.05},
            "auth": auth,
            "projection": {"sliding_s": 0.2, "trend_s": 0.2},
            "api": {"origins": list(origins)},
        },
        folder,
        environment,
    )


def now_ms() -> int:
    """The machine's clock."""
    return time.time_ns() // 1_000_000


async def _serve(stack: AsyncExitStack, frontend: Frontend) -> str:
    """Serve the API on a free port and return its URL."""
    server = AgentServer(frontend.services.config.api.origins)
    server.serve(frontend)
    runner = web.ServerRunner(server)
    await runner.setup()
    stack.push_async_callback(runner.cleanup)
    await web.TCPSite(runner, "127.0.0.1", 0).start()
    return f"http://127.0.0.1:{runner.addresses[0][1]}"


async def start_agent(
    stack: AsyncExitStack, config: Config, redis_url: str, clock: ManualClock | None = None
) -> Assembly:
    """Assemble and announce an agent that is alone in its ring. Its loops are not running yet."""
    identity = Identity(config.ring.name, config.name, "eu", *new_identity(now_ms(), 0))
    store = SqliteStore(config.agent.data_dir / "tallyring.db", identity)
    stack.callback(store.close)
    store.begin(nonce=7)
    ranks = RankStore(redis_url, 20.0, None, config.served[0])
    stack.push_async_callback(ranks.close)
    secrets = Secrets(config.ring.secret_file, time.monotonic)
    committer, ring_clock = Committer(store, new_identity), RingClock(now_ms, now_ms, 0)
    resources = Resources(store, committer, ranks, secrets, ring_clock)
    agent = assemble(stack, config, resources, manual_clock=clock)
    await agent.announce()
    await agent.services.queue.submit(CaughtUp())  # what gossip finds out where there are no others
    return agent


@asynccontextmanager
async def running_api(
    folder: Path,
    redis_url: str = "",
    clock: ManualClock | None = None,
    *,
    plain_url: str = "",
    keeps: bool = False,
    stopped: Iterable[str] = (),
    **access: Any,
) -> AsyncIterator[Api]:
    """An agent without gossip, its socket open, until the end of the block.

    It starts a Valkey, unless `redis_url` names a server. `plain_url`: the server that tests read
    directly, where that URL is of a cluster. `keeps`: it closes, certifies and collects windows.
    `stopped`: background loops that the test drives itself.
    """
    async with AsyncExitStack() as stack:
        config = config_of(folder, **access)
        if not redis_url:
            server = EmbeddedValkey(folder, 0)
            await server.start()
            stack.push_async_callback(server.stop)
            redis_url = server.url
        plain = await stack.enter_async_context(Redis.from_url(plain_url or redis_url))
        agent = await start_agent(stack, config, redis_url, clock)
        services, frontend = agent.services, Frontend(agent.services)
        services.peers.refused["replay"] = 1  # so that its metric has a sample
        url = await _serve(stack, frontend)
        loops = agent.loops | {"live": frontend.live.run}
        stopped = [*stopped, *CALL_PEERS, *(() if keeps else ("collector", "certifier"))]
        async with running_loops(loops, stopped), aiohttp.ClientSession() as session:
            queue, readers, links = services.queue, services.readers, services.peers.links
            yield Api(url, session, queue, readers, plain, services, frontend, clock, links)


async def is_ready(api: Api) -> bool:
    """Whether the agent takes writes and serves ranks."""
    return (await api.get("/readyz?for=ranks")).status == 200


async def page(api: Api, board: str, query: str = "") -> Any:
    """A page that includes everything that is stored so far, also what peers wrote."""
    state, text = api.queue.state, dict(parse_qsl(query)).get("window")
    window = window_of(api.services, state, state.catalog.board(board), text).window.id
    assert await api.services.projector.wait_for(board, window, 60.0, lsn=state.lsn)
    answer = await api.get(f"/v1/boards/{board}/entries?{query}")
    assert answer.status == 200, answer
    return answer.body


def row_of(
    space: bytes, member: bytes, slot: bytes, value: tuple[int, int, bytes], seq: int
) -> Row:
    """A row as another agent, of incarnation 99, would send it."""
    return Row(space, member, slot, *value, 99, seq)


async def merge(api: Api, rows: list[Row], seq: int = 0) -> None:
    """Merge rows as if a peer had sent them; `seq` > 0 claims its writes up to there."""
    reading = api.queue.state.cursors.get(5)
    start = 0 if reading is None else reading.lsn
    chunk = Chunk(log=5, start=start, to=start + len(rows), rows=tuple(rows), head=True)
    receipt = await api.queue.submit(Merge("us-1", chunk, {99: seq} if seq else None))
    assert receipt.answer == Merged(joined=True, changed=len(rows))
