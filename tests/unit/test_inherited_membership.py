"""A new shard inherits its ancestor's membership cells, and finds where its own peers will be."""

import pytest

from agent.crdt.cell import Row
from agent.replica.checkpoints import Checkpoint
from agent.replica.exchange import Reading
from agent.replica.features import FEATURES, OLDEST_PEER_FEATURE
from agent.replica.membership import Ring, agent_key, pack_agent
from agent.replica.state import advance_cursor


@pytest.mark.parametrize(
    ("shard", "url", "shards", "features", "expected"),
    [
        (3, "http://us:7404", (0, 1, 2, 3), FEATURES, ("http://us:7404", 3)),
        (3, "http://us:7402", (0, 1), FEATURES, ("http://us:7404", 1)),
        (6, "http://us:7403", (0, 2), FEATURES, ("http://us:7407", 2)),
        (3, "http://us:7401", (), FEATURES, ("http://us:7404", 0)),
        (3, "http://us:7404", (), (), ("http://us:7404", 3)),  # too old to announce its shards
        (3, "http://us:port", (), FEATURES, ("http://us:port", 0)),
    ],
)
def test_a_peer_has_the_url_of_this_shard(shard, url, shards, features, expected):
    row = Row(*agent_key("us"), 1, 0, pack_agent("us", url, "", features, shards), 5, 1)
    agent = Ring(shard=shard).with_rows([row]).agents["us"]
    assert (agent.url, agent.shard) == expected


def test_an_ordinary_exchange_drops_only_the_bridge_cursors_of_its_agent():
    us, ap = Reading("us", 1), Reading("ap", 1)
    cursors = {Checkpoint.PARENT_LOG: us, 10**9: us, -(10**12): ap}
    for log in range(10**10, 10**10 + 64):
        cursors = advance_cursor(cursors, -log, us)
    assert len(cursors) == 3 + 64
    assert [*advance_cursor(cursors, 10**11, us)] == [
        Checkpoint.PARENT_LOG,
        10**9,
        -(10**12),
        10**11,
    ]


OUTDATED = FEATURES - {OLDEST_PEER_FEATURE}


@pytest.mark.parametrize(
    ("own", "peer", "expected"),
    [(OUTDATED, FEATURES, True), (OUTDATED, OUTDATED, False), (FEATURES, FEATURES | {"x"}, False)],
)
def test_only_an_outdated_agent_with_a_newer_peer_may_have_misread(own, peer, expected):
    rows = [
        Row(*agent_key(name), 1, 0, pack_agent(name, f"http://{name}", "", features), 5, 1)
        for name, features in (("eu", own), ("us", peer))
    ]
    assert Ring().with_rows(rows).may_have_misread("eu") is expected
