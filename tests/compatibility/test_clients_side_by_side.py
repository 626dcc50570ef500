"""The previous release's clients and today's run the same cases, and today's must never do worse.

The table is in clients/cases.py.
"""

import asyncio
import json
import os
import sys
from asyncio.subprocess import PIPE
from pathlib import Path

import pytest

from tests.compatibility.clients.cases import BLOCKING, CASES, TYPESCRIPT
from tests.integration.fixtures.hosts import installed_hosts
from tests.integration.fixtures.node_rig import NODE, needs_node

pytestmark = needs_node

HUNG_S = 60
PROBES = Path(__file__).with_name("clients")


class Subject:
    """One release of one client. `log` is what its last program wrote to standard error."""

    def __init__(self, language, tree, folder):
        self._language, self._tree, self.folder = language, tree, folder
        self.log = ""
        self._hosts = installed_hosts()  # here, because an installation can take over HUNG_S
        folder.mkdir()

    async def run(self, program, *urls, variables=None, beside=None, **options):
        """Return the outcomes of a probe's calls, or None if it crashed.

        `beside` runs concurrently, and gets the program's standard input.
        """
        environment = self._environment() | {name: str(v) for name, v in (variables or {}).items()}
        if self._language == TYPESCRIPT:
            command = [NODE, PROBES / "probe.mjs"]
        else:
            command = [sys.executable, PROBES / "probe.py"]
            options["is_blocking"] = self._language == BLOCKING
        command += [program, json.dumps(options, default=str), *urls]
        process = await asyncio.create_subprocess_exec(
            *command, env=environment, stdin=PIPE, stdout=PIPE, stderr=PIPE
        )
        companion = asyncio.create_task(beside(process.stdin) if beside else asyncio.sleep(0))
        try:
            output, log = await asyncio.gather(process.stdout.read(), process.stderr.read())
        except BaseException:
            process.kill()
            raise
        finally:
            companion.cancel()
            process.stdin.close()
            await process.wait()
        self.log = log.decode()
        return json.loads(output) if process.returncode == 0 else None

    def _environment(self):
        inherited = {
            name: value
            for name, value in os.environ.items()
            if not name.lower().endswith("_proxy") and not name.startswith("SSL_CERT_")
        }
        path = os.pathsep.join(map(str, [self._tree / "client", self._hosts]))
        return inherited | {"PYTHONPATH": path, "CLIENT_TREE": str(self._tree)}


async def failure_of(case, subject):
    try:
        async with asyncio.timeout(HUNG_S):
            await case.check(subject)
    except (AssertionError, TimeoutError) as error:
        return f"{error!r}\n{subject.log}"
    return None


@pytest.mark.parametrize(
    ("name", "language"),
    [(name, language) for name, case in CASES.items() for language in case.languages],
)
async def test_current_client_does_no_worse(name, language, trees, tmp_path):
    """The previous release runs only after a failure, which it either excuses or dates."""
    case = CASES[name]
    failure = await failure_of(case, Subject(language, trees["current"], tmp_path / "current"))
    if failure is not None:
        previous = Subject(language, trees["previous"], tmp_path / "previous")
        assert await failure_of(case, previous), f"the previous release passes: {failure}"
        assert language in case.lacking, failure
