"""Records continuous backups and a timed revision, which releases have since 0.7.0.

The full copies are of an empty agent, so the pieces hold every write and both final standings.
"""

import json
import tempfile
from pathlib import Path

from tests.compatibility.agent_process import Agent, archive, wait_for
from tests.compatibility.finals_history import (
    MONDAY,
    NAMES,
    SCORES,
    TUESDAY,
    WEDNESDAY,
    final,
    noon,
    play,
    wait_for_version,
)

SHARDS = 2
BANNED = max(SCORES, key=SCORES.get)
BOARD = {
    "rule": "sum",
    "windows": [{"name": "all"}, {"name": "day", "certify_after": "1h"}],
    "bands": [{"name": "winner", "top": 1}],
    "review": "12h",
}
KEYED = {"member": "visits", "add": 3, "key": "visit-1", "at": noon(WEDNESDAY)}


def released_versions(agent):
    return [each["version"] for each in agent.api.get("/v1/finals", board="cup")["finals"]]


def read_versions(agent):
    return [agent.api.get(final("cup", MONDAY), version=version, limit=100) for version in (0, 1)]


def record(tree, release):
    (target := release / "chains").mkdir()
    with (
        tempfile.TemporaryDirectory() as folder,
        Agent(Path(folder), "eu", noon(MONDAY), tree, shards=SHARDS) as agent,
    ):
        (store := agent.data_dir.with_name("store")).mkdir()
        with agent.config.open("a") as config:
            config.write('[backup]\nto = "store"\ncontinuous = true\nupload_every = "1s"\n')
        agent.start()
        agent.set_clock(noon(MONDAY))
        wait_for(lambda: len([*store.glob("game/eu/*/*.json")]), SHARDS)
        agent.api.send("PUT", "/v1/boards/cup", BOARD)
        play(agent, "cup", NAMES)
        agent.set_clock(noon(TUESDAY))
        wait_for_version(agent, "cup", MONDAY, 0)
        agent.api.send("PUT", f"/v1/bans/{BANNED}", {"reason": "bot"})
        agent.set_clock(noon(WEDNESDAY))
        wait_for(lambda: released_versions(agent), [1])
        agent.write("counters", KEYED)
        (target / "responses.json").write_text(json.dumps(read_versions(agent), indent=1) + "\n")
        agent.stop()
        assert len([*store.glob("game/eu/*/*.json")]) == SHARDS
        archive(agent.data_dir, target / "stopped.tar.xz")
        archive(store, target / "store.tar.xz")
