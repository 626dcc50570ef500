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
}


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
        (["itself"], {}, True),
        (["itself", "silent"], {}, False),
    ],
)
def test_only_a_complete_peer_ends_the_wait_for_the_others(seeds, times, expected):
    links = {}
    for url in seeds:
        state, has_read, rows_left = LINKS[url]
        links[url] = SimpleNamespace(url=url, state=state, has_read=has_read, rows_left=rows_left)
    peers = SimpleNamespace(
        state=SimpleNamespace(caught_up=False, times=times, ring=None),
        seeds=SimpleNamespace(
            without_shard={"other shards"},
            unreached=lambda _ring: {"silent", "starting"} & {*seeds},
        ),
        links=links,
        logs_read=lambda: {"read"} & {*seeds},
        others=lambda: {"read", "reading", "interrupted"} & {*seeds},
    )
    assert has_joined(peers) is expected
