"""The agent takes what its OpenAPI document allows, and refuses everything else."""

from __future__ import annotations

import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
import pytest_asyncio

from agent.limits import SCORE_MAX
from tests.integration.fixtures.api_rig import DOCUMENT, Api, now_ms, running_api
from tests.integration.fixtures.json_schema import edges, faults

pytestmark = pytest.mark.asyncio(loop_scope="module")

NOT_OF_THE_FORM = ("malformed", "too_large", "out_of_range")


def is_refused(answer: Any) -> bool:
    """Whether a request, or the only read in it, was refused for its form."""
    reads = answer.body.get("reads", [answer.body])
    return any(its.get("code") in NOT_OF_THE_FORM for its in reads)


def lacks(body: Any, field: str) -> bool:
    """Whether an entry lacks a field that any entry may lack, but not one of its board."""
    return f"'{field}'" not in str(body) and "'member'" in str(body)


@pytest_asyncio.fixture(scope="module", loop_scope="module")
async def api(tmp_path_factory: pytest.TempPathFactory) -> AsyncIterator[Api]:
    async with running_api(tmp_path_factory.mktemp("document")) as running:
        await running.define("free", rule="latest", ties="member")
        await running.define("tenths", rule="latest", decimals=1)
        yield running


ENTRY = {"member": "m", "score": 7, "at": now_ms(), "key": "k"}
DEFINITION = {
    "rule": "sum",
    "ties": "member",
    "score": {"min": -SCORE_MAX, "max": SCORE_MAX},
    "rate": {"per_member": 3, "per_s": 2},
    "key_retention": "2h",
    "windows": [{"name": "day", "grace": "1h", "keep": "9d"}],
}
READ = {"board": "free", "member": "m", "neighbors": 1, "limit": 2}


@pytest.mark.parametrize(
    ("method", "path", "called", "body"),
    [
        ("post", "/v1/boards/{board}/entries", "/v1/boards/free/entries", ENTRY),
        ("post", "/v1/boards/{board}/entries", "/v1/boards/free/entries", {"entries": [ENTRY]}),
        ("post", "/v1/entries", "/v1/entries", {"entries": [ENTRY | {"board": "free"}]}),
        ("post", "/v1/counters", "/v1/counters", {"c": 1}),
        ("post", "/v1/counters/{name}", "/v1/counters/c", {"by": 1}),
        ("post", "/v1/boards/{board}/among", "/v1/boards/free/among", {"members": ["m"]}),
        ("post", "/v1/ranks", "/v1/ranks", {"reads": [READ]}),
        ("put", "/v1/boards/{board}", "/v1/boards/new?preview=true", DEFINITION),
        ("put", "/v1/bans/{member}", "/v1/bans/m", {"until": now_ms() + 10**9, "reason": "r"}),
        ("post", "/v1/audit", "/v1/audit", {"repair": False, "limit": 5}),
    ],
)
async def test_the_document_and_the_agent_agree_at_every_bound(
    api: Api, method: str, path: str, called: str, body: Any
) -> None:
    content = DOCUMENT["paths"][path][method]["requestBody"]["content"]
    schema = content["application/json"]["schema"]
    assert not faults(schema, body, DOCUMENT)
    differing = []
    for edge in (body, *edges(schema, body, DOCUMENT)):
        if "entries" in path and lacks(edge, "score"):
            continue
        if "counters" in path:  # each begins at 0
            await api.call("POST", "/v1/boards/counters/reset")
        request = json.dumps([called, edge])
        if '"score": 7.5' in request:  # only a board with decimals accepts fractions
            request = request.replace("free", "tenths")
        answer = await api.call(method.upper(), *json.loads(request))
        assert answer.status != 500
        if is_refused(answer) is not bool(faults(schema, edge, DOCUMENT)):
            differing.append((str(edge)[:200], answer.status, answer.body.get("detail")))
    assert differing == []
