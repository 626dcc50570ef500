"""The previous release's direct readers rank like today's API, and Redis holds what they expect."""

import json
from datetime import datetime

import pytest
from redis import Redis

from agent.ranks.keys import Keys
from cluster.local_ring.agent import free_port
from tests.compatibility.agent_process import ROOT, Agent, run_in, wait_for
from tests.compatibility.finals_history import MONDAY, noon

# On two shards, p3 and p7 are in one, and p15 and p19 in the other.
SCORES = {"p3": 1, "p7": 1, "p15": 1, "p19": 1, "ann": 5, "bob": 3}
BOARDS = {
    **{ties: {"rule": "sum", "ties": ties} for ties in ("first", "last", "shared", "member")},
    "low": {"rule": "best", "order": "low"},
    "latest": {"rule": "latest"},
    "decimals": {"rule": "sum", "decimals": 2},
    "daily": {"rule": "sum", "windows": [{"name": "day"}]},
    "sliding": {"rule": "sum", "windows": [{"name": "last:7d"}]},
    "trend": {"rule": "trend", "members": "players"},
    "decaying": {"rule": "trend", "members": "players", "half_life": "6h"},
    "decaying-shared": {"rule": "trend", "members": "players", "half_life": "6h", "ties": "shared"},
}
CLIENT = """
import json, sys
from tallyring.redis import Reader

def fields(row):
    return row.rank, row.member, row.score, row.reached_at and row.reached_at.timestamp() * 1000

port, now_s, windows = json.loads(sys.argv[1])
with Reader(f"redis://127.0.0.1:{port}", timeout_s=60, clock=lambda: now_s) as reader:
    for board in windows:
        page = reader.top(board).entries
        ranks = [reader.rank(board, row.member, around=1) for row in page]
        print(json.dumps([board, [*map(fields, page)], [*map(fields, ranks)]]))
"""
EXAMPLE = """
import json, operator, redis, sys
from docs.readers import leaderboard

fields = operator.itemgetter("rank", "member", "score", "reached_ms")
port, _, windows = json.loads(sys.argv[1])
with redis.Redis("127.0.0.1", port, decode_responses=True) as client:
    for board, window in windows.items():
        _, page = leaderboard.page(client, board, window, 0, 10)
        ranks = [leaderboard.place(client, board, window, row["member"]) for row in page]
        print(json.dumps([board, [*map(fields, page)], [*map(fields, ranks)]]))
"""


@pytest.fixture(scope="module", params=[1, 2])
def agent(request, tmp_path_factory):
    with Agent(tmp_path_factory.mktemp("eu"), "eu", noon(MONDAY), shards=request.param) as agent:
        agent.redis_port = free_port()
        with agent.config.open("a") as config:
            config.write(f"[redis]\nport = {agent.redis_port}\n")
            config.write("[projection]\ntrend_s = 0.2\nsliding_s = 0.2\n")
        agent.start()
        agent.set_clock(noon(MONDAY))
        for board, definition in BOARDS.items():
            agent.api.send("PUT", f"/v1/boards/{board}", definition)
            field = "score" if definition["rule"] in ("best", "latest") else "add"
            at = f"{MONDAY}T11:59:00Z"
            agent.write(board, *({"member": m, field: n, "at": at} for m, n in SCORES.items()))
        for board in BOARDS:
            wait_for(lambda board=board: agent.scores(board), SCORES)
        yield agent


def pages_of(agent):
    return {board: agent.api.get(f"/v1/boards/{board}/entries") for board in BOARDS}


def assert_reads_like_the_api(tree, script, agent, pages):
    windows = {board: page["window"] for board, page in pages.items()}
    now_s = datetime.fromisoformat(noon(MONDAY)).timestamp()
    results = run_in(tree, script, json.dumps([agent.redis_port, now_s, windows]))
    assert len(results) == len(pages)
    for board, page, ranks in results:
        # Redis keeps a time only where it breaks ties.
        ties = agent.api.get(f"/v1/boards/{board}")["definition"]["ties"]
        reached_ms = (now_s - 60) * 1000 if ties in ("first", "last") else None
        rows = [[e["rank"], e["member"], e["score"], reached_ms] for e in pages[board]["entries"]]
        assert page == ranks == rows, (tree.name, board)


def test_python_clients(agent, previous):
    for tree in (previous, ROOT):
        assert_reads_like_the_api(tree, CLIENT, agent, pages_of(agent))


@pytest.mark.parametrize("agent", [1], indirect=True)
def test_examples_of_the_manual(agent, previous):
    pages = pages_of(agent)
    del pages["decimals"]  # the examples support neither these nor shards
    for tree in (previous, ROOT):
        assert_reads_like_the_api(tree, EXAMPLE, agent, pages)


def test_composites_are_integers_and_equal_the_scores_without_timed_ties(agent):
    with Redis("127.0.0.1", agent.redis_port, decode_responses=True) as redis:
        for board, page in pages_of(agent).items():
            keys = [Keys(shard).board(board, page["window"]) for shard in range(agent.shards)]
            stored = dict(row for key in keys for row in redis.zrange(key, 0, -1, withscores=True))
            assert all(composite.is_integer() for composite in stored.values()), board
            if redis.hget(f"{keys[0]}:meta", "ties") in ("shared", "member"):
                assert stored == SCORES, board
