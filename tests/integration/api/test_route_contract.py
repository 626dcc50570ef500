"""Every route keeps its responses to bad credentials and bad input.

After an intended change, run `python -m tests.integration.api.test_route_contract` and review
the diff.
"""

import asyncio
import hashlib
import json
import re
from collections import defaultdict
from contextlib import suppress
from pathlib import Path
from tempfile import TemporaryDirectory

import aiohttp
import pytest
from yarl import URL

from cluster.local_ring.agent import AgentProcess
from cluster.local_ring.ring import LocalRing
from tests.waiting import eventually

RECORD = Path(__file__).with_name("route_contract.txt")
TOKENS = {
    "full": 'scopes = ["read", "write", "admin"]',
    "unscoped": "scopes = []",
    "restricted": 'scopes = ["read", "write", "admin"]\nboards = "other-*"',
}
BOARDS = {
    "cup": {"rule": "sum", "windows": [{"name": "day"}, {"name": "all"}]},
    "runs": {"rule": "best", "results": "keep", "windows": [{"name": "day"}]},
    "likes": {"rule": "distinct", "members": "players"},
}
PATH_VALUES = {"board": "cup", "window": "day", "shard": "0", "file": "index.html"}
BAD_PATH_VALUES = {"board": "NO", "window": "never", "shard": "99"}
REQUIRED_QUERIES = {"show_score_rank": {"score": "1"}, "set_score": {"window": "all"}}
ENTRY = {"member": "ann", "add": 1}
HUGE = 10**30  # valid in JSON, but not in msgpack
BODIES = {
    "add_to_counter": {"by": 1},
    "add_to_counters": {"ann": 1},
    "write_entries": ENTRY,
    "write_to_boards": {"entries": [ENTRY | {"board": "cup"}]},
    "read_ranks": {"reads": [{"board": "cup", "limit": 1}]},
    "rank_among": {"members": ["ann"]},
    "create_board": {"rule": "sum"},
    "define_board": {"rule": "sum", "score": {"min": 0, "max": 9}},
    "update_board": {"score": {"max": 9}},
    "reset_board": {"rule": "sum"},
    "set_score": {"score": 1, "reason": "test"},
    "import_scores": {"entries": [{"member": "ann", "score": 1}]},
    "import_results": {"entries": [{"member": "ann", "score": 1, "at": 1}]},
    "merge_member": {"into": "bob"},
    "remove_likes": {"actors": ["ann"]},
    "rewind_scores": {
        "space": "",
        "from_ms": 1,
        "to_ms": 2,
        "members": [{"member": "ann", "start": [], "end": []}],
    },
    "put_ban": {"until": 1},
    "put_ban_everywhere": {"until": 1},
    "set_agent_url": {"url": "http://127.0.0.1:1"},
    "import_cells": {"ring": "other", "agent": "us", "incarnation": "1", "rows": []},
    "discount_contribution": {"board": "cup", "member": "ann"},
    "set_clock": {"now": 1},
}


def bad_requests(path, operation):
    """Yield (name, token, path with query, body, media type), each with one fault."""
    name = operation["operationId"]
    body = json.dumps(BODIES.get(name, {})) if "requestBody" in operation else None
    parts = {part: PATH_VALUES.get(part, "ann") for part in re.findall(r"\{(\w+)\}", path)}
    if "/actors/" in path:
        parts["board"] = "likes"
    elif "/results" in path:
        parts["board"] = "runs"

    def request(token="full", part=None, query=None, body=body, media="application/json"):
        pairs = REQUIRED_QUERIES.get(name, {}) | (query or {})
        text = "&".join(f"{key}={value}" for key, value in pairs.items())
        return token, f"{path.format_map(parts | (part or {}))}?{text}", body, media

    if "x-scope" in operation:
        yield "anonymous", *request(None)
        yield "scope", *request("unscoped")
        # Authorization precedes decoding, and the invalid body keeps this request harmless.
        yield "restricted", *request("restricted", body=body and "{")
    yield "?unknown", *request(query={"unknown": "1"})
    for part in parts:
        yield f"/{part}", *request(part={part: BAD_PATH_VALUES.get(part, "%00")})
    for parameter in operation["parameters"]:
        if parameter["in"] == "query":
            value = "99" if parameter["name"] in ("shard", "generation") else "%00"
            yield f"?{parameter['name']}", *request(query={parameter["name"]: value})
    if body is None:
        if not path.endswith("/live"):  # a POST ignores its body
            yield "body", *request(body="{}")
        return
    yield "media", *request(media="text/plain")
    yield "syntax", *request(body="{")
    yield "field", *request(body='{"unknown": []}')
    if (huge := re.sub(r": [19]\b", f": {HUGE}", body)) != body:
        yield "number", *request(body=huge)


