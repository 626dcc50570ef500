"""When an agent that started empty has the ring's data."""

from __future__ import annotations

from types import SimpleNamespace

import pytest

from agent.startup.joining import has_joined

LINKS = {
    "read": ("ok", True, 0),
    "starting": ("ok", False, None),
    "reading": ("ok", False, 500),
    "interrupted": ("down", False, 500),
    "silent": ("suspect", False, None),
    "itself": ("suspect", False, None),
    "other shards": ("ok", False, None),
    "old, starting": ("ok", False, None),
    "old, interrupted": ("down", False, 500),
    "member, down": ("down", False, None),
}
RESPONDED = {"read", "reading", "interrupted", "old, starting", "old, interrupted"}
WITHOUT_SHARD = {"other shards", "old, starting", "old, interrupted"}  # older agents announce none


@pytest.mark.parametrize(
    ("seeds", "times", "expected"),
    [
        (["silent"], {}, False),
        (["reading"], {}, False),
        (["read", "reading"], {"a": 1}, True),
        (["read"], {}, True),
        (["read", "silent"], {}, True),
        (["read", "other shards"], {}, True),
        (["read", "starting"], {}, False),
        (["read", "reading"], {}, False),
        (["read", "interrupted"], {}, False),
        (["read", "old, starting"], {}, False),
        (["read", "old, interrupted"], {}, False),
        (["read", "member, down"], {}, False),
        (["read", "member, down"], {"a": 1}, True),
        (["other shards"], {}, True),
        (["itself"], {}, False),
        (["itself", "read"], {}, True),
        (["itself", "silent"], {}, False),
    ],
)
def test_only_a_complete_peer_ends_the_wait_for_the_others(seeds, times, expected):
    links = {}
    for url in seeds:
        state, has_read, rows_left = LINKS[url]
        links[url] = SimpleNamespace(url=url, state=state, has_read=has_read, rows_left=rows_left)
        links[url].log = int(url in RESPONDED)
    members = {"read", "reading", "interrupted", "member, down"} & {*seeds}
    peers = SimpleNamespace(
        state=SimpleNamespace(caught_up=False, times=times, ring=None),
        seeds=SimpleNamespace(without_shard=WITHOUT_SHARD),
        awaited_seeds=lambda: {*seeds} - WITHOUT_SHARD,
        links=links,
        logs_read=lambda: {"read"} & {*seeds},
        others=lambda: [SimpleNamespace(name=name) for name in members],
    )
    assert has_joined(peers) is expected
