"""Records a release's final standings: `python -m tests.compatibility.record_finals COMMIT`.

Each scenario leaves a data folder and the responses that the release gave for it. 4d0c380 has no
lookups or feed, so its folders are also opened with 3387e5b, the last release of that format.
"""

import json
import lzma
import shutil
import sys
import tempfile
from contextlib import ExitStack
from pathlib import Path

from tests.compatibility import finals_history as history
from tests.compatibility.agent_process import FINALS, Agent, export_release, unpack, wait_for
from tests.compatibility.record import archive

LAST_RELEASE = "3387e5b"
# The shard counts at certification and at the end.
SCENARIOS = {"one-shard": (1, 1), "two-shards": (2, 2), "split": (1, 2), "split-to-four": (2, 4)}


def command(agent, *arguments):
    assert agent.python("-m", "cluster.cli", *arguments, "--config", agent.config).wait() == 0


def responses(data, tree, boards, shards):
    """What a release serves from a copy of a data folder."""
    is_last = tree.name == LAST_RELEASE
    with (
        tempfile.TemporaryDirectory() as folder,
        Agent(Path(folder), "eu", history.noon(history.THURSDAY), tree, shards=shards) as agent,
    ):
        unpack(data, agent.data_dir)
        agent.start()
        for path, query in history.versions(boards):
            wait_for(lambda path=path, query=query: "entries" in agent.api.get(path, **query))
        recorded = {
            kind: {url: history.read(agent, url) for url in urls}
            for kind, urls in history.requests(boards, shards, has_lookups=is_last).items()
        }
        return recorded | ({"feed": agent.api.get("/v1/finals")["finals"]} if is_last else {})


def record(folder, trees, scenario, target):
    tree, (first_shards, shards) = trees[0], SCENARIOS[scenario]
    is_last = tree.name == LAST_RELEASE
    boards = history.BOARDS | (history.BOARDS_SINCE_3387E5B if is_last else {})
    with ExitStack() as stack:
        ring = []
        for name in ("eu", "us", "ap"):
            seeds = [agent.api.url for agent in ring]
            agent = Agent(
                folder, name, history.noon(history.MONDAY), tree, seeds, shards=first_shards
            )
            ring.append(stack.enter_context(agent))
        history.certify_unanimously(ring, boards)
        history.certify_in_a_partition(ring, boards)
    with Agent(folder, "eu", history.noon(history.WEDNESDAY), tree, shards=shards) as eu:
        if shards != first_shards:
            command(eu, "ring", "split")
        eu.start()
        eu.set_clock(history.noon(history.WEDNESDAY))  # a split does not keep the manual clock
        feed_pages = history.change_later(eu, has_feed=is_last)
        eu.stop()
        data = target / f"{scenario}.tar.xz"
        archive(eu, data)
        if shards == first_shards:
            command(eu, "backup", target / f"{scenario}.backup")
    recorded = {
        "shards": shards,
        "feed_pages": feed_pages,
        "responses": {each.name: responses(data, each, boards, shards) for each in trees},
    }
    (target / f"{scenario}.json.xz").write_bytes(lzma.compress(json.dumps(recorded).encode()))


def main(release, *scenarios):
    target = FINALS / release
    if not scenarios:
        shutil.rmtree(target, ignore_errors=True)
    target.mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory() as sources:
        names = dict.fromkeys((release, LAST_RELEASE))
        trees = [export_release(name, Path(sources)) for name in names]
        for scenario in scenarios or SCENARIOS:
            if scenario == "split-to-four" and release != LAST_RELEASE:
                continue  # only the last release records positions that a split must carry over
            with tempfile.TemporaryDirectory() as folder:
                record(Path(folder), trees, scenario, target)


if __name__ == "__main__":
    main(*sys.argv[1:])