async def respond(session, url, method, token, path, body=None, media="application/json"):
    """Return the status and the problem document, which is empty after a success."""
    headers = {"Content-Type": media} | ({"Authorization": f"Bearer {token}"} if token else {})
    target = URL(url + path, encoded=True)
    async with session.request(method, target, data=body, headers=headers) as response:
        is_problem = response.content_type == "application/problem+json"
        return response.status, await response.json() if is_problem else {}


async def observe(folder, shards):
    """Return the contract as text, with one line per route."""
    tokens = folder / "tokens.toml"
    tokens.write_text(
        "".join(
            f'[[token]]\nname = "{name}"\nsha256 = "{hashlib.sha256(name.encode()).hexdigest()}"\n'
            f"{rights}\n"
            for name, rights in TOKENS.items()
        )
    )
    settings = {
        "agent": {"clock": "manual"},
        "ring": {"shards": shards},
        "auth": {"tokens_file": str(tokens)},
    }
    async with LocalRing([], settings=settings) as ring, aiohttp.ClientSession() as session:
        agent = await ring.add("eu", start=False)  # the ring's own readiness check has no token
        agent.process, urls = AgentProcess(agent.config, agent.log), agent.urls

        async def status_of(method, path, body=None):
            with suppress(aiohttp.ClientConnectorError):
                return (await respond(session, urls[0], method, "full", path, body))[0]

        await eventually(lambda: status_of("GET", "/readyz?for=ranks&shard=all"), equals=200)
        assert await status_of("POST", "/v1/clock", '{"now": "2040-01-01T12:00:00Z"}') == 200
        for board, definition in BOARDS.items():
            path, body = f"/v1/boards/{board}", json.dumps(definition)
            assert await respond(session, urls[0], "PUT", "full", path, body) == (200, {})
        await eventually(lambda: status_of("GET", "/v1/boards/cup/entries"), equals=200)
        credentials = {"Authorization": "Bearer full"}
        async with session.get(f"{urls[0]}/openapi.json", headers=credentials) as response:
            document = await response.json()

        lines = []
        for path, operations in sorted(document["paths"].items()):
            for method, operation in sorted(operations.items()):
                faults = defaultdict(list)
                for fault, *request in bad_requests(path, operation):
                    # At least one of two shards has to forward the request.
                    responses = [await respond(session, url, method, *request) for url in urls[:2]]
                    outcomes = {f"{status} {body.get('code', 'ok')}" for status, body in responses}
                    faults[" or ".join(sorted(outcomes))].append(fault)
                groups = (f"{outcome}: {' '.join(faults[outcome])}" for outcome in sorted(faults))
                lines.append(f"{method.upper()} {path} | {' | '.join(groups)}")
    return lines


@pytest.mark.parametrize("shards", [1, pytest.param(4, marks=pytest.mark.slow)])
async def test_routes_match_the_recorded_contract(tmp_path, shards):
    assert await observe(tmp_path, shards) == RECORD.read_text().splitlines()


if __name__ == "__main__":
    with TemporaryDirectory() as temporary:
        RECORD.write_text("\n".join(asyncio.run(observe(Path(temporary), 1))) + "\n")
