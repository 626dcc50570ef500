"""Rings that are too old for a rolling upgrade keep their data when all agents stop and upgrade."""

from collections.abc import Iterable
from functools import partial
from itertools import product
from pathlib import Path

import pytest

from cluster.commands.common.terminal import CommandError
from tests.compatibility import finals_history as history
from tests.compatibility.agent_process import Agent, Forked, export_release, wait_for
from tests.compatibility.finals_history import (
    MONDAY,
    NAMES,
    SCORES,
    THURSDAY,
    TUESDAY,
    WEDNESDAY,
    final,
    noon,
)
from tests.compatibility.rings import released_ring, upgrade
from tests.compatibility.test_conversion import assert_served, old_chunks
from tests.releases import commit_of

BOARDS = {name: history.BOARDS[name] for name in ("points", "revised", "expired")}
PLAYED_ON_TUESDAY = "points", "expired"

Exports = dict[str, list[str]]
"""By URL, the lines of an export, which include the rows and their hashes."""


def read_exports(agent: Agent, boards: Iterable[str], day: str, version: int) -> Exports:
    urls = (f"{final(board, day)}?version={version}&format=jsonl" for board in boards)
    exports = {url: history.read(agent, url) for url in urls}
    assert all(isinstance(lines, list) for lines in exports.values()), exports
    return exports


def certifiers(agent: Agent, board: str) -> set[str]:
    return {*agent.api.get(final(board, MONDAY))["certificate"]["certified_at"]}


def certify_together(eu: Agent, us: Agent) -> Exports:
    """Certify Monday, and replicate Tuesday's entries."""
    for board, definition in BOARDS.items():
        wait_for(lambda b=board, d=definition: bool(eu.api.send("PUT", f"/v1/boards/{b}", d)))
        wait_for(partial(us.scores, board), {})
        history.play(eu, board, NAMES[:8])
        history.play(us, board, NAMES[8:])
    for agent in (eu, us):
        agent.set_clock(noon(TUESDAY))
    for agent, board in product((eu, us), BOARDS):
        wait_for(partial(certifiers, agent, board), {"eu", "us"})
    for board in PLAYED_ON_TUESDAY:
        history.play(us, board, NAMES)
        wait_for(partial(eu.scores, board), SCORES)
    return read_exports(eu, BOARDS, MONDAY, 0)


def certify_without_eu(us: Agent) -> Exports:
    """Revise a window of Monday, and certify Tuesday."""
    us.set_clock(noon(WEDNESDAY))
    us.api.send("PUT", f"/v1/boards/revised/bans/{NAMES[1]}", {"reason": "bot"})
    history.certify(us, "revised", MONDAY, 1, revise=True, without=["eu"], reason="a ban")
    for board in PLAYED_ON_TUESDAY:
        history.certify(us, board, TUESDAY, 1, without=["eu"], reason="eu is down")
    revision = read_exports(us, ["revised"], MONDAY, 1)
    return revision | read_exports(us, PLAYED_ON_TUESDAY, TUESDAY, 1)


def override_error(eu: Agent) -> str:
    path = final("points", TUESDAY).replace("/final", "/certify")
    with pytest.raises(CommandError) as rejected:
        eu.api.send("POST", path, {"without": ["us"], "reason": "us is down"})
    return rejected.value.document["code"]


def upgrade_only_shard_0(agent: Agent, peer: Agent) -> None:
    """Run shard 0 until it has the peer's data. It can convert nothing without the other shard."""
    settings = agent.config.read_text()
    agent.config.write_text(settings.replace("[agent]\n", '[agent]\nrun = "0"\n'))
    agent.process = Forked(agent.config, agent.config.with_suffix(".log"))
    counter = f"/v1/counters/{NAMES[0]}"  # in shard 0
    wait_for(lambda: bool(peer.api.send("POST", counter, {"by": 1}, {"ack": "replicated"})))
    agent.stop()
    agent.config.write_text(settings)


@pytest.mark.every_case
@pytest.mark.timeout(300)
@pytest.mark.parametrize("first", ["eu", "us"])
@pytest.mark.parametrize("version", ["0.3.0", "0.5.0"])
def test_sharded_ring_keeps_the_rows_and_hashes_of_its_final_standings(
    version: str, first: str, tmp_path: Path
) -> None:
    """eu lacks the last certificates of us. Up to 0.3.0, those were of single shards."""
    tree = export_release(commit_of(version), tmp_path)
    with released_ring(tmp_path, tree, shards=2) as (eu, us):
        in_both = certify_together(eu, us)
        eu.stop()
        only_in_us = certify_without_eu(us)
        us.stop()

        early, late = (eu, us) if first == "eu" else (us, eu)
        upgrade(early, THURSDAY)
        assert_served(early, in_both | (only_in_us if early is us else {}))
        if (version, first) == ("0.3.0", "eu"):  # a second version 1 would compete with the old one
            wait_for(partial(override_error, eu), "feature_unsupported")
        upgrade_only_shard_0(late, early)
        upgrade(late, THURSDAY)
        for agent in (eu, us):
            assert_served(agent, in_both | only_in_us)
            wait_for(partial(old_chunks, agent), 0)
        for agent in (eu, us):
            assert_served(agent, in_both | only_in_us)
            assert agent.api.get("/v1/ring")["finals"]["conflicts"] == 0
