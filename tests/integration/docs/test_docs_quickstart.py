"""The quick start and its TLS sequel run in a clean shell, with only the waits that they state."""

import json
import re
import shlex
import shutil
import subprocess
import time
from contextlib import contextmanager

import pytest

from cluster.local_ring.agent import free_port
from tests.integration.fixtures.clean_shell import checkout_in, paste
from tests.unit.documents import differences, fences, page, sections

WAIT_S, POLL_S = 60.0, 0.05
READY = '{"ready":true,"reasons":[]}'
# A retraction and a ban with the operator's token, and their effect in the other region.
MODERATION = """
```sh
at=$(date -u +%Y-%m-%dT%H:%M:%SZ)
tallyring board define race --rule best --keep-results \\
  --window season:s1,start=2026-01-01T00:00:00Z,end=2036-01-01T00:00:00Z
tallyring score race ann 900 --key heat-1 --at $at
tallyring score race ann 700 --key heat-2 --at $at
tallyring score race eve 999 --key heat-1 --at $at
tallyring retract race ann heat-1
tallyring ban eve --reason "bot"
```
```sh
curl -s http://127.0.0.1:7402/v1/boards/race/entries -H "Authorization: Bearer $TALLYRING_TOKEN"
```
```json
{"total": 1, "entries": [{"rank": 1, "member": "ann", "score": 700, "…": "…"}], "…": "…"}
```
"""


class Reader:
    """Pastes blocks into one terminal, which keeps its exported variables."""

    def __init__(self, folder):
        self.folder = checkout_in(folder)
        self.eu, self.us = (str(free_port()) for _ in range(2))
        (folder / "exports").touch()

    def blocks(self, text):
        local = {"7401": self.eu, "7402": self.us, "/tmp/tallyring": f"{self.folder}/ring"}  # noqa: S108
        text = re.sub("|".join(local), lambda match: local[match[0]], text)
        return [block.body for block in fences(text)]

    def run(self, script):
        return paste(f". ./exports\n{script}\nexport -p > exports", self.folder)

    def repeat(self, script, shown):
        deadline_s = time.monotonic() + WAIT_S
        while wrong := differences(json.loads(shown), json.loads(self.run(script))):
            assert time.monotonic() < deadline_s, wrong
            time.sleep(POLL_S)

    def wait_for(self, port, readiness, scheme="http"):
        self.repeat(f"curl -sk {scheme}://127.0.0.1:{port}/readyz || echo null", readiness)

    @contextmanager
    def agent(self, command):
        process = subprocess.Popen(shlex.split(command), cwd=self.folder)
        try:
            yield
        finally:
            process.terminate()
            assert process.wait(WAIT_S) == 0


@pytest.mark.timeout(300)  # each command is a process
@pytest.mark.skipif(shutil.which("curl") is None, reason="the page's lines need curl")
def test_quick_start_and_tls(tmp_path):
    reader = Reader(tmp_path)
    credentials, configure, start_eu, start_us, *rest = reader.blocks(page("docs/quickstart.md"))
    define, write, read, rank, token = rest
    reader.run(credentials + configure)
    with reader.agent(start_eu):
        reasons = ["writes: joining", f"seeds: waiting for 127.0.0.1:{reader.us}"]
        reader.wait_for(reader.eu, json.dumps({"ready": False, "reasons": reasons}))
        with reader.agent(start_us):
            for port in (reader.eu, reader.us):
                reader.wait_for(port, READY)
            output = reader.run(define + write + read)
            first, second, ranked = map(json.loads, re.findall(r"^\{.*", output, re.MULTILINE))
            assert not first["entries"][0].get("duplicate")
            assert second["entries"][0]["duplicate"]
            assert differences(json.loads(rank), ranked) == []
            moderate, read_top, top = reader.blocks(MODERATION)
            reader.run(moderate)
            reader.repeat(read_top, top)
            reader.run(token)

    storage = sections(page("docs/internals/storage.md"), 2)
    query = reader.blocks(storage["Inspect the database"])[1]
    assert re.search(r"\bpoints +all +ann +\+ +3 ", reader.run(query))

    tls = sections(page("docs/operations/security.md"), 3)["Enable TLS"]
    certificates, enable, connect = reader.blocks(tls)
    reader.run(certificates + enable)
    with reader.agent(start_eu), reader.agent(start_us):
        for port in (reader.eu, reader.us):
            reader.wait_for(port, READY, "https")
        # `status` exits with 1 until the restarted agents have reached each other.
        *status, ranked = reader.run(f"set +e\n{connect}").strip().splitlines()
        assert re.search(r"\bus\b", "\n".join(status))
        assert differences(json.loads(rank), json.loads(ranked)) == []
