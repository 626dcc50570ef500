"""A real agent reports each kind of frozen worker, and then completes its work."""

import json
import signal
from functools import partial

import pytest

from tests.alarms import alarms_at, following_advice
from tests.compatibility.agent_process import ROOT, Agent, wait_for
from tests.compatibility.finals_history import MONDAY, WEDNESDAY, noon

pytestmark = pytest.mark.slow

# All work needs a worker, and the first one of each name is stopped as it starts.
PROGRAM = """
import signal, sys
from agent.scheduling import pace
from agent.__main__ import main
from agent.finals import scans
from agent.retention import vacuum
from agent.store import rewrite, tables_writer
from agent.workers import runner

tables_writer.SMALL_BYTES_MAX = scans.LARGE_ROWS = rewrite.LARGE_BYTES = 0
runner.STALL_S, vacuum.RETRY_S, pace.SCAN_REST_TIMES = 3, 1, 0
start, names = runner.Worker._start, set()

def start_frozen(worker):
    process = start(worker)
    if worker.name not in names:
        names.add(worker.name)
        process.send_signal(signal.SIGSTOP)
    return process

def let_an_hour_pass(*_):
    for name in runner._alarm_ends_s:
        runner._alarm_ends_s[name] -= 3_600

runner.Worker._start = start_frozen
signal.signal(signal.SIGALRM, let_an_hour_pass)
sys.exit(main())
"""
WORKERS = (
    "agent.archive.upload, agent.backups.folder_watch, agent.backups.piece_upload,"
    " agent.backups.upload, agent.finals.worker, agent.store.flush, agent.store.rewrite"
)


@pytest.mark.timeout(300)
async def test_frozen_workers_raise_an_alarm_and_their_work_is_retried(session, tmp_path):
    store, final = tmp_path / "store", f"/v1/boards/cup/windows/day:{MONDAY}/final"
    store.mkdir()
    with Agent(tmp_path, "eu", noon(MONDAY), ROOT) as agent:
        agent.config.write_text(
            f'{agent.config.read_text()}[archive]\nenabled = true\nevery = "5s"\n'
            f'[backup]\nto = "{store}"\ncontinuous = true\nupload_every = "1s"\n'
        )
        agent.process = agent.python(
            "-c", PROGRAM, "--config", agent.config, start_new_session=True
        )
        wait_for(lambda: bool(agent.api.get("/v1/ring")))
        wait_for(lambda: agent.fetch("/readyz")[0], 200)
        agent.set_clock(noon(MONDAY))
        agent.api.send("PUT", "/v1/boards/cup", {"rule": "sum", "windows": [{"name": "day"}]})
        agent.write("cup", {"member": "ann", "add": 3, "at": noon(MONDAY)})
        agent.api.send("PUT", "/v1/boards/xp", {"rule": "sum"})
        agent.write("xp", {"member": "bob", "add": 5})
        wait_for(lambda: any(store.glob("game/eu/*/*.json")))
        agent.set_clock(noon(WEDNESDAY))
        agent.api.send("DELETE", "/v1/members/bob", None)

        wait_for(lambda: agent.fetch(final)[0], 200)
        wait_for(lambda: agent.api.get("/v1/members/bob")["purged"])
        wait_for(lambda: WORKERS in json.dumps(agent.api.get("/v1/ring")))
        wait_for(lambda: any(store.rglob("*.jsonl*")) and any(store.rglob("000001.*")))
        assert [(it["member"], it["score"]) for it in agent.api.get(final)["entries"]] == [
            ("ann", 3)
        ]
        alarms = partial(alarms_at, session, agent.api.url)
        async with following_advice("worker_stalled", "ends an hour after", alarms):
            agent.process.send_signal(signal.SIGALRM)
