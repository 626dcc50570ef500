"""Builds and drives the single-file clients of examples/, and plays scripted regions for them."""

import asyncio
import os
import shutil
import time
from collections import Counter, deque
from contextlib import AsyncExitStack, asynccontextmanager
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from subprocess import PIPE, STDOUT

from aiohttp import web
from aiohttp.test_utils import RawTestServer

from tests.integration.generated.toolchains import ENVIRONMENT, HERE, require, run
from tests.unit.documents import ROOT

SOURCES = {"go": "main.go", "csharp": "Leaderboard.cs", "java": "Leaderboard.java"}
GENEROUS_S = 60  # no attempt times out, and a failed region stays skipped
NO_NUGET = "<configuration><packageSources><clear /></packageSources></configuration>"
# This locale has its own digits and decimal separator.
JAVA_LOCALE = ("-Duser.language=ar", "-Duser.country=EG", "-Dfile.encoding=US-ASCII")


@dataclass
class Example:
    source: Path
    command: list

    @asynccontextmanager
    async def start(self, board, *urls, timeout_s=GENEROUS_S, token="", ca_file=""):
        """Yield a function that sends one line to the program, and returns its lines of output."""
        env = os.environ | ENVIRONMENT
        env |= {"TALLYRING_TOKEN": token, "TALLYRING_CA_FILE": str(ca_file)}
        env |= {"TIMEOUT_S": str(timeout_s)}
        del env["JAVA_TOOL_OPTIONS"]  # Java would announce them in its output
        process = await asyncio.create_subprocess_exec(
            *self.command, board, *urls, env=env, stdin=PIPE, stdout=PIPE, stderr=STDOUT
        )

        async def send(line):
            process.stdin.write(f"{line}\n".encode())
            output = []
            while not output or output[-1].startswith("  "):
                text = await asyncio.wait_for(process.stdout.readline(), 2 * GENEROUS_S)
                assert text, "the program exited"
                output.append(text.decode().removesuffix("\n"))
            return output

        try:
            yield send
        finally:
            if process.returncode is None:
                process.kill()
            await process.communicate(b"")

    async def submit_at_once(self, count, *urls, timeout_s=GENEROUS_S):
        """Submit results concurrently through one client, and count the outcomes."""
        command = *self.command, str(count), str(timeout_s), *urls
        process = await asyncio.create_subprocess_exec(
            *command, env=os.environ | ENVIRONMENT, stdout=PIPE
        )
        try:
            output = await asyncio.wait_for(process.stdout.read(), GENEROUS_S)
        finally:
            if process.returncode is None:
                process.kill()
            await process.communicate()
        return Counter(line.partition(":")[0] for line in output.decode().splitlines())


def build_example(language, folder, *, burst=False):
    """Compile a copy once, so that each test starts it quickly.

    With `burst`, the example's client gets a program for `Example.submit_at_once` instead.
    """
    source = Path(shutil.copy(ROOT / "examples" / language / SOURCES[language], folder))
    if language == "go":
        require("go")
        programs = [shutil.copy(HERE / "burst.go", folder)] if burst else []
        run(folder, "go", "build", "-o", "example", source, *programs)
        return Example(source, [folder / "example"])
    if language == "java":
        require("java", "javac")
        program = HERE / "Burst.java" if burst else source
        run(folder, "javac", "--release", "17", "-d", "out", *{source, program})
        options = (*ENVIRONMENT["JAVA_TOOL_OPTIONS"].split(), *JAVA_LOCALE)
        return Example(source, ["java", *options, "-cp", folder / "out", program.stem])
    require("dotnet")
    if burst:
        client, _ = source.read_text().split("// Replace this class")
        source.write_text(client + (HERE / "Burst.cs").read_text())
    (folder / "nuget.config").write_text(NO_NUGET)
    run(folder, "dotnet", "build", source.name, "-o", "out")
    return Example(source, ["dotnet", folder / "out/Leaderboard.dll"])


@dataclass
class Request:
    region: str
    after: str | None
    body: bytes
    received_s: float


class ScriptedRegions:
    """Each request gets the next of `responses`, in whichever region, and then `fallback`'s."""

    def __init__(self):
        self.urls = []
        self.requests = []
        self.responses = deque()
        self.fallback = self._reject

    def script(self, *responses):
        assert not self.responses
        self.requests.clear()
        self.responses.extend(responses)

    @property
    def visited(self):
        return " ".join(request.region for request in self.requests)

    async def handle(self, region, request):
        body = await request.read()
        self.requests.append(Request(region, request.query.get("after"), body, time.monotonic()))
        return self.responses.popleft() if self.responses else await self.fallback(region, request)

    async def _reject(self, _region, _request):
        return web.json_response({"code": "unscripted_request"}, status=400)


@asynccontextmanager
async def scripted_regions(*names, host="127.0.0.1", tls=None):
    regions = ScriptedRegions()
    async with AsyncExitStack() as stack:
        for name in names:
            server = RawTestServer(partial(regions.handle, name), host=host)
            await server.start_server(ssl=tls)
            stack.push_async_callback(server.close)
            regions.urls.append(str(server.make_url("/")))
        yield regions
