"""The TypeScript client verifies certificates on each transport. test_backends.py has Express."""

import os
import ssl
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import dataclass
from datetime import UTC, datetime
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from socketserver import ThreadingTCPServer
from threading import Thread

import pytest

from cluster.commands.operations.certificate_authority import create_authority, issue
from tests.integration.clients.test_serverless import (
    RECIPES,
    child_process,
    needs_workerd,
    running_worker,
)
from tests.integration.fixtures.node_rig import needs_node
from tests.unit.client_types import FOLDER
from tests.waiting import eventually

TOKEN = "backend-token"
RECEIPT = b'{"position": "1-1-1", "entries": [{"member": "views"}]}'
NODE_PROGRAM = """
import { Client } from "tallyring-client";
import { withCaFile } from "tallyring-client/tls";
const { REGIONS, TALLYRING_TOKEN: token, CA_FILE } = process.env;
const trusting = withCaFile(CA_FILE);
await new Client(REGIONS.split(" "), { token, fetch: FETCH, timeoutMs: 60_000 }).count("views");
"""


class Handler(BaseHTTPRequestHandler):
    def do_POST(self):
        self.server.authorizations.append(self.headers["Authorization"])
        self.rfile.read(int(self.headers["Content-Length"]))
        self.send_response(200)
        self.send_header("Content-Length", str(len(RECEIPT)))
        self.end_headers()
        self.wfile.write(RECEIPT)

    def log_message(self, *_):
        pass


class Server(ThreadingTCPServer):
    """A TLS server that acknowledges every write, and records what reaches it."""

    def __init__(self, pem_file):
        super().__init__(("127.0.0.1", 0), Handler)
        self.url = f"https://127.0.0.1:{self.server_address[1]}"
        self.connections = 0
        self.authorizations = []
        self._context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
        self._context.load_cert_chain(pem_file)

    def finish_request(self, request, client_address):
        self.connections += 1
        with suppress(OSError), self._context.wrap_socket(request, server_side=True) as secure:
            super().finish_request(secure, client_address)


@contextmanager
def serving(pair, pem_file):
    pem_file.write_bytes(pair.certificate_pem + pair.key_pem)
    with Server(pem_file) as server:
        Thread(target=server.serve_forever, kwargs={"poll_interval": 0.02}).start()
        try:
            yield server
        finally:
            server.shutdown()


@dataclass
class Regions:
    """A client tries the two impostors first. The genuine region is the control."""

    ca_file: Path
    wrong_authority: Server
    wrong_name: Server
    genuine: Server

    @property
    def variables(self):
        urls = self.wrong_authority.url, self.wrong_name.url, self.genuine.url
        return {"REGIONS": " ".join(urls), "TALLYRING_TOKEN": TOKEN}

    async def assert_only_genuine_is_used(self):
        impostors = self.wrong_authority, self.wrong_name
        await eventually(lambda: any(each.authorizations for each in (*impostors, self.genuine)))
        assert [each.authorizations for each in impostors] == [[], []]
        assert all(each.connections for each in impostors)
        assert f"Bearer {TOKEN}" in self.genuine.authorizations


@pytest.fixture
def regions(tmp_path):
    now = datetime.now(UTC)
    authority = create_authority(now)
    ca_file = tmp_path / "ca.pem"
    ca_file.write_bytes(authority.certificate_pem)
    pairs = {
        "wrong_authority": issue(create_authority(now), "eu", ["127.0.0.1"], now, 1),
        "wrong_name": issue(authority, "eu", ["other.example"], now, 1),
        "genuine": issue(authority, "eu", ["127.0.0.1"], now, 1),
    }
    with ExitStack() as stack:
        servers = {
            name: stack.enter_context(serving(pair, tmp_path / f"{name}.pem"))
            for name, pair in pairs.items()
        }
        yield Regions(ca_file, **servers)


@needs_node
@pytest.mark.parametrize(
    "fetch",
    [
        pytest.param("undefined", id="node:http"),
        pytest.param("(...request) => fetch(...request)", id="fetch"),
        pytest.param("trusting", id="withCaFile"),
        pytest.param("(...request) => trusting(...request)", id="wrapped-withCaFile"),
    ],
)
async def test_node_verifies_certificates(regions, fetch):
    environment = os.environ | regions.variables | {"CA_FILE": str(regions.ca_file)}
    if "trusting" not in fetch:
        environment["NODE_EXTRA_CA_CERTS"] = str(regions.ca_file)
    command = "node", "--input-type=module", "-e", NODE_PROGRAM.replace("FETCH", fetch)
    async with child_process(*command, cwd=FOLDER, env=environment) as process:
        assert await process.wait() == 0
    await regions.assert_only_genuine_is_used()


@needs_workerd
async def test_worker_recipe_verifies_certificates(regions, tmp_path):
    recipe = RECIPES["worker.mjs"]
    async with running_worker(tmp_path, recipe, regions.variables, regions.ca_file) as worker:
        await worker.get("/")
        await regions.assert_only_genuine_is_used()
